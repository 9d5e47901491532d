//! A marked secret in any key that takes text appears in no output. The keys come from the tables, so new ones are covered.
//!
//! Nothing is started here; `tests/integration/secrets.rs` has the log and the problems of a running proxy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use bellwether_admin::{self as admin, AdminContext, AdminState, ConfigText, ExplainedRequest, Security};
use bellwether_config::advice::advise;
use bellwether_config::render::{self, Look};
use bellwether_config::table::{FieldType, TableRow};
use bellwether_config::units::{ConfigAddress, Scalar as _};
use bellwether_config::{ConfigReader, Diagnostics, Document, show};
use bellwether_core::Prng;
use bellwether_snapshot::cell::Cell;
use bellwether_snapshot::{Snapshot, compile};
use bellwether_telemetry::diagnostics::{LogFormat, LogLevel, subscriber};
use bellwether_telemetry::{BuildInfo, Recorder, RecorderSettings, Vitals};
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use crate::tables::{BASES, Bench, Site};

/// Forms of values, with `§` for the secret. Most keys accept one of them, and refuse others with a message.
const FORMS: [&str; 15] = [
    "§",
    "/§",
    "§.example",
    "https://127.0.0.1:7/§",
    "http://127.0.0.1:7/§",
    "§.pem",
    "§.users",
    "spiffe://prod/§",
    "ann@§.example",
    "PUT /§",
    "text/§",
    "https://§.example",
    "a \"§\" \\ é",
    "a:§",
    "§.example:80",
];

/// Credentials in URLs, which are secret even if they stand in the file.
const URLS: [&str; 4] = [
    "https://ann:§@127.0.0.1:7/",
    "https://127.0.0.1:7/keys?token=§",
    "http://127.0.0.1:7/list?a=1&key=§",
    "/ready?token=§",
];

/// Keys whose valid values are public, besides those for addresses, as docs/secrets.md says.
const NAMES: [&str; 5] = [
    "discovery.dns.name",
    "endpoint.zone",
    "route.name",
    "runtime.zone",
    "transaction.step.name",
];

/// A value of this type that contains the text; none if the type takes no single values.
fn shaped(ty: &FieldType, text: &str) -> Option<Value> {
    Some(match ty.inner() {
        FieldType::Object(table) => {
            let table = table();
            let short = table.rows.iter().find(|row| Some(row.key) == table.short)?;
            shaped(&short.ty, text)?
        }
        FieldType::List(inner) => json!([shaped(inner, text)?]),
        FieldType::Map(inner) => json!({ "app": shaped(inner, text)? }),
        FieldType::Json => json!({ "a": [text] }),
        _ => json!(text),
    })
}

/// True for the types that have no fixed format.
fn takes_text(ty: &FieldType) -> bool {
    match ty.inner() {
        FieldType::Text { noun, .. } => {
            !["duration", "size", "percentage", "status", "address"].contains(noun)
        }
        FieldType::List(inner) | FieldType::Map(inner) => takes_text(inner),
        FieldType::Any | FieldType::Json => true,
        _ => false,
    }
}

fn all_formats(found: &Diagnostics) -> String {
    let look = Look {
        hints: true,
        width: 10_000,
        ..Look::default()
    };
    let texts = [
        render::text(found, look),
        render::for_log(found),
        render::github(found),
    ];
    format!(
        "{}{}{}",
        texts.concat(),
        render::json(found),
        render::sarif(found)
    )
}

/// A request without a connection has no user, so it needs this token.
const TOKEN: &str = "operator";

fn security() -> Security {
    let settings = compile::AdminSettings {
        address: "127.0.0.1:9901".parse().expect("an address"),
        read_only: false,
        dashboard: false,
        bearer_token: Some(TOKEN.into()),
        viewer_token: None,
        heartbeat_token: None,
        tls: None,
    };
    Security::of(&settings, false)
}

