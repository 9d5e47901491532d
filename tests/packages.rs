//! Man pages and shell completions in `deploy/` follow the command line. `BLESS=1 cargo test --test packages` writes them.

#![allow(clippy::expect_used, reason = "a helper of a test fails the test")]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use bellwether_cli::Cli;
use clap::CommandFactory as _;
use clap_complete::Shell;

#[test]
fn the_man_pages_are_current() {
    is_current("deploy/man", |folder| {
        clap_mangen::generate_to(Cli::command(), folder).expect("a writable folder");
    });
}

#[test]
fn the_completions_are_current() {
    is_current("deploy/completions", |folder| {
        for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
            let mut command = Cli::command().disable_help_subcommand(true);
            clap_complete::generate_to(shell, &mut command, "bellwether", folder).expect("a writable folder");
        }
    });
}

fn is_current(folder: &str, generate: impl Fn(&Path)) {
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    if std::env::var_os("BLESS").is_some() {
        // Also removes the page of a command that no longer exists.
        drop(fs::remove_dir_all(&kept));
        fs::create_dir(&kept).expect("a writable folder");
        generate(&kept);
    }
    let fresh = tempfile::tempdir().expect("a folder");
    generate(fresh.path());
    assert!(
        files(&kept) == files(fresh.path()),
        "{folder} is stale: run `BLESS=1 cargo test --test packages`"
    );
}

fn files(folder: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let entries = fs::read_dir(folder)
        .expect("a folder")
        .map(|entry| entry.expect("an entry"));
    entries
        .map(|entry| (entry.file_name(), fs::read(entry.path()).expect("a file")))
        .collect()
}
