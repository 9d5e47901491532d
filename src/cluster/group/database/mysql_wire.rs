//! Login and text queries of MySQL. Packets and authentication are those of `mysql_common`; the clients that are built on it
//! take no stream of ours.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::BytesMut;
use mysql_common::auth::plugins::{ChallengeResponsePlugin as _, Context};
use mysql_common::constants::{CapabilityFlags, Command};
use mysql_common::io::ParseBuf;
use mysql_common::packets::{
    AuthPlugin, AuthSwitchRequest, Column, HandshakePacket, HandshakeResponse, SslRequest,
};
use mysql_common::proto::codec::PacketCodec;
use mysql_common::proto::{MyDeserialize, MySerialize, Text};
use mysql_common::row::RowDeserializer;
use mysql_common::value::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{DatabaseSettings, Failure, FailureKind};
use bellwether_net::Io;
use bellwether_remote::redis::{HUNG_UP, Tls};

const MAX_PACKET: u32 = 1 << 20;
/// Greatest number of bytes that are read for one login or query.
const MAX_ANSWER: usize = 4 << 20;
const UTF8MB4: u8 = 45;
const CAPABILITIES: CapabilityFlags = CapabilityFlags::CLIENT_PROTOCOL_41
    .union(CapabilityFlags::CLIENT_LONG_PASSWORD)
    .union(CapabilityFlags::CLIENT_SECURE_CONNECTION)
    .union(CapabilityFlags::CLIENT_PLUGIN_AUTH);

// First bytes of packets.
const OK: u8 = 0;
const MORE_DATA: u8 = 1;
const GREETING: u8 = 10;
const AUTH_SWITCH: u8 = 0xfe;
const END: u8 = 0xfe;
const ERROR: u8 = 0xff;

/// Values by column, without those that are NULL.
pub(super) type Row = HashMap<String, String>;

pub(crate) struct Wire {
    pub(super) io: Io,
    codec: PacketCodec,
    received: BytesMut,
    answer_length: usize,
}

impl Wire {
    pub(crate) fn new(io: Io) -> Self {
        let mut codec = PacketCodec::default();
        codec.max_allowed_packet = MAX_PACKET as usize;
        Self {
            io,
            codec,
            received: BytesMut::new(),
            answer_length: 0,
        }
    }

    pub(crate) async fn greeting(&mut self) -> Result<HandshakePacket<'static>, Failure> {
        let packet = self.read().await?;
        if packet.first() != Some(&GREETING) {
            return Err(Failure::not_understood("the greeting does not look like MySQL"));
        }
        parse(&packet, ()).map(HandshakePacket::into_owned)
    }

    /// Answers the greeting without a password, and goes on until the server has decided.
    pub(crate) async fn decline(&mut self) -> Result<(), Failure> {
        self.write(&response(
            "bellwether_check",
            &[],
            AuthPlugin::MysqlNativePassword,
            CAPABILITIES,
        ))
        .await?;
        while self.read().await?.first() != Some(&OK) {
            self.write(&[]).await?;
        }
        Ok(())
    }

    pub(super) async fn log_in(
        mut self,
        greeting: &HandshakePacket<'_>,
        host: &str,
        is_local: bool,
        settings: &DatabaseSettings,
    ) -> Result<Self, Failure> {
        let mut capabilities = CAPABILITIES;
        if let Some(Tls(tls)) = &settings.tls {
            if !greeting.capabilities().contains(CapabilityFlags::CLIENT_SSL) {
                return Err(Failure::no_tls());
            }
            capabilities |= CapabilityFlags::CLIENT_SSL;
            self.write(&serialized(&SslRequest::new(capabilities, MAX_PACKET, UTF8MB4)))
                .await?;
            // Nothing that came in plain text may pass for an answer.
            self.received.clear();
            (self.io, _) = tls.connect_unnamed(self.io, host).await?;
        }
        let mut login = Credentials {
            settings,
            is_local,
            nonce: greeting.nonce(),
        };
        let plugin = match greeting.auth_plugin() {
            Some(AuthPlugin::CachingSha2Password) => AuthPlugin::CachingSha2Password,
            _ => AuthPlugin::MysqlNativePassword,
        };
        let mut method = plugin.init().map_err(unsupported)?;
        let proof = method.run(&login, &login.nonce).map_err(unsupported)?;
        let user = settings.user.as_deref().unwrap_or_default();
        self.write(&response(
            user,
            proof.data().unwrap_or_default(),
            plugin,
            capabilities,
        ))
        .await?;
        loop {
            let packet = self.read().await?;
            let challenge = match &packet[..] {
                [OK, ..] => return Ok(self),
                [AUTH_SWITCH, ..] => {
                    let switch: AuthSwitchRequest<'_> = parse(&packet, ())?;
                    method = match switch.auth_plugin() {
                        plugin @ (AuthPlugin::MysqlNativePassword | AuthPlugin::CachingSha2Password) => {
                            plugin.init().map_err(unsupported)?
                        }
                        other => return Err(unsupported(String::from_utf8_lossy(other.as_bytes()))),
                    };
                    login.nonce = switch.plugin_data().iter().copied().take(20).collect();
                    &login.nonce[..]
                }
                [MORE_DATA, challenge @ ..] | challenge => challenge,
            };
            let proof = method.run(&login, challenge).map_err(unsupported)?;
            if let Some(proof) = proof.data() {
                self.write(proof).await?;
            }
        }
    }

    pub(super) async fn query(&mut self, statement: &str) -> Result<Vec<Row>, Failure> {
        self.codec.reset_seq_id();
        self.answer_length = 0;
        self.write(&[&[Command::COM_QUERY as u8], statement.as_bytes()].concat())
            .await?;
        let mut rows = Vec::new();
        if self.read().await?.first() == Some(&OK) {
            return Ok(rows);
        }
        let mut columns = Vec::new();
        while let Some(packet) = self.next_in_list().await? {
            columns.push(parse::<Column>(&packet, ())?);
        }
        let columns: Arc<[Column]> = columns.into();
        while let Some(packet) = self.next_in_list().await? {
            let row = parse::<RowDeserializer<(), Text>>(&packet, Arc::clone(&columns))?.into_inner();
            let values =
                columns
                    .iter()
                    .enumerate()
                    .filter_map(|(index, column)| match row.as_ref(index)? {
                        Value::Bytes(text) => {
                            Some((column.name_str().into(), String::from_utf8_lossy(text).into()))
                        }
                        _ => None,
                    });
            rows.push(values.collect());
        }
        Ok(rows)
    }

    async fn next_in_list(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        Ok(Some(self.read().await?).filter(|packet| packet.first() != Some(&END)))
    }

    async fn read(&mut self) -> Result<Vec<u8>, Failure> {
        let mut packet = Vec::new();
        while !self
            .codec
            .decode(&mut self.received, &mut packet)
            .map_err(Failure::not_understood)?
        {
            self.received.reserve(4096);
            match self.io.read_buf(&mut self.received).await? {
                0 => return Err(Failure::broken(HUNG_UP)),
                length => self.answer_length += length,
            }
            if self.answer_length > MAX_ANSWER {
                return Err(Failure::not_understood("its answer is too long"));
            }
        }
        match &packet[..] {
            // An error in place of the greeting has no SQLSTATE.
            [ERROR, low, high, b'#', _, _, _, _, _, message @ ..] | [ERROR, low, high, message @ ..] => {
                Err(explain(
                    u16::from_le_bytes([*low, *high]),
                    &String::from_utf8_lossy(message),
                ))
            }
            _ => Ok(packet),
        }
    }

    async fn write(&mut self, mut packet: &[u8]) -> Result<(), Failure> {
        let mut framed = BytesMut::new();
        self.codec
            .encode(&mut packet, &mut framed)
            .map_err(Failure::not_understood)?;
        self.io.write_all(&framed).await?;
        Ok(self.io.flush().await?)
    }
}