/// Responses of the admin API, and the explanations of some requests.
async fn api(document: &Document, snapshot: Snapshot) -> String {
    let mut out = String::new();
    for url in ["http://shop.example/api", "http://other.example/"] {
        let question = ExplainedRequest {
            method: "GET".to_owned(),
            url: url.to_owned(),
            ..ExplainedRequest::default()
        };
        let explained = admin::explain(&snapshot, &admin::Unresolved::default(), &question, None);
        out.extend(explained.map(|explanation| snapshot.mask.text(&explanation.text()).into_owned()));
    }
    let context = Arc::new(AdminContext {
        cell: Arc::new(Cell::new(Arc::new(snapshot))),
        clock: bellwether_net::clock::Clock::start(),
        vitals: Arc::new(Vitals::new(0)),
        recorder: Arc::new(Recorder::new(RecorderSettings::default())),
        events: Arc::default(),
        log: subscriber(LogLevel::Info, LogFormat::Text, false, std::io::sink).1,
        readiness: Arc::default(),
        control: tokio::sync::mpsc::channel(1).0,
        security: Arc::new(security()).into(),
        config: Arc::new(ConfigText::of(document)).into(),
        metrics_path: "/metrics".to_owned(),
        started: SystemTime::now(),
        build: BuildInfo::default(),
        kept: AdminState::default(),
    });
    let router = admin::router(&context);
    for path in "overview listeners routes clusters/app breakers leaders config".split(' ') {
        let request = http::Request::get(format!("/api/v1/{path}")).header("host", "localhost");
        let request = request.header("authorization", format!("Bearer {TOKEN}"));
        let request = request.body(String::new()).expect("a request");
        let response = router.clone().oneshot(request).await.expect("a response");
        assert_eq!(response.status(), 200, "{path}");
        let mut body = response.into_body().into_data_stream();
        while let Some(bytes) = body.next().await {
            out.push_str(&String::from_utf8_lossy(&bytes.expect("a body")));
        }
    }
    out
}

/// Everything that is shown of a configuration with the variable `V`, and whether the configuration is valid.
async fn outputs(bench: &Bench, config: &Value, variable: &str) -> (String, bool) {
    let path = bench.0.path().join("bellwether.yaml");
    std::fs::write(&path, config.to_string()).expect("a file");
    let reader = ConfigReader::new().with_variables([("V", variable)]);
    let document = match reader.read(&path) {
        Ok(document) => document,
        Err(mut found) => {
            advise(&reader, &mut found, &|_, _| {});
            return (all_formats(&found), false);
        }
    };
    let mut found = document.diagnostics.clone();
    let compiled = bellwether_cli::check::examine(&document, &mut found);
    let mut out = all_formats(&found) + &show::yaml(&document, None, true).expect("all of it");
    let Some(compiled) = compiled else {
        return (out, false);
    };
    out += &compile::sample_requests(&document, &compiled.snapshot);
    (out + &api(&document, compiled.snapshot).await, true)
}

/// The configuration of a site with the key set. `plain` is a value like `text`, which tells what else has to go.
fn with(bench: &Bench, site: &Site, row: &TableRow, plain: &str, text: &str) -> Option<Value> {
    let valid = bench.with(&site.config, &site.pointer, row.key, &shaped(&row.ty, plain)?);
    let mut config = valid.unwrap_or_else(|_| site.config.clone());
    config.pointer_mut(&site.pointer)?[row.key] = shaped(&row.ty, text)?;
    Some(config)
}

/// Keys by what was seen.
#[derive(Default)]
struct Findings {
    leaks: Vec<String>,
    public: BTreeSet<String>,
    /// Keys that show the secret when it is not marked as one.
    controls: BTreeSet<String>,
}

impl Findings {
    fn record(&mut self, key: &str, secret: &str, (out, is_valid): &(String, bool)) {
        let Some(line) = out
            .lines()
            .find(|line| line.to_lowercase().contains(&secret.to_lowercase()))
        else {
            return;
        };
        if NAMES.contains(&key) {
            self.public.extend(is_valid.then(|| key.to_owned()));
        } else {
            self.leaks.push(format!("{key}: {line}"));
        }
    }

