//! Makes quinn merge the small pieces of an upload that waits to be read.
//!
//! quinn-proto 0.11.19 closes a connection if a stream's buffer has over 1,024 pieces after merging ("too many gaps in stream
//! buffer"), even without a gap. It merges no piece of 128 bytes or more that fills five sixths of its packet, so messages of
//! mixed sizes can get there. PADDING frames, which mean nothing (RFC 9000 §19.1), are therefore put in front of such a packet once
//! it is decrypted. The other remedy, a stream window of 64 KiB, would cut the speed of distant uploads to a quarter.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};
use quinn_proto::coding::Codec as _;
use quinn_proto::crypto::{
    CryptoError, ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, ServerConfig, Session,
    UnsupportedVersion,
};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ConnectionId, Side, TransportError, VarInt};

use super::key_phases::KeyPhases;

/// Sizes of the payloads that are padded.
const PADDED: Range<usize> = 128..768;
/// Largest stream window that holds at most 420 pieces of longer payloads, with a merged piece behind each.
pub(super) const LARGEST_WINDOW: usize = 420 * (PADDED.end / 6 * 5);

/// Pads the decrypted payload of a packet, if quinn might keep its content apart.
pub(super) fn pad(payload: &mut BytesMut) {
    if PADDED.contains(&payload.len()) && continues_stream(payload) == Some(true) {
        let padding = payload.len() / 5;
        let mut padded = BytesMut::with_capacity(padding + payload.len());
        // Not at the end, which a frame without a length extends to.
        padded.put_bytes(0, padding);
        padded.extend_from_slice(payload);
        *payload = padded;
    }
}

/// True if the first frame, apart from acknowledgements, is a STREAM frame with an offset. Ordinary requests have none, and are
/// spared the padding. quinn checks the frames.
fn continues_stream(mut frames: &[u8]) -> Option<bool> {
    const PADDING: u64 = 0;
    const PING: u64 = 1;
    const ACK: u64 = 2;
    const ACK_WITH_ECN: u64 = 3;
    const STREAM_WITH_OFFSET: Range<u64> = 0x0c..0x10;
    let mut next = || VarInt::decode(&mut frames).ok().map(VarInt::into_inner);
    loop {
        match next()? {
            PADDING | PING => {}
            kind @ (ACK | ACK_WITH_ECN) => {
                let (_largest, _delay, ranges) = (next()?, next()?, next()?);
                let counts = if kind == ACK { 0 } else { 3 };
                for _ in 0..=(2 * ranges + counts) {
                    next()?;
                }
            }
            kind => return Some(STREAM_WITH_OFFSET.contains(&kind)),
        }
    }
}

/// A key of TLS that calls [`pad`], or a configuration that makes an [`AdaptedSession`].
pub(crate) struct Padding<T>(pub(crate) T);

fn with_padding(keys: KeyPair<Box<dyn PacketKey>>) -> KeyPair<Box<dyn PacketKey>> {
    KeyPair {
        local: keys.local,
        remote: Box::new(Padding(keys.remote)),
    }
}

impl<C: ServerConfig> ServerConfig for Padding<Arc<C>> {
    fn start_session(self: Arc<Self>, version: u32, params: &TransportParameters) -> Box<dyn Session> {
        Box::new(AdaptedSession {
            session: Arc::clone(&self.0).start_session(version, params),
            phases: KeyPhases::default(),
        })
    }

    fn initial_keys(&self, version: u32, id: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        self.0.initial_keys(version, id)
    }

    fn retry_tag(&self, version: u32, id: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.0.retry_tag(version, id, packet)
    }
}

/// A session whose keys [`pad`], and drop what [`KeyPhases`] refuses.
struct AdaptedSession {
    session: Box<dyn Session>,
    /// Of the latest packet number space.
    phases: KeyPhases,
}

impl Session for AdaptedSession {
    fn write_handshake(&mut self, buffer: &mut Vec<u8>) -> Option<Keys> {
        let keys = self.session.write_handshake(buffer)?;
        self.phases = KeyPhases::default();
        Some(Keys {
            header: keys.header,
            packet: with_padding(self.phases.next(keys.packet)),
        })
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        Some(with_padding(self.phases.next(self.session.next_1rtt_keys()?)))
    }

    fn initial_keys(&self, id: &ConnectionId, side: Side) -> Keys {
        self.session.initial_keys(id, side)
    }

    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        self.session.handshake_data()
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.session.peer_identity()
    }

    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        self.session.early_crypto()
    }

    fn early_data_accepted(&self) -> Option<bool> {
        self.session.early_data_accepted()
    }

    fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    fn read_handshake(&mut self, buffer: &[u8]) -> Result<bool, TransportError> {
        self.session.read_handshake(buffer)
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        self.session.transport_parameters()
    }

    fn is_valid_retry(&self, id: &ConnectionId, header: &[u8], payload: &[u8]) -> bool {
        self.session.is_valid_retry(id, header, payload)
    }

    fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        self.session.export_keying_material(output, label, context)
    }
}

impl PacketKey for Padding<Box<dyn PacketKey>> {
    fn decrypt(&self, packet: u64, header: &[u8], payload: &mut BytesMut) -> Result<(), CryptoError> {
        self.0.decrypt(packet, header, payload).map(|()| pad(payload))
    }

    fn encrypt(&self, packet: u64, buffer: &mut [u8], header_length: usize) {
        self.0.encrypt(packet, buffer, header_length);
    }

    fn tag_len(&self) -> usize {
        self.0.tag_len()
    }

    fn confidentiality_limit(&self) -> u64 {
        self.0.confidentiality_limit()
    }

    fn integrity_limit(&self) -> u64 {
        self.0.integrity_limit()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_piece_of_a_stream_is_padded() {
        let acknowledgements: [&[u8]; 4] = [
            &[],
            &[1, 0],
            &[2, 0x41, 0, 12, 0, 12],
            &[3, 60, 12, 2, 12, 8, 8, 8, 8, 12, 12, 8],
        ];
        for before in acknowledgements {
            for (kind, length, padding) in
                [(0x0c, 200, 40), (0x0f, 765, 153), (0x0b, 200, 0), (0x0c, 1200, 0)]
            {
                let mut frames = [before, &[kind]].concat();
                frames.resize(length, 7);
                let mut payload = BytesMut::from(&frames[..]);
                pad(&mut payload);
                assert_eq!(payload, [vec![0; padding], frames].concat());
            }
        }
    }
}
