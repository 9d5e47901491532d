//! Every kind of condition and guard gives one verdict, whichever protocol carries the request, and `explain` names it.

use std::fmt::Write as _;
use std::net::SocketAddr;

use http::{Method, Request};
use serde_json::{Value, json};

use crate::edge::allow::{ADA, basic};
use crate::edge::claims::key_set;
use crate::edge::jwt::{claims, token};
use crate::support::client::{Answer, request};
use crate::support::h2::{self, H2};
use crate::support::h3::{NAME, Site};
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;
use crate::support::{eventually, tls};

/// A way to send a request.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Http1,
    /// With the host in the target too.
    Http1Absolute,
    Http2,
    /// With `host` beside `:authority`.
    Http2WithHost,
    Http3,
}

const WAYS: [Way; 5] = [
    Way::Http1,
    Way::Http1Absolute,
    Way::Http2,
    Way::Http2WithHost,
    Way::Http3,
];

/// Status of a request that no route of its case takes.
const OTHER: u16 = 202;
const CLOSED: &str = "allow: 10.0.0.0/8";

/// Settings of a route for the path `/PATH`, and requests with their statuses. A request is `METHOD HOST[TARGET]`, and a line for each
/// header; `ANY` is the host of the certificate.
type Case = (String, Vec<(String, u16)>);

fn case(conditions: &str, settings: &str, requests: &[(&str, u16)]) -> Case {
    let conditions = match conditions.contains("path") {
        true => conditions.to_owned(),
        false => format!("path_prefix: /PATH, {conditions}"),
    };
    let requests = requests
        .iter()
        .map(|(text, status)| ((*text).to_owned(), *status));
    (
        format!("match: {{ {conditions} }}, {settings}"),
        requests.collect(),
    )
}

/// Conditions, each with requests that meet it and requests that do not.
const CONDITIONS: &[(&str, &[&str], &[&str])] = &[
    (
        "host: admin.example",
        &["GET admin.example", "GET ADMIN.example.:8443"],
        &["GET ANY"],
    ),
    (
        "headers: { host: Admin.example }",
        &[
            "GET admin.example",
            "GET ADMIN.example",
            "GET admin.example:443",
            "GET admin.example.",
        ],
        &["GET ANY", "GET admin.example.org"],
    ),
    (
        "headers: { host: 'admin.example:81' }",
        &["GET admin.example:81", "GET Admin.example.:81"],
        &["GET admin.example"],
    ),
    (
        "headers: { host: { prefix: admin } }",
        &["GET admin.example", "GET Admin.example"],
        &["GET ANY"],
    ),
    (
        "headers: { host: { suffix: .internal } }",
        &["GET a.internal", "GET a.internal:8443"],
        &["GET ANY"],
    ),
    (
        r"headers: { host: { regex: 'db[0-9]+\.example' } }",
        &["GET db1.example", "GET DB1.example:1"],
        &["GET db.example"],
    ),
    ("headers: { host: { present: true } }", &["GET ANY"], &[]),
    ("headers: { host: { present: false } }", &[], &["GET ANY"]),
    (
        "headers: { cookie: { contains: 'a=1; b=2' } }",
        &["GET ANY\ncookie: a=1; b=2", "GET ANY\ncookie: a=1\ncookie: b=2"],
        &["GET ANY\ncookie: a=1", "GET ANY"],
    ),
    (
        "headers: { x-role: admin }",
        &["GET ANY\nX-Role: admin", "GET ANY\nx-role: user\nx-role: admin"],
        &["GET ANY\nx-role: user"],
    ),
    (
        "headers: { x-role: { present: false } }",
        &["GET ANY"],
        &["GET ANY\nx-role: a"],
    ),
    (
        "headers: { te: trailers }",
        &["GET ANY\nte: trailers"],
        &["GET ANY"],
    ),
    ("headers: { content-length: '4' }", &["POST ANY"], &["GET ANY"]),
    (
        "headers: { upgrade: websocket }, method: GET",
        &["WEBSOCKET ANY"],
        &["GET ANY"],
    ),
    (
        "headers: { connection: { contains: Upgrade } }",
        &["WEBSOCKET ANY"],
        &["GET ANY"],
    ),
    (
        "path: /PATH/a",
        &["GET ANY/a", "GET ANY/b/../%61"],
        &["GET ANY/ab"],
    ),
    (
        "path_prefix: /PATH/a",
        &["GET ANY/a/b", "GET ANY//a"],
        &["GET ANY/ab"],
    ),
    (
        "path_regex: '/PATH/privé/.*'",
        &["GET ANY/priv%C3%A9/a", "GET ANY/priv%c3%a9/"],
        &["GET ANY/prive/a"],
    ),
    ("method: POST", &["POST ANY"], &["GET ANY"]),
    (
        "query: { a: b c }",
        &["GET ANY?a=b+c", "GET ANY?x&a=b%20c"],
        &["GET ANY?a=b"],
    ),
    ("scheme: https", &["GET ANY"], &[]),
    ("scheme: http", &[], &["GET ANY"]),
    (
        "client_ip: 192.0.2.0/24",
        &["GET ANY\nx-forwarded-for: 192.0.2.1"],
        &["GET ANY"],
    ),
    ("port: 1", &[], &["GET ANY"]),
    ("peer: 'spiffe://prod/ns/a/sa/b'", &[], &["GET ANY"]),
];

