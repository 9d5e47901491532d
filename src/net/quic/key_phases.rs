//! Drops the packets that quinn would call illegal after it has decrypted them: those with reserved bits, and wrong key updates.
//!
//! In quinn-proto 0.11.19 such a packet revives a connection that a stateless reset has just ended. Its place is then freed twice,
//! the second time under another connection, and the process aborts. RFC 9000 §17.3.1 and RFC 9001 §6 would have the connection
//! closed; here the packet counts as lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use quinn_proto::crypto::{CryptoError, KeyPair, PacketKey};

/// Keys of one packet number space. Their phases are counted from 1.
#[derive(Default)]
pub(super) struct KeyPhases {
    made: u64,
    seen: Arc<Seen>,
}

// Ordering: Relaxed; quinn's lock on the connection is held.
#[derive(Default)]
struct Seen {
    largest_packet: AtomicU64,
    /// Latest phase in which a packet was accepted.
    received: AtomicU64,
    /// Latest phase in which one was sent.
    sent: AtomicU64,
    /// Latest phase in which one was sent that is no [probe](is_probe).
    answered: AtomicU64,
}

struct PhaseKey {
    key: Box<dyn PacketKey>,
    phase: u64,
    seen: Arc<Seen>,
}

impl KeyPhases {
    /// Wraps the keys of the next phase.
    pub(super) fn next(&mut self, keys: KeyPair<Box<dyn PacketKey>>) -> KeyPair<Box<dyn PacketKey>> {
        self.made += 1;
        let wrap = |key| {
            Box::new(PhaseKey {
                key,
                phase: self.made,
                seen: Arc::clone(&self.seen),
            })
        };
        KeyPair {
            local: wrap(keys.local),
            remote: wrap(keys.remote),
        }
    }
}

impl PacketKey for PhaseKey {
    fn decrypt(&self, packet: u64, header: &[u8], payload: &mut BytesMut) -> Result<(), CryptoError> {
        let first = header.first().ok_or(CryptoError)?;
        let reserved = if first & 0x80 == 0 { 0x18 } else { 0x0c };
        let seen = &*self.seen;
        let [largest, received, sent] =
            [&seen.largest_packet, &seen.received, &seen.sent].map(|value| value.load(Ordering::Relaxed));
        let is_update = self.phase > received.max(sent).max(1);
        // A client may update only after an acknowledgement in the phase before, and its numbers go on rising.
        let is_wrong_update =
            is_update && (seen.answered.load(Ordering::Relaxed) + 1 < self.phase || packet <= largest);
        // Decrypted in any case, so that the time reveals nothing about the header (RFC 9001 §9.5).
        self.key.decrypt(packet, header, payload)?;
        if first & reserved != 0 || is_wrong_update {
            return Err(CryptoError);
        }
        seen.largest_packet.store(largest.max(packet), Ordering::Relaxed);
        seen.received.store(received.max(self.phase), Ordering::Relaxed);
        Ok(())
    }

    fn encrypt(&self, packet: u64, buffer: &mut [u8], header_length: usize) {
        self.seen.sent.store(self.phase, Ordering::Relaxed);
        if !is_probe(buffer.get(header_length..).unwrap_or_default()) {
            self.seen.answered.store(self.phase, Ordering::Relaxed);
        }
        self.key.encrypt(packet, buffer, header_length);
    }

    fn tag_len(&self) -> usize {
        self.key.tag_len()
    }

    fn confidentiality_limit(&self) -> u64 {
        self.key.confidentiality_limit()
    }

    fn integrity_limit(&self) -> u64 {
        self.key.integrity_limit()
    }
}

/// True for the frames with which quinn probes the MTU or a former path. Only after any other packet does it allow the next key
/// update. It writes an acknowledgement before padding and PATH_CHALLENGE, so no packet with one is a probe.
fn is_probe(frames: &[u8]) -> bool {
    const PADDING: u8 = 0;
    const PING: u8 = 1;
    const PATH_CHALLENGE: u8 = 0x1a;
    const IMMEDIATE_ACK: u8 = 0x1f;
    let next = frames.iter().find(|kind| !matches!(**kind, PING | IMMEDIATE_ACK));
    next.is_none_or(|kind| matches!(*kind, PADDING | PATH_CHALLENGE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quinn_proto::crypto::ServerConfig as _;
    use quinn_proto::{ConnectionId, Side};

    /// True if the server's key accepts a packet with this first byte and number.
    fn accepts(server: &KeyPair<Box<dyn PacketKey>>, first: u8, number: u64) -> bool {
        let mut packet = [&[first, 1][..], &[0; 16]].concat();
        keys(Side::Client).local.encrypt(number, &mut packet, 1);
        (server.remote.decrypt(number, &[first], &mut packet[1..].into())).is_ok()
    }

    fn keys(side: Side) -> KeyPair<Box<dyn PacketKey>> {
        let (config, id) = (
            crate::tls::quic::without_certificates().unwrap(),
            ConnectionId::new(&[7; 8]),
        );
        let session = config.initial_keys(1, &id).unwrap().packet;
        match side {
            Side::Server => session,
            Side::Client => KeyPair {
                local: session.remote,
                remote: session.local,
            },
        }
    }

    #[test]
    fn a_packet_with_reserved_bits_is_dropped() {
        let server = KeyPhases::default().next(keys(Side::Server));
        for (first, is_legal) in [
            (0x67, true),
            (0x48, false),
            (0x50, false),
            (0xf3, true),
            (0xe4, false),
            (0xe8, false),
        ] {
            assert!(accepts(&keys(Side::Server), first, 0));
            assert_eq!(accepts(&server, first, 0), is_legal, "{first:#x}");
        }
    }

    #[test]
    fn a_key_update_needs_a_higher_number_and_more_than_a_probe_of_ours_in_the_phase_before() {
        let mut phases = KeyPhases::default();
        let [first, second, third, fourth] = [(); 4].map(|()| phases.next(keys(Side::Server)));
        let send_frames = |keys: &KeyPair<Box<dyn PacketKey>>, frames: &[u8]| {
            keys.local
                .encrypt(0, &mut [&[0x40], frames, &[0; 16]].concat(), 1);
        };
        let send = |keys| send_frames(keys, &[1, 2, 0, 0, 0, 0]);
        assert!(accepts(&first, 0x40, 5));
        send(&first);
        assert!(!accepts(&second, 0x44, 5));
        assert!(accepts(&second, 0x44, 9));
        assert!(accepts(&second, 0x44, 8) && accepts(&first, 0x40, 7), "overtaken");
        for probe in [&[1][..], &[1, 0x1f], &[0x1a, 7, 7, 7, 7, 7, 7, 7, 7]] {
            send_frames(&second, probe);
            assert!(!accepts(&third, 0x40, 10), "{probe:?}");
        }
        send(&second);
        assert!(accepts(&third, 0x40, 10));
        send(&fourth);
        assert!(accepts(&fourth, 0x44, 11), "our own update");
    }
}
