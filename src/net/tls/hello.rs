//! The server name in a ClientHello (RFC 8446 §4.1.2, RFC 6066 §3), read without taking part in the handshake.
//!
//! rustls cannot do this: it refuses hellos that it could not answer, such as those of TLS 1.0, and the server behind the proxy
//! may. Nothing but the lengths on the way to the name is checked, for the same reason.
//!
//! Invariant: every byte that was read is put back, and the result does not depend on how the bytes were cut.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::ready;

use tokio::io::{AsyncRead as _, ReadBuf};

use crate::Io;

/// Most bytes that are read for a hello. One with a post-quantum key has about 2 KiB.
const MAX_BYTES: usize = 64 << 10;
const HANDSHAKE_RECORD: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const SERVER_NAME: &[u8] = &[0, 0];
const HOST_NAME: &[u8] = &[0];

/// Reads the name that a client asks for, in lower case. None if it sends no name, or anything but a ClientHello. The caller
/// limits the time.
///
/// # Errors
/// The connection failed, or ended within the hello.
pub async fn read_server_name(mut io: Io) -> io::Result<(Io, Option<Box<str>>)> {
    let mut reader = HelloReader::default();
    loop {
        let progress = poll_fn(|task| {
            let mut chunk = [0; 4096];
            let mut buffer = ReadBuf::new(&mut chunk);
            ready!(Pin::new(&mut io).poll_read(task, &mut buffer))?;
            std::task::Poll::Ready(match buffer.filled() {
                [] => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
                bytes => Ok(reader.push(bytes)),
            })
        });
        if let Progress::Done(name) = progress.await? {
            return Ok((io.prefixed(reader.received.into()), name));
        }
    }
}

/// The same for the first bytes of a connection that somebody else has read.
pub fn server_name_in(bytes: &[u8]) -> Progress {
    HelloReader::default().push(bytes)
}

/// What the first bytes of a connection say about the name that its client asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// Too little has arrived.
    NeedsMore,
    /// The name, or none if the client sends none.
    Done(Option<Box<str>>),
}

/// Joins the records of a hello.
#[derive(Default)]
struct HelloReader {
    received: Vec<u8>,
    /// Length of the complete records in `received`.
    joined: usize,
    /// Content of these records.
    message: Vec<u8>,
}

impl HelloReader {
    fn push(&mut self, bytes: &[u8]) -> Progress {
        self.received.extend_from_slice(bytes);
        loop {
            let (length, rest) = match self.received[self.joined..] {
                [HANDSHAKE_RECORD, 3, _, high, low, ref rest @ ..] => (number(&[high, low]), rest),
                [] | [HANDSHAKE_RECORD] | [HANDSHAKE_RECORD, 3, ..] => return Progress::NeedsMore,
                _ => return Progress::Done(None),
            };
            let end = self.joined + 5 + length;
            if length == 0 || end > MAX_BYTES {
                return Progress::Done(None);
            }
            let Some(content) = rest.get(..length) else {
                return Progress::NeedsMore;
            };
            self.message.extend_from_slice(content);
            self.joined = end;
            let [CLIENT_HELLO, rest @ ..] = &self.message[..] else {
                return Progress::Done(None);
            };
            if let Some(hello) = Fields(rest).vector(3) {
                return Progress::Done(server_name(hello));
            }
        }
    }
}

fn server_name(mut hello: Fields<'_>) -> Option<Box<str>> {
    let _version_and_random = hello.take(34)?;
    let _session = hello.vector(1)?;
    let _cipher_suites = hello.vector(2)?;
    let _compression = hello.vector(1)?;
    let mut extensions = hello.vector(2)?;
    let mut names = loop {
        let kind = extensions.take(2)?;
        let mut content = extensions.vector(2)?;
        if kind == SERVER_NAME {
            break content.vector(2)?;
        }
    };
    names.take(1).filter(|kind| *kind == HOST_NAME)?;
    let name = str::from_utf8(names.vector(2)?.0).ok()?;
    // The name reaches the logs.
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    ((1..=254).contains(&name.len()) && name.bytes().all(is_plain)).then(|| name.to_ascii_lowercase().into())
}

/// The unread part of a message.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    /// A field that begins with its length, in `width` bytes.
    fn vector(&mut self, width: usize) -> Option<Self> {
        let length = number(self.take(width)?);
        self.take(length).map(Self)
    }
}

fn number(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |sum, byte| (sum << 8) | usize::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The hello of rustls, which has a post-quantum key, without the head of its record.
    fn hello(name: &'static str) -> Vec<u8> {
        let config = rustls::ClientConfig::builder_with_provider(super::super::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        let mut client = rustls::ClientConnection::new(config.into(), name.try_into().unwrap()).unwrap();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        bytes.split_off(5)
    }

    fn records(message: &[u8], size: usize) -> Vec<u8> {
        let record = |part: &[u8]| [&[22, 3, 1][..], &(part.len() as u16).to_be_bytes(), part].concat();
        message.chunks(size).flat_map(record).collect()
    }

    proptest! {
        #[test]
        fn the_name_is_known_at_the_last_byte_however_the_hello_is_cut(record in 1..3000usize, segment in 1..3000usize) {
            let bytes = records(&hello("DB.example"), record);
            let (last, before) = bytes.split_last().unwrap();
            let mut reader = HelloReader::default();
            for part in before.chunks(segment) {
                prop_assert_eq!(reader.push(part), Progress::NeedsMore);
            }
            prop_assert_eq!(reader.push(&[*last]), Progress::Done(Some("db.example".into())));
            prop_assert_eq!(reader.received, bytes);
        }

        #[test]
        fn a_damaged_hello_is_kept_whole(at in 0..200usize, byte: u8) {
            let mut bytes = records(&hello("db.example"), 100);
            bytes[at] = byte;
            let mut reader = HelloReader::default();
            reader.push(&bytes);
            prop_assert_eq!(reader.received, bytes);
        }
    }

    #[test]
    fn other_bytes_have_no_name() {
        let endless = [&[1, 255, 255, 255][..], &vec![0; MAX_BYTES]].concat();
        for bytes in [
            b"G".to_vec(),
            vec![22, 0],
            vec![22, 3, 1, 0, 0],
            records(&[2], 1),
            records(&hello("192.0.2.1"), 4096),
            records(&endless, 4096),
        ] {
            assert_eq!(HelloReader::default().push(&bytes), Progress::Done(None));
        }
    }
}