fn parse<'a, T: MyDeserialize<'a>>(packet: &'a [u8], context: T::Ctx) -> Result<T, Failure> {
    ParseBuf(packet).parse(context).map_err(Failure::not_understood)
}

fn serialized(packet: &impl MySerialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    packet.serialize(&mut bytes);
    bytes
}

fn response(user: &str, proof: &[u8], plugin: AuthPlugin<'_>, capabilities: CapabilityFlags) -> Vec<u8> {
    // The version only selects utf8mb4.
    serialized(&HandshakeResponse::new(
        Some(proof),
        (8, 0, 0),
        Some(user.as_bytes()),
        None::<&[u8]>,
        Some(plugin),
        capabilities,
        None,
        MAX_PACKET,
    ))
}

fn unsupported(detail: impl std::fmt::Display) -> Failure {
    let remedy = "Create `leader.user` with `mysql_native_password` or `caching_sha2_password`. Then reload the proxy.";
    Failure::new(
        FailureKind::Handshake,
        "requires an unsupported authentication method",
        detail,
        remedy,
    )
}

fn explain(code: u16, message: &str) -> Failure {
    match code {
        // Limits of connections and threads.
        1040 | 1135 | 1203 | 1226 => Failure::busy(message),
        // Shutdown, and offline mode.
        1053 | 3032 => Failure::down(message),
        // A bad handshake, and a plugin that is not loaded, which MySQL may also say of an unknown user.
        1043 | 1524 => unsupported(message),
        1045 | 1698 => Failure::login(
            message,
            "Correct `leader.user` and `leader.password`, then reload the proxy. A user with REQUIRE SSL needs `leader.tls`.",
        ),
        1129 => Failure::login(message, "Run `mysqladmin flush-hosts` on that server."),
        1130 => Failure::login(message, "Create `leader.user` for the address of this machine."),
        1820 | 1862 | 3118 | 4150 | 4151 => {
            Failure::login(message, "Unlock the user, or renew its password.")
        }
        1227 => Failure::privilege(
            message,
            "GRANT the user REPLICA MONITOR (MariaDB) or REPLICATION CLIENT (MySQL) ON *.*, on every member.",
        ),
        3159 => Failure::new(
            FailureKind::Handshake,
            "requires TLS",
            message,
            "Add `leader.tls`, then reload the proxy.",
        ),
        _ => Failure::not_understood(format!("error {code}, {message}")),
    }
}

struct Credentials<'a> {
    settings: &'a DatabaseSettings,
    /// True on a Unix socket.
    is_local: bool,
    nonce: Vec<u8>,
}

impl Context for &Credentials<'_> {
    fn pass(&self) -> &[u8] {
        self.settings.password().as_bytes()
    }

    fn is_ipc_transport(&self) -> bool {
        self.is_local
    }

    fn is_tls_transport(&self) -> bool {
        self.settings.tls.is_some()
    }

    fn scramble(&self) -> &[u8] {
        &self.nonce
    }

    fn server_key_pem(&self) -> Option<&[u8]> {
        None
    }
}
