//! The first packet of a connection, which has a length but no kind.

use bytes::Bytes;

use crate::frame::{Malformed, text};
use crate::sql::Name;

/// The limit of PostgreSQL itself.
const MAX_LENGTH: usize = 10_000;
/// The server cuts longer names.
pub(crate) const MAX_NAME: usize = 63;
const CANCEL: [u8; 4] = [4, 210, 22, 46];
const TLS: [u8; 4] = [4, 210, 22, 47];
const GSS: [u8; 4] = [4, 210, 22, 48];

/// Settings that do not mean the same, or cannot be changed at all, once the server's process has started.
const AT_LOGIN_ONLY: [&str; 11] = [
    "_pq_.",
    "ignore_system_indexes",
    "jit_debugging_support",
    "jit_profiling_support",
    "local_preload_libraries",
    "log_connections",
    "log_disconnections",
    "post_auth_delay",
    "seed",
    "session_authorization",
    "session_preload_libraries",
];

/// What a client begins with.
#[derive(Debug)]
pub enum Opening {
    /// `SSLRequest`.
    Tls,
    /// `GSSENCRequest`.
    Gss,
    /// `CancelRequest` with this process ID and secret.
    Cancel(Bytes),
    /// `StartupMessage`.
    Startup(Startup),
}

impl Opening {
    /// The packet and its length; none if more bytes are needed.
    ///
    /// # Errors
    /// It is none of the protocol's.
    pub fn read(input: &[u8]) -> Result<Option<(Self, usize)>, Malformed> {
        let Some(length) = input.first_chunk() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if !(8..=MAX_LENGTH).contains(&length) {
            return Err(Malformed);
        }
        let Some(packet) = input.get(..length) else {
            return Ok(None);
        };
        let opening = match packet[4..].split_first_chunk().ok_or(Malformed)? {
            (&TLS, []) => Self::Tls,
            (&GSS, []) => Self::Gss,
            (&CANCEL, key) if (8..=260).contains(&key.len()) => Self::Cancel(Bytes::copy_from_slice(key)),
            ([0, 3, ..], [.., 0]) => Self::Startup(Startup(Bytes::copy_from_slice(packet))),
            _ => return Err(Malformed),
        };
        Ok(Some((opening, length)))
    }
}

/// The packet that cancels what the session with this key is running.
#[must_use]
pub fn cancel_request(key: &[u8]) -> Vec<u8> {
    [&(8 + key.len() as u32).to_be_bytes(), &CANCEL, key].concat()
}

/// A client's `StartupMessage`, which every server gets as it is.
#[derive(Clone, Debug)]
pub struct Startup(Bytes);

impl Startup {
    /// The whole packet.
    #[must_use]
    pub fn packet(&self) -> &[u8] {
        &self.0
    }

    fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.0[8..];
        std::iter::from_fn(move || {
            Some((text(&mut rest), text(&mut rest))).filter(|(key, _)| !key.is_empty())
        })
    }

    /// The same without `application_name`, and in one order: some drivers write their parameters in any.
    #[must_use]
    pub fn anonymous(&self) -> Self {
        self.with_only(|key| key != b"application_name")
    }

    /// The packet for a connection that serves clients with different settings, which their sessions then apply themselves.
    #[must_use]
    pub fn shared(&self) -> Self {
        match self.settings() {
            Some(_) => self.with_only(|key| matches!(key, b"user" | b"database")),
            None => self.anonymous(),
        }
    }

    /// The settings apart from `application_name`, in the order in which the server applies them. None if any needs a login.
    pub(crate) fn settings(&self) -> Option<Vec<(Name, Name)>> {
        let (_, options) = self
            .pairs()
            .filter(|(key, _)| *key == b"options")
            .last()
            .unwrap_or_default();
        let mut all = settings_in_options(options)?;
        let others = self
            .pairs()
            .filter(|(key, _)| !matches!(*key, b"user" | b"database" | b"options" | b"replication"));
        all.extend(others.map(|(key, value)| (key.to_ascii_lowercase().into(), value.into())));
        all.retain(|(name, _)| **name != *b"application_name");
        let can_be_set = |name: &Name| {
            name.iter().all(u8::is_ascii_graphic)
                && !AT_LOGIN_ONLY
                    .iter()
                    .any(|start| name.starts_with(start.as_bytes()))
        };
        all.iter().all(|(name, _)| can_be_set(name)).then_some(all)
    }

    fn with_only(&self, keeps: impl Fn(&[u8]) -> bool) -> Self {
        let mut pairs: Vec<_> = self.pairs().filter(|(key, _)| keeps(key)).collect();
        // The last of equal settings counts, and this keeps their order.
        pairs.sort_by_cached_key(|(key, _)| key.to_ascii_lowercase());
        let mut packet = self.0[..8].to_vec();
        for (key, value) in pairs {
            packet.extend([key, &[0], value, &[0]].concat());
        }
        packet.push(0);
        let length = packet.len() as u32;
        packet[..4].copy_from_slice(&length.to_be_bytes());
        Self(packet.into())
    }

    /// A name as the server reads it: the last one counts.
    fn name(&self, wanted: &[u8]) -> &[u8] {
        let (_, value) = self
            .pairs()
            .filter(|(key, _)| *key == wanted)
            .last()
            .unwrap_or_default();
        &value[..value.len().min(MAX_NAME)]
    }

    /// Name of the role.
    #[must_use]
    pub fn user(&self) -> String {
        String::from_utf8_lossy(self.name(b"user")).into_owned()
    }

    /// Name of the database.
    #[must_use]
    pub fn database(&self) -> String {
        match self.name(b"database") {
            [] => self.user(),
            name => String::from_utf8_lossy(name).into_owned(),
        }
    }

    /// The `application_name`, if the packet has one by that name.
    #[must_use]
    pub fn application(&self) -> String {
        String::from_utf8_lossy(self.name(b"application_name")).into_owned()
    }

    /// True for a connection that streams WAL or a backup.
    #[must_use]
    pub fn is_replication(&self) -> bool {
        !matches!(self.name(b"replication"), b"" | b"0" | b"false" | b"off" | b"no")
    }
}

/// Reads `-c name=value` and `--name=value` as the server does. None if there is any other switch.
fn settings_in_options(options: &[u8]) -> Option<Vec<(Name, Name)>> {
    let (mut words, mut bytes) = (vec![Name::new()], options.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b' ' | b'\t'..=b'\r' => words.push(Name::new()),
            b'\\' => words.last_mut()?.extend(bytes.next().copied()),
            _ => words.last_mut()?.push(*byte),
        }
    }
    let (mut words, mut all) = (words.iter().filter(|word| !word.is_empty()), Vec::new());
    while let Some(word) = words.next() {
        let setting: &[u8] = match &**word {
            b"-c" => words.next()?,
            [b'-', b'c' | b'-', setting @ ..] => setting,
            _ => return None,
        };
        let (name, value) = setting.split_at(memchr::memchr(b'=', setting)?);
        let name = name.iter().map(|byte| {
            if *byte == b'-' {
                b'_'
            } else {
                byte.to_ascii_lowercase()
            }
        });
        all.push((name.collect(), value[1..].into()));
    }
    Some(all)
}
