//! The program that judges recorded runs: what it says of files known to be good and bad, and how it exits.

#![allow(clippy::unwrap_used, reason = "a helper of a test fails the test")]

use std::path::Path;
use std::process::Command;

/// What it says and how it exits.
fn judge(arguments: &[&str], file: &str) -> (String, Option<i32>) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/histories")
        .join(file);
    let done = Command::new(env!("CARGO_BIN_EXE_judge"))
        .args(arguments)
        .arg(path)
        .output()
        .unwrap();
    (String::from_utf8(done.stdout).unwrap(), done.status.code())
}

/// The lines for programs.
fn anomalies(text: &str) -> Vec<&str> {
    text.lines()
        .filter(|line| line.ends_with(" anomalies") && !line.contains(','))
        .collect()
}

#[test]
fn a_good_run_is_accused_of_nothing() {
    let (said, code) = judge(&[], "good.history");
    assert_eq!(
        anomalies(&said),
        ["linear: 0 anomalies", "loss: 0 anomalies", "session: 0 anomalies"]
    );
    assert_eq!(code, Some(0), "{said}");
    let (said, code) = judge(&["bounded=0"], "good.history");
    assert_eq!((anomalies(&said), code), (vec!["bounded: 0 anomalies"], Some(0)));
}

#[test]
fn a_stale_read_is_shown_with_the_write_that_it_missed() {
    let (said, code) = judge(&["linear", "session", "loss"], "stale.history");
    assert_eq!(
        anomalies(&said),
        ["linear: 1 anomalies", "session: 1 anomalies", "loss: 0 anomalies"]
    );
    assert!(
        said.contains("read your writes: #2 does not know of #1"),
        "{said}"
    );
    assert_eq!(code, Some(1));
}

#[test]
fn lost_writes_and_broken_refusals_are_counted() {
    let (said, code) = judge(&["loss"], "lost.history");
    assert_eq!(anomalies(&said), ["loss: 2 anomalies"]);
    assert!(
        said.contains("acknowledged, and the log does not have it"),
        "{said}"
    );
    assert!(
        said.contains("said to have no effect, and applied at 7"),
        "{said}"
    );
    assert_eq!(code, Some(1));
}

#[test]
fn what_cannot_be_read_is_named_and_no_verdict_is_given() {
    let (said, code) = judge(&[], "none.history");
    assert_eq!((said.contains("none.history: "), code), (true, Some(2)), "{said}");
    let (said, code) = judge(&["lincheck"], "good.history");
    assert_eq!((said.starts_with("usage: "), code), (true, Some(2)), "{said}");
}