fn cases() -> Vec<Case> {
    let mut all = Vec::new();
    for (conditions, meeting, others) in CONDITIONS {
        for (settings, status) in [
            ("direct_response: { status: 201 }".to_owned(), 201),
            (format!("{CLOSED}, cluster: app"), 403),
        ] {
            let meeting = meeting.iter().map(|text| (*text, status));
            let requests: Vec<_> = meeting.chain(others.iter().map(|text| (*text, OTHER))).collect();
            all.push(case(conditions, &settings, &requests));
        }
    }
    let with = |header: String| format!("GET ANY\n{}", header.trim_end());
    let preflight = |origin| format!("OPTIONS ANY\norigin: {origin}\naccess-control-request-method: GET");
    all.extend([
        case(
            "headers: { cookie: admin=1 }",
            "direct_response: { status: 403 }",
            &[
                ("GET ANY\ncookie: a=1; admin=1", 403),
                ("GET ANY\ncookie: a=1\ncookie: admin=1", 403),
                ("GET ANY\ncookie: admin=10", OTHER),
            ],
        ),
        case(
            "headers: { x-role: admin }",
            "direct_response: { status: 403 }",
            &[("GET ANY\nx_role: a, admin", 403)],
        ),
        case(
            "path_prefix: /PATH, grpc: { service: PATH }",
            &format!("{CLOSED}, direct_response: {{}}"),
            &[
                ("POST ANY/Get\ncontent-type: application/json", 403),
                ("POST ANY/a/b", OTHER),
            ],
        ),
        case(
            "",
            &format!("{CLOSED}, cluster: app"),
            &[
                ("GET ANY\nx-forwarded-for: 10.0.0.1", 200),
                ("WEBSOCKET ANY", 403),
            ],
        ),
        case(
            "",
            "allow: { peers: 'spiffe://prod/ns/a/sa/b' }, cluster: app",
            &[("GET ANY", 403)],
        ),
        case(
            "",
            "allow: { users: users }, cluster: app",
            &[
                (&with(basic("ada:secret")), 200),
                ("GET ANY", 401),
                ("WEBSOCKET ANY", 401),
            ],
        ),
        case(
            "",
            "allow: { jwt: { jwks_file: keys.json, issuer: issuer, audience: shop } }, cluster: app",
            &[(&with(token(1, &claims())), 200), ("GET ANY", 401)],
        ),
        case(
            "",
            "allow: { forward_auth: { cluster: login, path: / } }, cluster: app",
            &[
                ("GET Open.example\ncookie: a=1\ncookie: b=2", 200),
                ("GET ANY\ncookie: a=1\ncookie: b=2", LOGIN_REFUSES),
            ],
        ),
        case(
            "",
            "cors: 'https://a.example', cluster: app",
            &[
                (&preflight("https://a.example"), 204),
                (&preflight("https://b.example"), 403),
            ],
        ),
        case(
            "",
            "max_body_size: 3B, cluster: app",
            &[("POST ANY", 413), ("GET ANY", 200)],
        ),
    ]);
    all
}

/// Status of the login service, which `explain` does not ask.
const LOGIN_REFUSES: u16 = 418;
const BODY: &[u8] = b"body";

struct Asked {
    method: String,
    host: String,
    target: String,
    headers: Vec<(String, String)>,
    is_web_socket: bool,
}

impl Asked {
    fn parse(text: &str, path: &str) -> Self {
        let mut lines = text.lines();
        let (method, address) = lines.next().unwrap().split_once(' ').unwrap();
        let (host, rest) = address.split_at(address.find(['/', '?']).unwrap_or(address.len()));
        let headers = lines.map(|line| line.split_once(": ").unwrap());
        Self {
            method: method.replace("WEBSOCKET", "GET"),
            host: host.replace("ANY", NAME),
            target: format!("/{path}{rest}"),
            headers: headers
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            is_web_socket: method == "WEBSOCKET",
        }
    }

