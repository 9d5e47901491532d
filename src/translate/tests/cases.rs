//! Each `cases/NAME.yaml` gives the files and the status in `cases/NAME.txt`. `BLESS=1` writes those.

use std::fmt::Write as _;

use bellwether_translate::{GatewayOutput, ROOT_FILE};

use crate::support;

pub(crate) const ALL: [&str; 9] = [
    "http",
    "invalid",
    "listeners",
    "listener-sets",
    "backend-tls",
    "streams",
    "policies",
    "ingress",
    "ingress-closed",
];

/// The files in the order in which the proxy reads them, without what belongs to the pod.
fn show(output: &GatewayOutput) -> String {
    let (root, included) = output.files[ROOT_FILE]
        .text
        .split_once("routes: []\n")
        .expect("a list of routes");
    let own = &root[root.find("listeners:").expect("listeners")..];
    let mut text: String = own
        .split_inclusive('\n')
        .filter(|line| !line.starts_with("    limits:"))
        .collect();
    let mut last_section = "";
    for name in included.lines().filter_map(|line| line.strip_prefix("  - ")) {
        let (section, entries) = output.files[name].text.split_once('\n').expect("a section");
        if std::mem::replace(&mut last_section, section) != section {
            _ = writeln!(text, "{section}");
        }
        text += entries;
    }
    // Certificates are made anew for each run, so their files are numbered as they appear.
    let mut made: Vec<&String> = output
        .files
        .keys()
        .filter(|name| name.ends_with(".pem"))
        .collect();
    made.sort_by_key(|name| text.find(*name).expect("a file is used"));
    (1..).zip(made).fold(text, |text, (number, name)| {
        text.replace(&format!("\"{name}\""), name)
            .replace(name, &format!("{number}.pem"))
    })
}

#[test]
fn files_and_status_are_as_recorded() {
    let mut differences = String::new();
    for name in ALL {
        let translation = support::settle(&mut support::objects(&support::case(name)));
        let mut text = support::describe(&translation);
        for (gateway, output) in &translation.gateways {
            _ = write!(text, "\n# {gateway}\n{}", show(output));
        }
        let path = support::folder_of_cases().join(format!("{name}.txt"));
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, &text).expect("a file can be written");
        }
        let recorded = std::fs::read_to_string(path).unwrap_or_default();
        let changes = similar::TextDiff::from_lines(&recorded, &text);
        _ = write!(
            differences,
            "{}",
            changes.unified_diff().context_radius(0).header(name, "now")
        );
        differences.extend(
            support::compile_all(&translation)
                .err()
                .map(|errors| format!("{name}: {errors}")),
        );
    }
    assert!(differences.is_empty(), "{differences}");
}
