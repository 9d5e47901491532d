//! `identity: { cert, key, ca }`, readiness, and what counts as an SVID.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::KeyUsagePurpose;

use super::{BILLING, HOST, ORDERS, WEB, call};
use crate::support::client::{Client, ask};
use crate::support::pki::{Authority, Issued, Wanted};
use crate::support::proxy::{Proxy, Start, proxy, to, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// A folder that is updated like the volume of a Secret.
struct Volume {
    folder: tempfile::TempDir,
    version: u32,
}

impl Volume {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        for name in ["tls.crt", "tls.key", "ca.crt"] {
            symlink(format!("..data/{name}"), folder.path().join(name)).unwrap();
        }
        Self { folder, version: 0 }
    }

    fn issue(&mut self, issued: &Issued, authority: &Authority) {
        self.swap([&*issued.cert, &issued.key, authority.ca()].map(text));
    }

    fn swap(&mut self, contents: [String; 3]) {
        self.version += 1;
        let folder = self.folder.path();
        let next = folder.join(format!("..{}", self.version));
        fs::create_dir(&next).unwrap();
        for (name, content) in ["tls.crt", "tls.key", "ca.crt"].into_iter().zip(contents) {
            fs::write(next.join(name), content).unwrap();
        }
        symlink(&next, folder.join("..next")).unwrap();
        fs::rename(folder.join("..next"), folder.join("..data")).unwrap();
    }

    async fn serve(&self, app: &Upstream) -> Proxy {
        proxy(&self.config(app)).await
    }

    fn config(&self, app: &Upstream) -> String {
        let at = self.folder.path().display();
        let identity = format!("identity: {{ cert: {at}/tls.crt, key: {at}/tls.key, ca: {at}/ca.crt }}\n");
        listening("{ spiffe: 'spiffe://prod/ns/shop/sa/*' }", app) + &identity
    }
}

fn text(file: &Path) -> String {
    fs::read_to_string(file).unwrap()
}

fn listening(tls: &str, app: &Upstream) -> String {
    to(&[app.address()]).replace("127.0.0.1:0", &format!("{{ address: 127.0.0.1:0, tls: {tls} }}"))
}

fn by_names(own: &Issued, authority: &Authority, allowed: &str) -> String {
    format!(
        "{{ certificates: [{{ cert: {}, key: {} }}], client_auth: {{ ca: {}, allowed_names: '{allowed}' }} }}",
        own.cert.display(),
        own.key.display(),
        authority.ca().display()
    )
}