    fn url(&self) -> String {
        format!("https://{}{}", self.host, self.target)
    }

    fn body(&self) -> &'static [u8] {
        if self.method == "POST" { BODY } else { b"" }
    }

    /// Headers of HTTP/1.1, except for the host and the length.
    fn lines(&self) -> impl Iterator<Item = (&str, &str)> {
        let upgrade = [("connection", "Upgrade"), ("upgrade", "websocket")];
        let own = self.headers.iter().map(|(name, value)| (&**name, &**value));
        own.chain(upgrade.into_iter().filter(|_| self.is_web_socket))
    }

    fn head(&self) -> http::request::Builder {
        let mut head = Request::builder().method(&*self.method).uri(self.url());
        for (name, value) in &self.headers {
            head = head.header(name, value);
        }
        match self.body() {
            [] => head,
            body => head.header("content-length", body.len()),
        }
    }

    /// None if the proxy does not offer this kind of request on this way.
    async fn send(&self, way: Way, site: &Site, address: SocketAddr) -> Option<Answer> {
        let speaking = |protocol| tls::client(site.ca.ca(), None, &[protocol]);
        match way {
            Way::Http1 | Way::Http1Absolute => {
                let mut fields = format!("host: {}\r\n", self.host);
                for (name, value) in self.lines() {
                    write!(fields, "{name}: {value}\r\n").unwrap();
                }
                let target = if way == Way::Http1 {
                    self.target.clone()
                } else {
                    self.url()
                };
                let mut client = tls::connect(address, NAME, &speaking("http/1.1")).await.unwrap();
                client
                    .send(request(&self.method, &target, &fields, self.body()))
                    .await;
                Some(client.answer().await)
            }
            Way::Http2 | Way::Http2WithHost => {
                let mut client =
                    H2::over(tls::handshake(address, NAME, &speaking("h2")).await.unwrap()).await;
                let mut head = self.head();
                if way == Way::Http2WithHost {
                    head = head.header("host", &self.host);
                }
                if self.is_web_socket {
                    eventually("the proxy offers extended CONNECT", || {
                        client.takes_extended_connect()
                    })
                    .await;
                    head = head
                        .method(Method::CONNECT)
                        .extension(::h2::ext::Protocol::from("websocket"));
                }
                let (answer, mut send) = client.start(head.body(()).unwrap(), self.body().is_empty()).await;
                // A refusal may overtake the body.
                drop(send.send_data(self.body().into(), true));
                Some(h2::collect(answer).await.unwrap())
            }
            Way::Http3 if self.is_web_socket => None,
            Way::Http3 => {
                let client = site.connect(address).await;
                let mut stream = client.start(self.head()).await.unwrap();
                if !self.body().is_empty() {
                    drop(stream.send_data(self.body().into()).await);
                }
                drop(stream.finish().await);
                Some(crate::support::h3::collect(stream).await.unwrap())
            }
        }
    }

    /// The sentence of `explain`.
    async fn explained(&self, proxy: &Proxy) -> String {
        let mut headers = serde_json::Map::new();
        let length = self.body().len().to_string();
        let length = (!self.body().is_empty()).then_some(("content-length", &*length));
        for (name, value) in self.lines().chain(length) {
            let values = headers.entry(name).or_insert_with(|| json!([]));
            values.as_array_mut().unwrap().push(value.into());
        }
        let question = json!({ "method": self.method, "url": self.url(), "headers": Value::Object(headers), "listener": "web" });
        let answer = proxy.admin_post("/api/v1/explain", &question.to_string()).await;
        answer.json()["result"].as_str().unwrap().to_owned()
    }
}

fn names_status(explained: &str, status: u16) -> bool {
    match status {
        200 => explained.contains("would be sent"),
        LOGIN_REFUSES => explained.starts_with("with a valid login"),
        _ => explained.contains(&format!("with {status}")),
    }
}

/// Keys of limits and splits, each with a request that has the value `VALUE`.
const KEYS: [(&str, &str); 6] = [
    ("host", "GET VALUE.example"),
    ("header:host", "GET VALUE.example"),
    ("header:x-user", "GET ANY\nx-user: VALUE\nx-user: other"),
    ("cookie:sid", "GET ANY\ncookie: a=1\ncookie: sid=VALUE"),
    ("query:id", "GET ANY?id=VALUE"),
    ("path", "GET ANY/VALUE"),
];

