//! The proxy under Docker, Kubernetes and systemd, and on a machine that lacks something.

use std::net::{SocketAddr, TcpListener, TcpStream};

use rustix::process::Signal;

use crate::support::client::get;
use crate::support::proxy::{Start, proxy, to, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

#[tokio::test]
async fn a_stop_fits_what_has_started_the_proxy() {
    const KUBERNETES: &str = "KUBERNETES_SERVICE_HOST";
    const SYSTEMD: &str = "INVOCATION_ID";
    let app = Upstream::named("app");
    for (variables, drain, signal, times) in [
        (&[][..], "", Signal::TERM, "min=2s max=60s"),
        (&["container"], "", Signal::TERM, "min=2s max=6s"),
        (&["container"], "max: 60s", Signal::TERM, "min=2s max=60s"),
        (&["container"], "min: 15s", Signal::TERM, "min=15s max=60s"),
        (&["container", KUBERNETES], "", Signal::TERM, "min=15s max=60s"),
        (&[SYSTEMD], "", Signal::TERM, "min=15s max=60s"),
        (&["container"], "", Signal::INT, "min=0ns max=60s"),
    ] {
        let more = format!("runtime: {{ drain: {{ {drain} }} }}\ntelemetry: {{ log: {{ format: text }} }}\n");
        let mut start = Start::new(&(to(&[app.address()]) + &more));
        for name in ["container", KUBERNETES, SYSTEMD] {
            start = start.variable(
                name,
                if variables.contains(&name) {
                    "127.0.0.1"
                } else {
                    ""
                },
            );
        }
        let proxy = start.start().await;
        proxy.signal(signal);
        eventually("the drain begins", || proxy.stderr().contains("draining")).await;
        assert!(
            proxy.stderr().contains(times),
            "{variables:?} {drain}: {}",
            proxy.stderr()
        );
    }
}

#[tokio::test]
async fn the_environment_names_the_state_file_unless_the_configuration_does() {
    let app = Upstream::named("app");
    for (key, expected) in [("", [true, false]), ("state_file: written", [false, true])] {
        let config = to(&[app.address()]) + &format!("runtime: {{ drain: {{ min: 0s }}, {key} }}\n");
        let mut proxy = Start::new(&config)
            .variable("BELLWETHER_STATE_FILE", "given")
            .start()
            .await;
        proxy.reload(&(config + "# changed\n")).await;
        proxy.signal(Signal::TERM);
        eventually("the end", || proxy.has_ended()).await;
        assert_eq!(
            ["given", "written"].map(|name| proxy.folder().join(name).exists()),
            expected
        );
    }
}

#[tokio::test]
async fn a_start_and_a_reload_warn_that_uploads_cannot_be_buffered() {
    const WARNING: &str = "uploads above 64 KiB would be refused";
    let app = Upstream::named("app");
    let buffering = with("    buffer: true\n", "", &[app.address()]);
    let start = |config: &str| Start::new(config).variable("TMPDIR", "/no/such/folder").start();
    assert!(start(&buffering).await.stderr().contains(WARNING));

    let proxy = start(&to(&[app.address()])).await;
    assert!(!proxy.stderr().contains(WARNING));
    proxy.reload(&buffering).await;
    eventually("the warning", || proxy.stderr().contains(WARNING)).await;
}

#[tokio::test]
async fn a_file_that_cannot_be_reached_is_not_called_missing() {
    let start = Start::new(
        "listeners: { web: 127.0.0.1:0 }\nroutes: [{ direct_response: { body_file: loop/page } }]\n",
    );
    // Unlike a permission, this also stops root.
    std::os::unix::fs::symlink("loop", start.folder().join("loop")).unwrap();
    let finished = start.fail().await;
    assert_eq!(finished.status.code(), Some(4));
    assert!(
        finished.stderr.contains("the file cannot be read"),
        "{finished:?}"
    );
}

#[tokio::test]
async fn a_reload_opens_moves_and_closes_the_metrics_port() {
    let app = Upstream::named("app");
    let plain = to(&[app.address()]);
    let at = |address: SocketAddr| format!("{plain}telemetry: {{ metrics: {{ address: '{address}' }} }}\n");
    // While this is open, the kernel gives its port to nobody else.
    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = holder.local_addr().unwrap();
    let [first, second] = [71, 72].map(|host| SocketAddr::from(([127, 0, 0, host], taken.port())));
    let proxy = proxy(&plain).await;
    proxy.reload(&at(first)).await;
    assert_eq!(get(first, "/metrics").await.status, 200);

    proxy.write(&at(taken));
    eventually_async("the refusal", || async { proxy.reloads("rejected").await > 0.0 }).await;
    assert_eq!(get(first, "/metrics").await.status, 200);

    proxy.reload(&at(second)).await;
    eventually("the first address closes", || TcpStream::connect(first).is_err()).await;
    let (proxy, _) = proxy.replace().await;
    assert_eq!(get(second, "/metrics").await.status, 200);

    proxy.reload(&plain).await;
    eventually("the second address closes", || {
        TcpStream::connect(second).is_err()
    })
    .await;
}