    async fn try_key(&mut self, bench: &Bench, site: &Site, row: &TableRow, secret: &str, rng: &mut Prng) {
        let key = format!("{}.{}", site.table.name, row.key);
        let mut pick = |count: usize| usize::try_from(rng.next_u64() % count as u64).expect("an index");
        // Keys with a fixed format share a few parsers, so a sample of them is enough.
        if !takes_text(&row.ty) && pick(5) > 0 {
            return;
        }
        let is_valid = |form: &&&str| {
            let value = shaped(&row.ty, &form.replace('§', secret));
            value.is_some_and(|value| bench.with(&site.config, &site.pointer, row.key, &value).is_ok())
        };
        let valid = takes_text(&row.ty).then(|| FORMS.iter().find(is_valid)).flatten();
        for form in valid.into_iter().chain([&FORMS[pick(FORMS.len())]]) {
            let plain = form.replace('§', secret);
            if ConfigAddress::parse(&plain).is_ok() && !NAMES.contains(&&*key) {
                continue;
            }
            let (text, variable) = match pick(2) {
                0 => ("${V}".to_owned(), &*plain),
                _ => (form.replace('§', "${V}"), secret),
            };
            let Some(config) = with(bench, site, row, &plain, &text) else {
                return;
            };
            self.record(&key, secret, &outputs(bench, &config, variable).await);
            if Some(form) == valid {
                let config = with(bench, site, row, &plain, &plain).expect("as above");
                let (out, _) = outputs(bench, &config, "").await;
                self.controls.extend(out.contains(secret).then(|| key.clone()));
            }
        }
        if takes_text(&row.ty) && !site.pointer.starts_with("/tests") && !row.ty.wanted().contains("regex") {
            let is_url = row.ty.wanted().contains("URL");
            let one = pick(URLS.len());
            for url in &URLS[if is_url { 0..URLS.len() } else { one..one + 1 }] {
                let url = url.replace('§', secret);
                let config = with(bench, site, row, &url, &url).expect("as above");
                self.record(&key, secret, &outputs(bench, &config, "").await);
            }
        }
    }
}

