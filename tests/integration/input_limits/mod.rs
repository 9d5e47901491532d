//! The limits of docs/limits.md: inputs past them are refused with their cause, and large ones below them are accepted.
//!
//! The proxy runs with limits on memory and CPU time. They are generous for work that grows with the input, and too small for
//! work that grows with its square.

mod clients;
mod configuration;
mod discovery;
mod regexes;
mod services;

use std::process::Command;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::support::eventually;
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;

const MEMORY_MIB: u64 = 512;
const CPU_SECONDS: u64 = 60;
const MIB: usize = 1 << 20;

const HEAD: &str = "listeners: { web: 127.0.0.1:0 }\nclusters: { app: { endpoints: [127.0.0.1:9] } }\n";

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|n| line(n) + "\n").collect()
}

fn limits(memory_mib: u64) -> String {
    format!(
        "ulimit -c 0; ulimit -d {}; ulimit -t {CPU_SECONDS}",
        memory_mib * 1024
    )
}

/// Runs a command within the limits, and returns its exit code and its output.
fn run(command: &str, config: &str, files: &[(&str, &str)]) -> (Option<i32>, String) {
    run_within(MEMORY_MIB, command, config, files)
}

fn run_within(memory_mib: u64, command: &str, config: &str, files: &[(&str, &str)]) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("bellwether.yaml"), format!("{HEAD}{config}")).unwrap();
    for (name, content) in files {
        std::fs::write(folder.path().join(name), content).unwrap();
    }
    let limits = limits(memory_mib);
    let output = Command::new("sh")
        .args([
            "-c",
            &format!("{limits}; exec \"$0\" {command} -c bellwether.yaml"),
        ])
        .arg(crate::support::binary())
        .current_dir(folder.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code(), text)
}

#[track_caller]
fn refused(config: &str, files: &[(&str, &str)], cause: &str) {
    let (code, text) = run("check", config, files);
    assert!(text.len() < 100_000, "{} bytes of output", text.len());
    assert!(
        matches!(code, Some(3 | 4)) && text.contains(cause),
        "{code:?}, no `{cause}` in\n{text}"
    );
}

#[track_caller]
fn accepted(config: &str, files: &[(&str, &str)]) {
    let (code, text) = run("check", config, files);
    assert_eq!(code, Some(0), "{text}");
}

/// Anchors of which each nests the one before it 50 levels deep.
fn deep_aliases(count: usize) -> String {
    let nested = |n: usize| format!("- &a{} {}*a{n}{}", n + 1, "[".repeat(50), "]".repeat(50));
    format!("- &a0 x\n{}", lines(count, nested))
}

/// Anchors of which each repeats the one before it ten times.
fn wide_aliases(count: usize) -> String {
    let wide = |n: usize| format!("- &a{} [{}]", n + 1, format!("*a{n},").repeat(10));
    format!("- &a0 x\n{}", lines(count, wide))
}

fn long_aliases(count: usize) -> String {
    format!("- &a {}\n{}", "x".repeat(100_000), "- *a\n".repeat(count))
}

/// A server whose response can be changed.
fn server(body: &Arc<Mutex<String>>) -> Upstream {
    let body = Arc::clone(body);
    Upstream::each(move |mut peer| {
        let body = body.lock().clone();
        async move {
            if let Some(request) = peer.request().await? {
                peer.answer(&request, 200, "", body.as_bytes()).await?;
            }
            Ok(())
        }
    })
}

pub(crate) async fn limited(start: Start) -> Proxy {
    start.with_limits(limits(MEMORY_MIB)).start().await
}

async fn logs(proxy: &Proxy, text: &str) {
    eventually(text, || proxy.stderr().contains(text)).await;
}

/// A text with blanks after it, of this length.
fn padded(text: &str, length: usize) -> String {
    text.to_owned() + &" ".repeat(length - text.len())
}
