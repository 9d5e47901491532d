//! Pebble, the ACME test server of Let's Encrypt, with real validation.
//!
//! A relay in front of it records requests, and plays what Debian's version lacks: rate limits and renewal information.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use parking_lot::Mutex;
use rustls::ClientConfig;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::daemon::{Daemon, ReservedPort};
use super::http1::{Head, Reader};
use super::pki::Authority;
use super::upstream::Upstream;
use super::{dns, tls};

/// A running authority, for which `shop.test` and `blog.test` exist.
pub(crate) struct Pebble {
    /// Port 80 of these names.
    pub(crate) http: PublicPort,
    /// Port 443 of these names.
    pub(crate) https: PublicPort,
    /// Root of the issued certificates.
    pub(crate) root: PathBuf,
    pub(crate) script: Arc<Mutex<RelayScript>>,
    pki: Authority,
    relay: Upstream,
    _daemon: Daemon,
}

/// What the relay does and has seen.
#[derive(Default)]
pub(crate) struct RelayScript {
    /// Response to orders in place of Pebble's.
    pub(crate) refusal: Option<String>,
    /// Window of renewal for all certificates.
    pub(crate) window: Option<Value>,
    requests: Vec<(String, Value)>,
}

/// A port at which Pebble validates. Connections wait until the test has named their destination.
pub(crate) struct PublicPort {
    pub(crate) server: Upstream,
    destination: watch::Sender<Option<SocketAddr>>,
}

impl PublicPort {
    fn new() -> Self {
        let (destination, named) = watch::channel(None::<SocketAddr>);
        let server = Upstream::each(move |mut peer| {
            let mut named = named.clone();
            async move {
                let address = named
                    .wait_for(Option::is_some)
                    .await
                    .ok()
                    .and_then(|address| *address);
                if let Some(address) = address
                    && let Ok(mut far) = TcpStream::connect(address).await
                {
                    drop(tokio::io::copy_bidirectional(&mut peer.reader.io, &mut far).await);
                }
                Ok(())
            }
        });
        Self { server, destination }
    }

    pub(crate) fn forward_to(&self, address: SocketAddr) {
        self.destination.send_replace(Some(address));
    }
}

impl Pebble {
    pub(crate) async fn start() -> Self {
        Self::with_lifetime(90 * 86_400).await
    }

    /// One whose certificates are valid for this many seconds.
    pub(crate) async fn with_lifetime(seconds: u64) -> Self {
        Self::with_settings(json!({ "certificateValidityPeriod": seconds })).await
    }

    /// One with further keys in its configuration.
    pub(crate) async fn with_settings(settings: Value) -> Self {
        Self::launch(settings, dns::loopback_names(&["shop.test", "blog.test"])).await
    }

    /// One that looks up names at this server.
    pub(crate) async fn asking(name_server: SocketAddr) -> Self {
        Self::launch(json!({ "certificateValidityPeriod": 90 * 86_400 }), name_server).await
    }

    async fn launch(settings: Value, name_server: SocketAddr) -> Self {
        let mut pki = Authority::new("pebble");
        let identity = pki.issue("pebble", &["127.0.0.1"]);
        let (api, management) = (ReservedPort::new(), ReservedPort::new());
        let (http, https) = (PublicPort::new(), PublicPort::new());
        let mut config = json!({ "pebble": {
            "listenAddress": api.address(), "managementListenAddress": management.address(),
            "certificate": identity.cert, "privateKey": identity.key,
            "httpPort": http.server.address().port(), "tlsPort": https.server.address().port(),
        }});
        let Value::Object(settings) = settings else {
            panic!("not an object")
        };
        config["pebble"]
            .as_object_mut()
            .expect("an object")
            .extend(settings);
        std::fs::write(pki.folder().join("pebble.json"), config.to_string()).expect("a folder");
        let mut command = Command::new("pebble");
        command
            .args(["-config", "pebble.json", "-dnsserver", &name_server.to_string()])
            .envs([
                ("PEBBLE_VA_NOSLEEP", "1"),
                ("PEBBLE_WFE_NONCEREJECT", "0"),
                ("PEBBLE_AUTHZREUSE", "100"),
            ])
            .current_dir(pki.folder());
        let daemon = Daemon::start(&mut command, &[&api, &management]).await;
        let trust = tls::client(pki.ca(), None, &[]);
        let client = tls::connect(management.address(), "127.0.0.1", &trust).await;
        let root = pki.folder().join("root.pem");
        std::fs::write(&root, client.expect("TLS").get("/roots/0").await.body).expect("a folder");
        let script = Arc::<Mutex<RelayScript>>::default();
        let relay = Arc::new(AcmeRelay {
            acceptor: tls::server(&identity, None, &[]).into(),
            pebble: api.address(),
            trust,
            script: Arc::clone(&script),
        });
        Self {
            http,
            https,
            root,
            script,
            pki,
            relay: Upstream::each(move |peer| Arc::clone(&relay).serve(peer.reader.io)),
            _daemon: daemon,
        }
    }