fn config(cases: &[Case], site: &Site, [app, other, login]: [&Upstream; 3]) -> String {
    let mut routes = String::new();
    for (index, (settings, _)) in cases.iter().enumerate() {
        writeln!(
            routes,
            "  - {{ {} }}",
            settings.replace("PATH", &format!("c{index}"))
        )
        .unwrap();
    }
    for (index, (key, _)) in KEYS.iter().enumerate() {
        writeln!(
            routes,
            "  - {{ match: {{ path_prefix: /limit{index} }}, rate_limit: {{ rate: 1/h, key: '{key}' }}, cluster: app }}\n  \
             - {{ match: {{ path_prefix: /split{index} }}, split_key: '{key}', weighted_clusters: {{ app: 1, other: 1 }} }}"
        )
        .unwrap();
    }
    format!(
        "listeners:
  web:
    address: 127.0.0.1:0
    protocols: [http1, http2, http3]
    trusted_proxies: 127.0.0.1
    tls: {{ certificates: [{{ cert: {}, key: {} }}] }}
routes:
{routes}  - {{ match: {{ path: /template }}, direct_response: {{ body: '{{method}} {{host}} {{header:host}}' }} }}
  - {{ direct_response: {{ status: {OTHER} }} }}
clusters:
  app: {{ endpoints: ['{}'] }}
  other: {{ endpoints: ['{}'] }}
  login: {{ endpoints: ['{}'] }}
",
        site.issued.cert.display(),
        site.issued.key.display(),
        app.address(),
        other.address(),
        login.address()
    )
}

/// Admits the host `open.example` with two cookies.
fn login_service() -> Upstream {
    Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let is_in = request.fields.all("x-forwarded-host") == ["open.example"]
                && request.fields.all("cookie").join("; ") == "a=1; b=2";
            peer.answer(&request, if is_in { 200 } else { LOGIN_REFUSES }, "", b"")
                .await?;
        }
        Ok(())
    })
}

#[tokio::test]
async fn every_condition_and_guard_gives_one_verdict_over_every_protocol() {
    let (app, other, login) = (Upstream::named("app"), Upstream::named("other"), login_service());
    let (site, cases) = (Site::new(), cases());
    let start = Start::new(&config(&cases, &site, [&app, &other, &login]));
    let proxy = start
        .file("users", ADA)
        .file("keys.json", &key_set(&[(1, Some("1"))]))
        .start()
        .await;
    let answers = async |asked: &Asked| {
        let mut all = Vec::new();
        for way in WAYS {
            all.extend(
                asked
                    .send(way, &site, proxy.web())
                    .await
                    .map(|answer| (way, answer)),
            );
        }
        all
    };
    let mut wrong = Vec::new();
    for (index, (settings, requests)) in cases.iter().enumerate() {
        for (text, status) in requests {
            let asked = Asked::parse(text, &format!("c{index}"));
            for (way, answer) in answers(&asked).await {
                if answer.status != *status {
                    wrong.push(format!("{settings}: {text:?} gets {} by {way:?}", answer.status));
                }
            }
            let explained = asked.explained(&proxy).await;
            if !names_status(&explained, *status) {
                wrong.push(format!("{settings}: {text:?} {explained}"));
            }
        }
    }
    for (index, (key, text)) in KEYS.iter().enumerate() {
        // Whichever way uses a limit up, it is used up for all, and only for that value.
        for first in WAYS {
            let value = format!("{first:?}").to_lowercase();
            let limited = Asked::parse(&text.replace("VALUE", &value), &format!("limit{index}"));
            let fresh = limited.send(first, &site, proxy.web()).await.unwrap().status;
            let later: Vec<_> = answers(&limited)
                .await
                .iter()
                .map(|(_, answer)| answer.status)
                .collect();
            let explained = limited.explained(&proxy).await;
            if fresh != 200 || later != [429; WAYS.len()] || !names_status(&explained, 429) {
                wrong.push(format!(
                    "limit by {key}: {fresh} by {first:?}, then {later:?}; {explained}"
                ));
            }
            let split = Asked::parse(&text.replace("VALUE", &value), &format!("split{index}"));
            let sides: Vec<_> = answers(&split)
                .await
                .iter()
                .map(|(_, answer)| answer.text())
                .collect();
            if sides.iter().any(|side| *side != sides[0]) {
                wrong.push(format!("split by {key}: {sides:?}"));
            }
        }
    }
    for text in ["GET a.example", "WEBSOCKET a.example"] {
        for (way, answer) in answers(&Asked::parse(text, "template")).await {
            if answer.text() != "GET a.example a.example" {
                wrong.push(format!("{text} by {way:?} fills in {:?}", answer.text()));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} differences:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}
