//! The same requests through real nginx or HAProxy and through a translation. `tests/migrations/README.md` has the format.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bellwether_config::jobs::COMPARED;

use crate::guesses::{Followed, follow_advice};
use crate::support::client::{Answer, Client};
use crate::support::daemon::{Daemon, ReservedPort};
use crate::support::pki::{Authority, Issued};
use crate::support::proxy::Start;
use crate::support::upstream::Upstream;
use crate::support::{eventually_async, tls};

const NGINX: &str = "daemon off; master_process off; pid pid; error_log stderr; events {}
    http { access_log off; absolute_redirect off; client_body_temp_path b; proxy_temp_path p;
    fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;";
const HAPROXY: &str = "global\n maxconn 100\ndefaults\n mode http\n timeout connect 30s\n timeout client 30s\n timeout server 30s\n timeout check 30s\n";
/// The password is `sesame`.
const USERS: &str = "ann:$5$migrations$Or4rOvqUYBWv1cY.ma1VSbOwkNkyQQa3vnCbjYHTvw6\n";

/// What the client and the service have seen of one request, by name.
type Observed = BTreeMap<String, String>;

/// A service that describes each request in `x-seen-*` headers.
fn service(name: &'static str) -> Upstream {
    Upstream::each(move |mut peer| async move {
        while let Some(mut head) = peer.head().await? {
            // nginx speaks HTTP/1.0, and the checks of HAProxy have no host.
            head.start = head.start.replace(" HTTP/1.0", " HTTP/1.1");
            if !head.fields.has("host") {
                head.fields.0.push(("host".to_owned(), "check".to_owned()));
            }
            let request = peer.body(head).await?;
            let mut fields = format!(
                "x-powered-by: {name}\r\nx-seen: {name} {} {} {}\r\n",
                request.method,
                request.target,
                request.body.len()
            );
            for (header, value) in &request.fields.0 {
                fields += &format!("x-seen-{header}: {value}\r\n");
            }
            let status = match (name, request.target.as_str()) {
                ("standby", _) => 409,
                ("app", "/primary") => 503,
                (_, "/moved") => {
                    fields += &format!(
                        "location: http://{}/new\r\n",
                        request.fields.get("host").expect("a host")
                    );
                    302
                }
                _ => 200,
            };
            peer.answer(&request, status, &fields, name.as_bytes()).await?;
        }
        Ok(())
    })
}

/// All that is around the proxy of a case.
struct Scene {
    folder: tempfile::TempDir,
    plain: ReservedPort,
    secure: ReservedPort,
    services: [(u16, Upstream); 5],
    authority: Authority,
    certificate: Issued,
}

impl Scene {
    fn new() -> Self {
        let mut authority = Authority::new("ca");
        let certificate = authority.issue(
            "site",
            &[
                "site.test",
                "api.test",
                "home.test",
                "homes.test",
                "home.a.example",
            ],
        );
        let [app, api, standby] = ["app", "api", "standby"].map(service);
        let scene = Self {
            folder: tempfile::tempdir().expect("a folder"),
            plain: ReservedPort::new(),
            secure: ReservedPort::new(),
            services: [
                (9441, tls::in_front_of(app.address(), &certificate)),
                (9443, tls::in_front_of(standby.address(), &certificate)),
                (9001, app),
                (9002, api),
                (9003, standby),
            ],
            authority,
            certificate,
        };
        scene.supply(scene.folder.path());
        scene
    }

    /// Writes the files that configurations name.
    fn supply(&self, folder: &Path) {
        let [cert, key, ca] = [&self.certificate.cert, &self.certificate.key, self.authority.ca()]
            .map(|path| fs::read_to_string(path).expect("PEM"));
        fs::create_dir_all(folder.join("www/sdk")).expect("a folder");
        for (name, content) in [
            ("users", USERS),
            ("cert.pem", &cert),
            ("key.pem", &key),
            ("ca.pem", &ca),
            ("both.pem", &format!("{cert}{key}")),
            ("www/sdk/app.js", "let answer = 42;"),
            ("www/sdk/index.html", "<h1>SDK</h1>"),
        ] {
            fs::write(folder.join(name), content).expect("a file");
        }
    }

    /// A file of a case, with the real ports.
    fn read(&self, path: &Path) -> Option<String> {
        let mut ports: BTreeMap<_, _> = self
            .services
            .iter()
            .map(|(port, service)| (*port, service.address()))
            .collect();
        ports.extend([(8080, self.plain.address()), (8443, self.secure.address())]);
        let real = |piece: &str| {
            let number = piece.trim_end_matches(|c: char| !c.is_ascii_digit());
            let address = ports.get(&number.parse().ok()?)?;
            Some(piece.replace(number, &address.port().to_string()))
        };
        let text = fs::read_to_string(path).ok()?;
        let pieces = text.split_inclusive(|c: char| !c.is_ascii_digit());
        Some(
            pieces
                .map(|piece| real(piece).unwrap_or_else(|| piece.to_owned()))
                .collect(),
        )
    }

    async fn start_other_proxy(&self, case: &Path) -> Daemon {
        let (program, arguments, config) = match self.read(&case.join("nginx.conf")) {
            Some(http) => ("nginx", ["-p", ".", "-c"], format!("{NGINX}\n{http}}}")),
            None => (
                "haproxy",
                ["-db", "-dR", "-f"],
                HAPROXY.to_owned() + &self.read(&case.join("haproxy.cfg")).expect("a case"),
            ),
        };
        fs::write(self.folder.path().join("other.conf"), &config).expect("a file");
        let mut ports = vec![&self.plain, &self.secure];
        ports.retain(|port| config.contains(&port.address().to_string()));
        Daemon::start(
            Command::new(program)
                .args(arguments)
                .arg("other.conf")
                .current_dir(&self.folder),
            &ports,
        )
        .await
    }

    /// Sends the request of a line.
    async fn send(&self, line: &str) -> Observed {
        let mut parts = line.split(" | ");
        let (method, url) = parts
            .next()
            .and_then(|first| first[4..].split_once(' '))
            .expect("a request");
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (host, target) = rest.split_at(rest.find('/').expect("a path"));
        let host = if host.is_empty() { "site.test" } else { host };
        let mut head = format!("{method} {target} HTTP/1.1\r\nhost: {host}\r\n");
        let mut body = String::new();
        let mut identity = None;
        for (name, value) in parts.map(|part| part.split_once(": ").expect("a header")) {
            let length: usize = value.parse().unwrap_or(0);
            match name {
                "after" => {}
                "with" => identity = Some(&self.certificate),
                "announced" => head += &format!("content-length: {length}\r\n"),
                "body" => {
                    head += &format!("content-length: {length}\r\n");
                    body = "x".repeat(length);
                }
                "chunks" => {
                    head += "transfer-encoding: chunked\r\n";
                    body = format!("{length:x}\r\n{}\r\n0\r\n\r\n", "x".repeat(length));
                }
                _ => head += &format!("{name}: {value}\r\n"),
            }
        }
        let mut client = if scheme == "https" {
            let trust = tls::client(self.authority.ca(), identity, &[]);
            let name = host.split(':').next().expect("a name");
            tls::connect(self.secure.address(), name, &trust)
                .await
                .expect("TLS")
        } else {
            Client::connect(self.plain.address()).await
        };
        client.send(format!("{head}\r\n{body}")).await;
        observed(&client.answer_to(method).await, &format!("{scheme}://{host}"))
    }

    async fn send_all(&self, requests: &str) -> Vec<Observed> {
        let mut all = Vec::new();
        for line in requests.lines() {
            if line.contains("after: checks") {
                eventually_async(line, || async {
                    for _ in 0..8 {
                        if self.send(line).await["status"] != line[..3] {
                            return false;
                        }
                    }
                    true
                })
                .await;
            }
            all.push(self.send(line).await);
        }
        all
    }
}

fn observed(answer: &Answer, origin: &str) -> Observed {
    let mut seen = Observed::from([("status".to_owned(), answer.status.to_string())]);
    if answer.status < 300 {
        seen.insert("body".to_owned(), answer.text());
    }
    for (name, value) in &answer.fields.0 {
        let name = name.to_ascii_lowercase();
        let counts = [
            "x-",
            "access-control-",
            "location",
            "content-range",
            "content-encoding",
        ]
        .iter()
        .any(|start| name.starts_with(start));
        if counts && name != "x-seen-connection" {
            let base = if name == "location" && value.starts_with('/') {
                origin
            } else {
                ""
            };
            seen.entry(name).or_default().extend([base, value, ";"]);
        }
    }
    seen
}

/// True for a header that Bellwether adds by itself.
fn is_our_own(name: &str) -> bool {
    let name = name.trim_start_matches("x-seen-");
    matches!(
        name.strip_prefix("x-forwarded-"),
        Some("for" | "proto" | "host" | "port" | "prefix")
    ) || name == "x-request-id"
        || name.starts_with("x-bellwether-")
}

fn cases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/migrations")
}

