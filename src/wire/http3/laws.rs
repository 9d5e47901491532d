//! What must hold for any bytes of a request stream; for tests and the fuzzer.

use bellwether_headers::{HeaderFlags, is_text, is_token};

use super::guard::{Fault, Guard};
use crate::http1::head::declared_length;

/// Reads a stream in pieces of several sizes, and returns its content.
///
/// # Errors
/// The guard refuses the stream.
///
/// # Panics
/// A law is broken.
pub fn check(stream: &[u8]) -> Result<Vec<u8>, Fault> {
    let whole = read(stream, usize::MAX);
    for size in [1, 3] {
        assert_eq!(read(stream, size), whole, "the result depends on the packets");
    }
    whole
}

fn read(stream: &[u8], size: usize) -> Result<Vec<u8>, Fault> {
    let mut guard = Guard::new(2048, 16);
    let (mut head, mut content) = (None, Vec::new());
    for piece in stream.chunks(size).map(Some).chain([None]) {
        match piece {
            Some(piece) => guard.room().extend_from_slice(piece),
            None => guard.end(),
        }
        if head.is_none() {
            head = guard.head(true)?;
        }
        let Some(head) = &head else { continue };
        while let Some(frame) = guard.content()? {
            assert!(frame.is_data() || piece.is_none(), "trailers before the end");
            content.extend(frame.data_ref().into_iter().flatten());
        }
        if let Some(length) = declared_length(&head.headers) {
            assert_eq!(
                content.len() as u64 >= length,
                piece.is_none(),
                "looks whole only at its end"
            );
            assert!(content.len() as u64 <= length);
        }
        assert!(!head.headers.has(HeaderFlags::OF_CONNECTION));
        for line in head.headers.lines() {
            assert!(line.name.iter().copied().all(is_token) && is_text(line.value.as_bytes()));
        }
    }
    assert!(head.is_some() && guard.is_done());
    Ok(content)
}