fn valid<'a>(names: &'a [&'a str]) -> Wanted<'a> {
    Wanted {
        names,
        expired: false,
    }
}

async fn is_served(proxy: &Proxy, authority: &Authority, caller: &Issued) -> bool {
    match call(proxy, authority, Some(caller)).await {
        Ok(mut client) => client
            .try_ask("GET", "/", "", b"")
            .await
            .is_ok_and(|answer| answer.status == 200),
        Err(_) => false,
    }
}

async fn probe_becomes(proxy: &Proxy, path: &str, status: u16) {
    eventually_async(path, || async { proxy.admin_get(path).await.status == status }).await;
}

#[tokio::test]
async fn files_may_come_late_and_only_complete_ones_replace_them() {
    let (mut old, mut new) = (Authority::new("old"), Authority::new("new"));
    let app = Upstream::named("app");
    let mut volume = Volume::new();
    let proxy = volume.serve(&app).await;
    eventually_async("the reason", || async {
        proxy.admin_get("/readyz").await.text().contains("no such file")
    })
    .await;
    assert_eq!(proxy.admin_get("/startupz").await.status, 503);

    let own = old.issue("own", &[ORDERS, HOST]);
    let caller = old.issue("web", &[WEB]);
    volume.issue(&own, &old);
    probe_becomes(&proxy, "/readyz", 200).await;
    assert_eq!(proxy.admin_get("/startupz").await.status, 200);
    assert!(is_served(&proxy, &old, &caller).await);

    let next = new.issue("own", &[ORDERS, HOST]);
    let nameless = new.issue("nameless", &[HOST]);
    let [cert, key, ca] = [&*next.cert, &next.key, new.ca()].map(text);
    for (contents, logged) in [
        (
            [cert.clone(), text(&own.key), ca.clone()],
            "does not belong to the certificate",
        ),
        (
            [cert.clone(), key.clone(), ca.clone() + &ca[..200]],
            "ca.crt: cannot be parsed",
        ),
        ([cert.clone(), key.clone(), text(old.ca())], "would refuse it"),
        (
            [text(&nameless.cert), text(&nameless.key), ca.clone()],
            "has no SPIFFE ID",
        ),
    ] {
        volume.swap(contents);
        eventually(logged, || proxy.stderr().contains(logged)).await;
        assert!(is_served(&proxy, &old, &caller).await, "{logged}");
    }
    assert_eq!(proxy.admin_get("/readyz").await.status, 200);

    let mut open = call(&proxy, &old, Some(&caller)).await.unwrap();
    assert_eq!(open.get("/").await.status, 200);
    volume.swap([cert, key, ca]);
    open.is_closed().await;
    let renewed = new.issue("web", &[WEB]);
    assert!(is_served(&proxy, &new, &renewed).await);
    let received = || proxy.stderr().matches("SVID received").count();
    eventually("the renewal is logged", || received() >= 2).await;
    assert_eq!(received(), 2);
}

#[tokio::test]
async fn a_new_executable_takes_over_the_last_svid_only_for_the_same_files() {
    let (mut authority, app) = (Authority::new("prod"), Upstream::named("app"));
    let (own, caller) = (
        authority.issue("own", &[ORDERS, HOST]),
        authority.issue("web", &[WEB]),
    );
    for (ca, is_taken_over) in [("ca.crt", true), ("other.crt", false)] {
        let mut volume = Volume::new();
        volume.issue(&own, &authority);
        let config = volume.config(&app) + "runtime: { overload: off, reload: { watch: false } }\n";
        let proxy = proxy(&config).await;
        probe_becomes(&proxy, "/readyz", 200).await;
        volume.swap(["half", "written", "files"].map(str::to_owned));
        proxy.write(&config.replace("ca.crt", ca));
        let (next, _) = proxy.replace().await;
        assert_eq!(is_served(&next, &authority, &caller).await, is_taken_over, "{ca}");
    }
}

#[tokio::test]
async fn a_reload_to_other_files_keeps_connections_and_a_rollback_brings_no_old_authority_back() {
    let (mut authority, app) = (Authority::new("ca"), Upstream::named("app"));
    let (own, caller) = (
        authority.issue("own", &[ORDERS, HOST]),
        authority.issue("web", &[WEB]),
    );
    let (mut first, mut second) = (Volume::new(), Volume::new());
    first.issue(&own, &authority);
    second.issue(&own, &authority);
    let proxy = first.serve(&app).await;
    let mut open = call(&proxy, &authority, Some(&caller)).await.unwrap();
    for volume in [&second, &first, &second] {
        assert_eq!(open.get("/").await.status, 200);
        proxy.reload(&volume.config(&app)).await;
    }
    assert_eq!(open.get("/").await.status, 200);

    first.issue(&own, &Authority::new("other"));
    proxy.reload(&first.config(&app)).await;
    assert!(!is_served(&proxy, &authority, &caller).await);
    probe_becomes(&proxy, "/readyz", 503).await;
}

#[tokio::test]
async fn a_caller_with_key_and_chain_in_one_file_learns_that_it_is_not_allowed() {
    let mut authority = Authority::new("prod");
    let app = Upstream::named("app");
    let own = authority.issue("own", &[ORDERS]);
    let server = proxy(&listening(&by_names(&own, &authority, BILLING), &app)).await;
    for (id, status) in [(BILLING, 200), (WEB, 502)] {
        let issued = authority.issue("caller", &[id]);
        let cluster = format!(
            "    tls: {{ spiffe: '{ORDERS}' }}\n    connect_timeout: 20s\n    outlier_detection: off\n"
        );
        let identity = format!(
            "identity: {{ cert: both.pem, ca: {} }}\n",
            authority.ca().display()
        );
        let start = Start::new(&(with("    circuit_breaker: off\n", &cluster, &[server.web()]) + &identity));
        let caller = start
            .file("both.pem", &(text(&issued.key) + &text(&issued.cert)))
            .start()
            .await;
        let answer = ask(caller.web(), "POST", "/", "", b"x").await;
        assert_eq!(answer.status, status, "{}", answer.text());
        if id == WEB {
            // The server closes while a large body is still being written.
            for size in [1, 100_000, 100_000, 100_000, 100_000, 100_000] {
                let answer = ask(caller.web(), "POST", "/", "", &vec![0; size]).await;
                assert_eq!(answer.fields.get("x-bellwether-outcome"), Some("not-executed"));
            }
            eventually("the alert", || caller.stderr().contains("AccessDenied")).await;
        }
    }
    assert_eq!(app.requests(), 1);

    let web = authority.issue("web", &[WEB]);
    let bytes = proxy(&format!(
        "listeners: {{ web: {{ address: 127.0.0.1:0, tcp: {{ cluster: app }} }} }}\n\
         clusters: {{ app: {{ endpoints: [{}], connect_timeout: 20s, tls: {{ spiffe: '{ORDERS}' }} }} }}\n\
         identity: {{ cert: {}, key: {}, ca: {} }}\n",
        server.web(),
        web.cert.display(),
        web.key.display(),
        authority.ca().display()
    ))
    .await;
    Client::connect(bytes.web()).await.is_closed().await;
    bytes.logged(|line| line["reason"] == "tls_failed").await;
}

#[tokio::test]
async fn a_sidecar_is_not_ready_while_its_certificate_has_expired() {
    let mut authority = Authority::new("prod");
    let app = Upstream::named("app");
    let own = authority.issue_as(
        "own",
        Wanted {
            names: &[ORDERS],
            expired: true,
        },
    );
    let config = listening(&by_names(&own, &authority, WEB), &app);
    assert_eq!(
        proxy(&config).await.admin_get("/readyz").await.status,
        200,
        "an edge"
    );
    let sidecar = proxy(&(config + "profile: sidecar\n")).await;
    assert!(
        sidecar
            .admin_get("/readyz")
            .await
            .text()
            .contains("which has expired")
    );
    authority.issue("own", &[ORDERS]);
    probe_becomes(&sidecar, "/readyz", 200).await;
}

#[tokio::test]
async fn an_identity_that_is_not_renewed_ends_readiness() {
    let mut authority = Authority::new("prod");
    let app = Upstream::named("app");
    let mut volume = Volume::new();
    let end = SystemTime::now() + Duration::from_secs(3);
    volume.issue(
        &authority.issue_until("own", valid(&[ORDERS]), Some(end)),
        &authority,
    );
    let proxy = volume.serve(&app).await;
    eventually_async("the expiry", || async {
        proxy.admin_get("/readyz").await.text().contains("has expired")
    })
    .await;
    volume.issue(&authority.issue("own", &[ORDERS]), &authority);
    probe_becomes(&proxy, "/readyz", 200).await;
}

#[tokio::test]
async fn a_start_does_not_wait_long_for_discovery() {
    let config = "listeners: { web: 127.0.0.1:0 }\nroutes: [{ cluster: app }]\n\
                  clusters: { app: { discovery: { kubernetes: { service: app, namespace: shop, server: 'http://SERVER' } } } }\n";
    let server = Upstream::stalls();
    let proxy = proxy(&config.replace("SERVER", &server.address().to_string())).await;
    probe_becomes(&proxy, "/startupz", 200).await;
    assert_eq!(proxy.admin_get("/readyz").await.status, 503);
}

#[tokio::test]
async fn only_a_well_formed_leaf_is_an_svid() {
    let mut authority = Authority::new("prod");
    let app = Upstream::named("app");
    let own = authority.issue("own", &[ORDERS, HOST]);
    let mut volume = Volume::new();
    volume.issue(&own, &authority);
    let named = proxy(&listening(
        &by_names(&own, &authority, "spiffe://prod/ns/shop/sa/*"),
        &app,
    ))
    .await;
    let servers = [volume.serve(&app).await, named];
    let dots = "spiffe://prod/ns/shop/sa/..";
    let query = "spiffe://prod/ns/shop/sa/web?admin";
    for (names, usage, is_svid) in [
        (&[WEB][..], KeyUsagePurpose::KeyAgreement, true),
        (&[WEB], KeyUsagePurpose::KeyCertSign, false),
        (&[WEB], KeyUsagePurpose::CrlSign, false),
        (&[WEB, BILLING], KeyUsagePurpose::KeyAgreement, false),
        (&[dots], KeyUsagePurpose::KeyAgreement, false),
        (&[query], KeyUsagePurpose::KeyAgreement, false),
    ] {
        let caller = authority.issue_edited("caller", valid(names), |params| {
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature, usage];
        });
        for server in &servers {
            assert_eq!(
                is_served(server, &authority, &caller).await,
                is_svid,
                "{names:?} {usage:?}"
            );
        }
    }
}

#[tokio::test]
async fn the_warning_about_an_expiry_names_the_id() {
    let mut authority = Authority::new("prod");
    let end = SystemTime::now() + Duration::from_hours(1);
    let own = authority.issue_until("own", valid(&[ORDERS]), Some(end));
    let proxy = proxy(&listening(
        &by_names(&own, &authority, WEB),
        &Upstream::named("app"),
    ))
    .await;
    eventually("the name", || {
        proxy.stderr().contains(&format!("it is for {ORDERS}"))
    })
    .await;
}