#[tokio::test]
async fn a_marked_secret_in_any_key_appears_in_no_output() {
    let seed = std::env::var("BELLWETHER_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let mut rng = Prng::new(seed);
    let secret = format!("Sx{:08x}", rng.next_u64() >> 32);
    let bench = Bench::new();
    for (file, ending) in [("both.pem", "pem"), ("users.htpasswd", "users")] {
        let folder = bench.0.path();
        std::fs::copy(folder.join(file), folder.join(format!("{secret}.{ending}"))).expect("a copy");
    }
    let mut findings = Findings::default();
    let mut seen = BTreeSet::new();
    // The last base first, because more keys are valid there.
    for site in BASES.iter().rev().flat_map(|base| bench.sites(base).0) {
        if seen.insert(site.table.name) {
            for row in site.table.rows.iter().filter(|row| !row.flat) {
                findings.try_key(&bench, &site, row, &secret, &mut rng).await;
            }
        }
    }
    assert!(
        findings.leaks.is_empty(),
        "seed {seed}:\n{}",
        findings.leaks.join("\n")
    );
    assert_eq!(findings.public, NAMES.map(str::to_owned).into());
    assert!(findings.controls.len() > 70, "{:?}", findings.controls);
}

#[test]
fn the_long_form_names_its_variables_and_reads_the_same_again() {
    let text = "listeners: { web: ':${PORT}' }\nroutes:\n  - direct_response:\n      body: '$${A} $$$${B} ${NONE:-c}'\n      \
                headers: { a: 'Bearer ${KEY} $$' }\n";
    let reader = ConfigReader::new().with_variables([("PORT", "8080"), ("KEY", "k")]);
    let document = reader.read_bytes("x.yaml", text.as_bytes()).expect("valid");
    let shown = |only| show::yaml(&document, only, false).expect("a part");
    assert_eq!(shown(Some("listeners.web.address")), "\":8080\"\n");
    assert_eq!(
        shown(Some("routes.1.direct_response.headers.a")),
        "\"Bearer ${KEY} $$\"\n"
    );
    let again = reader
        .read_bytes("y.yaml", shown(None).as_bytes())
        .expect("valid");
    let response = again.config.routes[0]
        .direct_response
        .as_ref()
        .expect("a response");
    assert_eq!(response.body.as_ref().expect("a body").value, "${A} $${B} c");
}

#[test]
fn credentials_in_the_file_are_stars_in_its_excerpts() {
    for line in [
        "admin: { auth: { bearer_token: s3crét }, dashbord: true }",
        "admin: { auth: { bearer_tokn: s3crét } }",
        "admin: { auth: { bearer_token: \"s3crét } }",
        "admin:\n  auth:\n    bearer_token: @s3crét",
        "telemetry: { tracing: { otlp: 'http://127.0.0.1:7', headers: { a: '${NONE:-s3crét}' }, sample: 5 } }",
    ] {
        let text = format!("listeners: {{ web: ':1' }}\nroutes: [{{ direct_response: {{}} }}]\n{line}\n");
        let reader = ConfigReader::new().with_variables([("A", "")]);
        let mut found = reader
            .read_bytes("x.yaml", text.as_bytes())
            .expect_err("a mistake");
        advise(&reader, &mut found, &|_, _| {});
        let out = all_formats(&found);
        assert!(!out.contains("s3cr") && out.contains("****·*"), "{out}");
    }
}

/// All that `check` shows of a configuration that is refused.
fn refusal(path: &std::path::Path) -> String {
    let reader = ConfigReader::new();
    let mut found = reader.read(path).expect_err("a mistake");
    advise(&reader, &mut found, &|_, _| {});
    all_formats(&found)
}

#[test]
fn a_file_that_is_no_configuration_is_not_quoted() {
    let folder = tempfile::tempdir().expect("a folder");
    let [other, main] = ["other", "main.yaml"].map(|name| folder.path().join(name));
    let config = "listeners: { web: ':1' }\nroutes: [{ direct_response: {} }]\ninclude: other\n";
    std::fs::write(&main, config).expect("a file");
    for text in [
        &b"sesame"[..],
        b"DB=sesame\r\nexport A=sesame;\r\n",
        b"API_KEY=sesame;\n",
        b"admin:$2y$05$sesame\n",
        b"admin: sesame\nbob: sesame\n",
        b"machine a.example login ada password sesame\n",
        b"-----BEGIN PRIVATE KEY-----\nsesame\n-----END PRIVATE KEY-----\n",
        b"\x30\x82\xffsesame",
        br#"{"version":1,"private":"sesame"}"#,
        b"apiVersion: v1\nclusters:\n- cluster: { data: sesame }\n",
        b"ProxyPass / ajp://app/ secret=sesame\n",
    ] {
        std::fs::write(&other, text).expect("a file");
        for out in [refusal(&other), refusal(&main)] {
            assert!(out.contains("E0112") && !out.contains("sesame"), "{out}");
        }
    }
    for text in [
        "route: [{ cluster: sesame }]\n",
        "runtime: { worker_threads: sesame }\n",
    ] {
        std::fs::write(&other, text).expect("a file");
        let out = refusal(&main);
        assert!(!out.contains("E0112") && out.contains("sesame"), "{out}");
    }
}

#[test]
fn the_content_of_a_secret_file_is_not_quoted_from_a_configuration() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("main.yaml");
    for lines in [
        "DB=sesame",
        "    basic_auth: ada:sesame",
        "ada:$2y$05$sesame",
        "-----BEGIN PRIVATE KEY-----\nsesame\n-----END PRIVATE KEY-----",
        "    allow: { users: 'ada:sesame' }",
        "    allow:\n      users:\n        ada: sesame",
        "clusters: { a: { tls: { key: \"-----BEGIN PRIVATE KEY-----\\nsesame\" } } }",
    ] {
        let text = format!("listeners: {{ web: ':1' }}\nroutes:\n  - direct_response: {{}}\n{lines}\n");
        std::fs::write(&path, text).expect("a file");
        let out = refusal(&path);
        assert!(!out.contains("sesame"), "{out}");
    }
}
