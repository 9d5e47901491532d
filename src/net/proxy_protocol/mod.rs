//! PROXY protocol, versions 1 and 2: a header before the bytes of a connection, with the client's address.
//!
//! Source: "The PROXY protocol", Willy Tarreau, haproxy.org/download/3.0/doc/proxy-protocol.txt. The format is in `header`; this
//! module reads a header from a connection. Callers must read headers from trusted peers only, because a header can claim any
//! address. Invariant: no byte after a header is lost.

mod header;

use std::io;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;

use super::io::Io;

pub(crate) use header::parse;
pub use header::{Header, ParseError, Proxied, ProxyVersion, encode};

/// Rule for connections without a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// A connection without a header is passed on unchanged.
    Optional,
    /// A connection without a header is an error.
    Required,
}

/// Reason why no header could be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The received bytes are not a header.
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// The peer closed the connection before the header was complete.
    #[error("the connection closed before the PROXY header was complete")]
    Closed,
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// True if the bytes begin like a header.
pub fn is_header(bytes: &[u8]) -> bool {
    header::is_certain(bytes)
}

/// Reads the header of a new connection; returns it with the connection after it. No byte after the header is lost. The caller
/// limits the time.
///
/// # Errors
/// See [`ReadError`]; the connection is closed then.
pub async fn read_header(mut io: Io, presence: Presence) -> Result<(Option<Header>, Io), ReadError> {
    let mut bytes = BytesMut::with_capacity(512);
    loop {
        let read = io.read_buf(&mut bytes).await?;
        match (parse(&bytes), presence) {
            (Ok(Some((header, length))), _) => {
                let rest = bytes.split_off(length);
                return Ok((Some(header), io.prefixed(rest.freeze())));
            }
            (Err(ParseError::Absent), Presence::Optional) => return Ok((None, io.prefixed(bytes.freeze()))),
            // The connection ended before a whole signature: there is no header.
            (Ok(None), Presence::Optional) if read == 0 && !header::is_certain(&bytes) => {
                return Ok((None, io.prefixed(bytes.freeze())));
            }
            (Ok(None), _) if read == 0 => return Err(ReadError::Closed),
            (Ok(None), _) => {}
            (Err(error), _) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::memory;
    use super::*;
    use tokio::io::AsyncWriteExt;

    fn header(source: &str, destination: &str) -> Header {
        Header::Tcp(Proxied {
            source: source.parse().unwrap(),
            destination: destination.parse().unwrap(),
        })
    }

    #[tokio::test]
    async fn what_follows_the_header_is_still_there() {
        let (mut near, far) = memory::pair(1024);
        near.write_all(b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\nGET / HTTP/1.1\r\n")
            .await
            .unwrap();
        drop(near);
        let (found, mut io) = read_header(far, Presence::Required).await.unwrap();
        assert_eq!(found, Some(header("192.0.2.1:1", "192.0.2.2:2")));
        let mut rest = String::new();
        io.read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "GET / HTTP/1.1\r\n");
    }

    #[tokio::test]
    async fn a_header_may_come_byte_by_byte_through_a_narrow_pipe() {
        let (mut near, far) = memory::pair(1);
        let mut bytes = Vec::new();
        encode(
            ProxyVersion::V2,
            &header("[2001:db8::1]:1", "[::1]:2"),
            &mut bytes,
        );
        bytes.extend_from_slice(b"x");
        let (sent, read) = tokio::join!(near.write_all(&bytes), async {
            let (found, mut io) = read_header(far, Presence::Required).await?;
            Ok::<_, ReadError>((found, io.read_u8().await?))
        });
        sent.unwrap();
        assert_eq!(read.unwrap(), (Some(header("[2001:db8::1]:1", "[::1]:2")), b'x'));
    }

    #[tokio::test]
    async fn without_a_header_the_mode_decides() {
        for (sent, optional_passes) in [
            ("POST / HTTP/1.1\r\n", true),
            ("PRO", true),
            ("", true),
            ("PROXY TCP4 1.2", false),
            ("PROXY x\r\n", false),
        ] {
            for presence in [Presence::Optional, Presence::Required] {
                let (mut near, far) = memory::pair(1024);
                near.write_all(sent.as_bytes()).await.unwrap();
                drop(near);
                let read = read_header(far, presence).await;
                if presence == Presence::Optional && optional_passes {
                    let (found, mut io) = read.unwrap();
                    let mut rest = String::new();
                    io.read_to_string(&mut rest).await.unwrap();
                    assert_eq!((found, rest.as_str()), (None, sent));
                } else {
                    assert!(read.is_err(), "{sent:?} {presence:?}");
                }
            }
        }
    }
}