/// The requests of a case that the two proxies treat differently, after `edit` has changed the translation.
async fn differences(name: &str, edit: fn(String) -> String) -> Vec<String> {
    let case = cases().join(name);
    let scene = Scene::new();
    let requests = scene.read(&case.join("requests.txt")).expect("requests");
    let other = scene.start_other_proxy(&case).await;
    let expected = scene.send_all(&requests).await;
    drop(other);

    let path = scene.folder.path().join("bellwether.yaml");
    fs::write(&path, scene.read(&case.join("bellwether.yaml")).expect("a case")).expect("a file");
    follow_advice(
        scene.folder.path(),
        name.starts_with("fixes").then_some(Followed::Fix),
    );
    let start = Start::new(&edit(fs::read_to_string(path).expect("a file")));
    scene.supply(start.folder());
    let proxy = start.start().await;
    proxy.ready().await;
    // Readiness includes the first checks.
    let found = scene.send_all(&requests.replace(" | after: checks", "")).await;

    let mut differences = Vec::new();
    for ((line, theirs), mut ours) in requests.lines().zip(expected).zip(found) {
        assert_eq!(theirs["status"], line[..3], "the other proxy: {line}");
        ours.retain(|name, _| theirs.contains_key(name) || !is_our_own(name));
        if ours != theirs {
            differences.push(format!("{line}\n  theirs: {theirs:?}\n  ours:   {ours:?}"));
        }
    }
    differences
}