    pub(crate) fn directory(&self) -> String {
        format!("https://{}/dir", self.relay.address())
    }

    /// Root for connections to the directory.
    pub(crate) fn ca(&self) -> &Path {
        self.pki.ca()
    }

    /// A path for `acme.storage`, which does not exist at first.
    pub(crate) fn storage(&self) -> PathBuf {
        self.pki.folder().join("storage")
    }

    /// A file that proxies keep for this authority.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.storage()
            .join(format!("127.0.0.1_{}_dir/{name}", self.relay.address().port()))
    }

    /// `protected` or `payload` of the requests whose path begins so.
    pub(crate) fn requests(&self, path: &str, part: &str) -> Vec<Value> {
        let decode = |body: &Value| {
            serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(body[part].as_str()?).ok()?).ok()
        };
        let script = self.script.lock();
        let matching = script
            .requests
            .iter()
            .filter(|(target, _)| target.starts_with(path));
        matching
            .map(|(_, body)| decode(body).unwrap_or_default())
            .collect()
    }

    pub(crate) fn orders(&self) -> Vec<Value> {
        self.requests("/order-plz", "payload")
    }
}

struct AcmeRelay {
    acceptor: tokio_rustls::TlsAcceptor,
    pebble: SocketAddr,
    trust: Arc<ClientConfig>,
    script: Arc<Mutex<RelayScript>>,
}

impl AcmeRelay {
    async fn serve(self: Arc<Self>, io: TcpStream) -> io::Result<()> {
        // Proxies are killed at any moment, and one does not trust the relay.
        drop(self.exchange(io).await);
        Ok(())
    }

    async fn exchange(&self, io: TcpStream) -> io::Result<()> {
        let mut reader = Reader::new(self.acceptor.accept(io).await?);
        let head = reader.head().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let length = head
            .fields
            .get("content-length")
            .map_or(0, |text| text.parse().expect("a number"));
        let body = reader.exactly(length).await?;
        let response = self.respond(&head, &body).await?;
        reader.io.write_all(response.as_bytes()).await?;
        reader.io.shutdown().await
    }

    async fn respond(&self, head: &Head, body: &[u8]) -> io::Result<String> {
        let words: Vec<&str> = head.start.split(' ').collect();
        let (method, path) = (words[0], words[1]);
        let (refusal, window) = {
            let mut script = self.script.lock();
            script
                .requests
                .push((path.to_owned(), serde_json::from_slice(body).unwrap_or_default()));
            (script.refusal.clone(), script.window.clone())
        };
        if let Some(refusal) = refusal.filter(|_| path == "/order-plz") {
            return Ok(refusal);
        }
        if path.starts_with("/renewal/") {
            let info = json!({ "suggestedWindow": window });
            return Ok(format!("HTTP/1.1 200 OK\r\nretry-after: 600\r\n\r\n{info}"));
        }
        let mut pebble = tls::connect(self.pebble, "127.0.0.1", &self.trust).await?;
        let answer = pebble
            .try_ask(method, path, &unframed(&head.fields), body)
            .await?;
        let mut text = answer.text();
        if path == "/dir" && window.is_some() {
            let mut directory = answer.json();
            directory["renewalInfo"] =
                format!("https://{}/renewal", head.fields.get("host").expect("a host")).into();
            text = directory.to_string();
        }
        Ok(format!(
            "HTTP/1.1 {} \r\n{}\r\n{text}",
            answer.status,
            unframed(&answer.fields)
        ))
    }
}

/// Header lines without those about the length of the body.
fn unframed(fields: &super::http1::Fields) -> String {
    let lines = fields
        .0
        .iter()
        .map(|(name, value)| format!("{}: {value}\r\n", name.to_lowercase()));
    lines
        .filter(|line| !line.starts_with("content-length") && !line.starts_with("transfer-encoding"))
        .collect()
}
