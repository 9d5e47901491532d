//! Tells the session tickets of TLS 1.3 from a response. Pure.
//!
//! A server sends its tickets right after the handshake, whether or not the application behind it works, and they are encrypted
//! like a response. OpenSSL, and thus most servers, sends two of the same length. A single ticket cannot be told from a short
//! response, and counts as one: taking a response for a ticket would blame a healthy server.

/// The first bytes of a TLS handshake.
pub(super) const TLS_HELLO: [u8; 2] = [0x16, 3];
/// The type of every encrypted record in TLS 1.3.
const APPLICATION_DATA: u8 = 23;
/// A longer record is no ticket. Servers cut a long response into equal records too, but into none as short as this.
const MAX_TICKET: usize = 1200;

/// Follows a TLS connection from its first byte until the server has responded.
#[derive(Debug, Default)]
pub(super) struct TicketWatch {
    client: Records,
    server: Records,
    /// The first ends the handshake, and the next is a request.
    encrypted_by_client: u32,
    since_handshake: SinceHandshake,
}

/// What the server has sent since the handshake.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum SinceHandshake {
    #[default]
    Nothing,
    /// One record of this length.
    One(usize),
    Tickets(usize),
    Response,
}

impl TicketWatch {
    pub(super) fn client_sent(&mut self, bytes: &[u8]) {
        self.client.walk(bytes, |kind, _| {
            if kind == APPLICATION_DATA {
                self.encrypted_by_client = self.encrypted_by_client.saturating_add(1);
            }
        });
    }

    pub(super) fn server_sent(&mut self, bytes: &[u8]) {
        self.server.walk(bytes, |kind, length| {
            if self.encrypted_by_client == 0 {
                return;
            }
            self.since_handshake = match self.since_handshake {
                _ if kind != APPLICATION_DATA || length > MAX_TICKET => SinceHandshake::Response,
                SinceHandshake::Nothing => SinceHandshake::One(length),
                SinceHandshake::One(first) | SinceHandshake::Tickets(first) if first == length => {
                    SinceHandshake::Tickets(length)
                }
                SinceHandshake::One(_) | SinceHandshake::Tickets(_) | SinceHandshake::Response => {
                    SinceHandshake::Response
                }
            };
        });
    }

    /// True if the client has sent a request, and has got nothing but tickets.
    pub(super) const fn is_unanswered(&self) -> bool {
        self.encrypted_by_client > 1 && matches!(self.since_handshake, SinceHandshake::Tickets(_))
    }

    pub(super) fn is_over(&self) -> bool {
        self.since_handshake == SinceHandshake::Response
    }
}

/// The position in one direction's records.
#[derive(Debug, Default)]
struct Records {
    header: [u8; 5],
    filled: usize,
    /// Bytes that are left of the last record.
    left: usize,
}

impl Records {
    /// Reports the type and length of each record whose header ends in these bytes.
    fn walk(&mut self, mut bytes: &[u8], mut found: impl FnMut(u8, usize)) {
        loop {
            let skipped = self.left.min(bytes.len());
            self.left -= skipped;
            let Some((byte, rest)) = bytes[skipped..].split_first() else {
                return;
            };
            bytes = rest;
            self.header[self.filled] = *byte;
            self.filled = (self.filled + 1) % self.header.len();
            if self.filled == 0 {
                let [kind, _, _, high, low] = self.header;
                self.left = u16::from_be_bytes([high, low]).into();
                found(kind, self.left);
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn record(kind: u8, length: u16) -> Vec<u8> {
        [&[kind, 3, 3][..], &length.to_be_bytes(), &vec![23; length.into()]].concat()
    }

    #[test]
    fn only_equal_short_records_after_a_request_are_tickets_however_they_are_cut() {
        for (requests, lengths, expected) in [
            (1, &[250, 250][..], true),
            (0, &[250, 250], false),
            (1, &[250], false),
            (1, &[250, 250, 80], false),
            (1, &[1400, 1400], false),
        ] {
            for size in [1, 7, 9000] {
                let mut watch = TicketWatch::default();
                watch.client_sent(&record(22, 300));
                watch.server_sent(&[record(22, 90), record(23, 900), record(23, 60)].concat());
                let asked = [record(20, 1), record(23, 60), record(23, 100).repeat(requests)].concat();
                asked.chunks(size).for_each(|part| watch.client_sent(part));
                let sent = Vec::from_iter(lengths.iter().flat_map(|length| record(23, *length)));
                sent.chunks(size).for_each(|part| watch.server_sent(part));
                assert_eq!(watch.is_unanswered(), expected, "{requests} {lengths:?} {size}");
            }
        }
    }
}