macro_rules! same_behaviour {
    ($($test:ident: $case:literal,)+) => {$(
        #[tokio::test]
        async fn $test() {
            let found = differences($case, |config| config).await;
            assert!(found.is_empty(), "{}", found.join("\n"));
        }
    )+};
}

same_behaviour! {
    fixes_keep_paths_and_responses: "fixes/paths",
    fixes_keep_restrictions: "fixes/access",
    fixes_keep_headers_and_bodies: "fixes/messages",
    fixes_keep_the_rules_and_checks_of_haproxy: "fixes/haproxy",
    netbox_is_served_as_by_nginx: "sites/netbox",
    sentry_is_served_as_by_nginx: "sites/sentry",
    lemmy_is_served_as_by_nginx: "sites/lemmy",
    home_assistant_is_served_as_by_nginx: "sites/home-assistant",
    keycloak_is_served_as_by_haproxy: "sites/keycloak",
    patroni_is_served_as_by_haproxy: "sites/patroni",
    kubespray_is_served_as_by_haproxy: "sites/kubespray",
}

#[tokio::test]
async fn the_comparison_notices_via_and_a_streamed_body() {
    let found = differences("sites/sentry", |config| {
        config
            .replace(", remove: via", "")
            .replace("buffer: true", "buffer: off")
    })
    .await
    .concat();
    assert!(
        found.contains("x-seen-via") && found.contains("x-seen-transfer-encoding"),
        "{found}"
    );
}

#[test]
fn every_key_that_gets_a_fix_is_compared() {
    let folders = fs::read_dir(cases().join("fixes")).expect("cases");
    let written: String = folders
        .map(|case| fs::read_to_string(case.expect("a case").path().join("bellwether.yaml")).expect("a file"))
        .collect();
    for key in COMPARED.split(' ') {
        assert!(written.contains(&format!(" {key}:")), "{key}");
    }
}
