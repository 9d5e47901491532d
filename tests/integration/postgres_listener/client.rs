//! A client that sends any messages, and shows the answers as text.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Mutex;

use crate::support::soon;

pub(crate) struct Client {
    reader: Mutex<BufReader<OwnedReadHalf>>,
    writer: Mutex<OwnedWriteHalf>,
    key: Vec<u8>,
    /// The values of `ParameterStatus` messages, by name.
    parameters: Mutex<BTreeMap<String, String>>,
}

pub(super) fn message(kind: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [
        &[kind][..],
        &u32::try_from(content.len() + 4).unwrap().to_be_bytes(),
        content,
    ]
    .concat()
}

pub(super) fn query(text: &str) -> Vec<u8> {
    message(b'Q', format!("{text}\0"))
}

pub(super) fn parse(name: &str, text: &str) -> Vec<u8> {
    message(b'P', format!("{name}\0{text}\0\0\0"))
}

pub(super) fn execute(name: &str) -> Vec<u8> {
    [
        message(b'B', format!("\0{name}\0\0\0\0\0\0\0")),
        message(b'D', "P\0"),
        message(b'E', [0; 5]),
    ]
    .concat()
}

pub(super) fn sync() -> Vec<u8> {
    message(b'S', "")
}

impl Client {
    pub(super) async fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (reader, writer) = stream.into_split();
        Self {
            reader: BufReader::new(reader).into(),
            writer: writer.into(),
            key: Vec::new(),
            parameters: Mutex::default(),
        }
    }

    pub(crate) async fn new(address: SocketAddr) -> Self {
        Self::to(address, "postgres").await
    }

    pub(super) async fn to(address: SocketAddr, database: &str) -> Self {
        Self::with(address, &format!("database\0{database}")).await
    }

    pub(super) async fn with(address: SocketAddr, parameters: &str) -> Self {
        Self::of(address, "plain", parameters).await
    }

    pub(super) async fn of(address: SocketAddr, role: &str, parameters: &str) -> Self {
        let mut client = Self::connect(address).await;
        client
            .send(&message(0, format!("\0\x03\0\0user\0{role}\0{parameters}\0\0"))[1..])
            .await;
        loop {
            match client.next().await.unwrap() {
                (b'R', code) if code == [0, 0, 0, 3] => client.send(&message(b'p', "clear\0")).await,
                (b'K', key) => client.key = key,
                (b'Z', _) => return client,
                (kind, content) => assert_ne!(kind, b'E', "{}", content.escape_ascii()),
            }
        }
    }

    pub(crate) async fn send(&self, bytes: &[u8]) {
        _ = self.writer.lock().await.write_all(bytes).await;
    }

    pub(super) async fn next(&self) -> Option<(u8, Vec<u8>)> {
        let mut reader = self.reader.lock().await;
        let kind = soon("a message", reader.read_u8()).await.ok()?;
        let mut content = vec![0; reader.read_u32().await.ok()? as usize - 4];
        reader.read_exact(&mut content).await.ok()?;
        if let (b'S', Some((name, value))) = (kind, String::from_utf8_lossy(&content).split_once('\0')) {
            self.parameters
                .lock()
                .await
                .insert(name.to_owned(), value.to_owned());
        }
        Some((kind, content))
    }

    /// The kinds of the messages up to `ReadyForQuery`; and their first columns, errors and notifications.
    ///
    /// Before version 14, a server reports a parameter at each assignment, even of the same value. With such a server, the transcript
    /// has what a later one sends, which is one report at the end for each parameter that has changed.
    pub(super) async fn transcript(&self) -> (String, String) {
        let (mut kinds, mut said) = (String::new(), Vec::new());
        let before = self.parameters.lock().await.clone();
        let is_old = before
            .get("server_version")
            .is_some_and(|version| version.as_str() < "14");
        while let Some((kind, content)) = self.next().await {
            if is_old && kind == b'S' {
                continue;
            }
            if is_old && kind == b'Z' {
                let now = self.parameters.lock().await;
                kinds.extend(
                    now.iter()
                        .filter(|(name, value)| before.get(*name) != Some(value))
                        .map(|_| 'S'),
                );
            }
            kinds.push(kind.into());
            let text = String::from_utf8_lossy(&content[if kind == b'D' { 6 } else { 0 }..]);
            let field = |name| {
                text.split('\0')
                    .find_map(|field| field.strip_prefix(name))
                    .unwrap()
            };
            match kind {
                b'D' => said.push(text.into_owned()),
                b'E' | b'N' => said.push(format!("{} {}", field('V'), field('C'))),
                b'A' => said.push("notified".to_owned()),
                b'Z' => return (kinds + &text, said.join(", ")),
                _ => {}
            }
        }
        (kinds, said.join(", "))
    }

    pub(super) async fn answer(&self) -> String {
        self.transcript().await.1
    }

    pub(super) async fn ask(&self, messages: &[Vec<u8>]) -> String {
        self.send(&messages.concat()).await;
        self.answer().await
    }

    pub(crate) async fn query(&self, text: &str) -> String {
        self.ask(&[query(text)]).await
    }

    /// The process ID that it has got at its login.
    pub(super) fn process(&self) -> u32 {
        u32::from_be_bytes(*self.key.first_chunk().unwrap())
    }

    pub(super) async fn cancel(&self, address: SocketAddr) {
        let request = message(0, [&[4, 210, 22, 46][..], &self.key].concat());
        assert_eq!(
            Self::connect(address).await.ask(&[request[1..].to_vec()]).await,
            ""
        );
    }
}
