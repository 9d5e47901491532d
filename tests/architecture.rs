//! Rules that the compiler does not check: `core` and `consistency` are pure, `checkers` stands alone, and documents point at what exists.

#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a helper of a test fails the test"
)]

use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Files below a folder of the project, by path from its root. Build output is not looked at.
fn files(folder: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![root().join(folder)];
    while let Some(folder) = folders.pop() {
        let Ok(entries) = std::fs::read_dir(&folder) else {
            continue;
        };
        for entry in entries {
            let path = entry.expect("a folder's entry").path();
            let name = path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            if path.is_dir() {
                let left_out = ["target", "corpus", "artifacts"].contains(&name.as_str());
                if !left_out && !name.starts_with(".git") {
                    folders.push(path);
                }
            } else if !name.starts_with(".git") {
                found.push(path.strip_prefix(root()).expect("below the root").to_path_buf());
            }
        }
    }
    found.sort();
    found
}

fn sources(folder: &str) -> Vec<PathBuf> {
    let mut files = files(folder);
    files.retain(|file| file.extension().is_some_and(|extension| extension == "rs"));
    files
}

/// The text without comments, and with nothing between the quotes of its literals.
fn code(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let skip = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            rest.find("*/").map_or(rest.len(), |end| end + 2)
        } else if first == '"' {
            out.push_str("\"\"");
            end_of_string(rest)
        } else if let Some(hashes) = raw_string(rest).filter(|_| !ends_in_word(&out)) {
            out.push_str("\"\"");
            let close = format!("\"{}", "#".repeat(hashes));
            let open = hashes + 2;
            rest[open..]
                .find(&close)
                .map_or(rest.len(), |end| open + end + close.len())
        } else if let Some(end) = char_literal(rest) {
            out.push_str("' '");
            end
        } else {
            out.push(first);
            first.len_utf8()
        };
        rest = &rest[skip..];
    }
    out
}

fn ends_in_word(out: &str) -> bool {
    out.chars()
        .next_back()
        .is_some_and(|last| last.is_alphanumeric() || last == '_')
}

/// How many hashes a raw string that begins here has.
fn raw_string(rest: &str) -> Option<usize> {
    let after = rest.strip_prefix('r')?;
    let hashes = after.len() - after.trim_start_matches('#').len();
    after[hashes..].starts_with('"').then_some(hashes)
}

fn end_of_string(rest: &str) -> usize {
    let mut escaped = false;
    for (at, character) in rest.char_indices().skip(1) {
        match character {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    rest.len()
}

/// The end of a character literal that begins here; a lifetime is none.
fn char_literal(rest: &str) -> Option<usize> {
    let inner = rest.strip_prefix('\'')?;
    if inner.starts_with('\\') {
        // The closing quote is looked for behind what is escaped, which may be a quote.
        return inner[2..].find('\'').map(|end| end + 4);
    }
    let first = inner.chars().next()?;
    inner[first.len_utf8()..]
        .starts_with('\'')
        .then(|| first.len_utf8() + 2)
}

#[test]
fn the_checkers_depend_on_nothing() {
    let manifest = read("tests/checkers/Cargo.toml");
    assert!(
        !manifest.contains("\n[dependencies]"),
        "bellwether-checkers has a dependency"
    );
}

/// Crates that only compute values from values: they read no clock, draw no random numbers, and do no I/O.
const PURE_CRATES: [&str; 4] = ["base64", "bellwether-core", "encoding_rs", "ipnet"];

#[test]
fn core_and_consistency_are_pure() {
    assert_pure("src/core");
    assert_pure("src/consistency");
}

fn assert_pure(folder: &str) {
    let manifest = read(format!("{folder}/Cargo.toml"));
    let section = manifest
        .lines()
        .skip_while(|line| *line != "[dependencies]")
        .skip(1);
    for line in section.take_while(|line| !line.starts_with('[')) {
        let name = line.split(['.', ' ']).next().unwrap_or_default();
        assert!(
            ["", "#"].contains(&name) || PURE_CRATES.contains(&name),
            "{folder} depends on {name}, which is not in the list of pure crates"
        );
    }
    for file in sources(folder) {
        if file.ends_with("tests.rs") || file.starts_with(format!("{folder}/tests")) {
            continue;
        }
        let code = code(&read(&file));
        let tests = [
            "#[cfg(test)]",
            "#[cfg(all(test, not(loom)))]",
            "#[cfg(loom)]\nmod ",
        ];
        let cut = tests.iter().filter_map(|test| code.find(test)).min();
        let code = &code[..cut.unwrap_or(code.len())];
        for word in [
            "std::time::Instant",
            "SystemTime",
            // Addresses are values, so `std::net` as a whole is allowed.
            "TcpListener",
            "TcpStream",
            "UdpSocket",
            "ToSocketAddrs",
            "to_socket_addrs",
            "std::os",
            "std::fs",
            "std::thread",
            "RandomState",
        ] {
            assert!(
                !code.contains(word),
                "{}: {word} has no place in a pure crate",
                file.display()
            );
        }
    }
}

/// A path of the machine on which something was written means nothing on another.
#[test]
fn no_file_names_a_place_of_somebodys_machine() {
    // Put together here so that this file is not the first to be found.
    let places: Vec<String> = [["/wo", "rk/"], ["/ro", "ot/"], ["/ho", "me/"], ["/tmp/", "wt"]]
        .iter()
        .map(|[left, right]| format!("{left}{right}"))
        .collect();
    let mut found = Vec::new();
    for file in files("") {
        let Ok(text) = std::fs::read_to_string(root().join(&file)) else {
            continue;
        };
        for place in &places {
            for (at, _) in text.match_indices(place.as_str()) {
                // The middle of a longer path is another one.
                let before = text[..at].chars().next_back();
                if !before.is_some_and(|before| before.is_alphanumeric() || "._-}".contains(before)) {
                    let line = text[..at].matches('\n').count() + 1;
                    found.push(format!("{}:{line}: {place}", file.display()));
                }
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// `file.rs::name` in the documents: the file is there and defines the name.
#[test]
fn what_the_map_points_at_is_there() {
    let mut wrong = Vec::new();
    let mut pointers = 0;
    for document in files("docs").into_iter().chain([PathBuf::from("README.md")]) {
        if document.extension().is_none_or(|extension| extension != "md") {
            continue;
        }
        let text = read(&document);
        for quoted in text.split('`').skip(1).step_by(2) {
            let Some(end) = quoted.find(".rs").map(|at| at + 3) else {
                continue;
            };
            let (file, name) = quoted.split_at(end);
            if file.contains([' ', '*', '{', '\n']) || !(name.is_empty() || name.starts_with("::")) {
                continue;
            }
            pointers += 1;
            let candidates = [PathBuf::from(file), Path::new("src").join(file)];
            let Some(path) = candidates.iter().find(|path| root().join(path).is_file()) else {
                wrong.push(format!("{}: {file} is not there", document.display()));
                continue;
            };
            let Some(name) = name.strip_prefix("::").and_then(|name| name.rsplit("::").next()) else {
                continue;
            };
            let code = code(&read(path));
            let defined = ["fn", "struct", "enum", "trait", "const", "type", "mod"]
                .iter()
                .any(|kind| {
                    code.match_indices(&format!("{kind} {name}")).any(|(at, found)| {
                        !code[at + found.len()..].starts_with(|c: char| c.is_alphanumeric() || c == '_')
                    })
                });
            if !defined {
                wrong.push(format!(
                    "{}: {} does not define {name}",
                    document.display(),
                    path.display()
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(pointers > 50, "the map points at {pointers} places only");
}

#[test]
fn comments_and_literals_are_not_code() {
    let text = "use crate::a; // crate::b\nlet s = \"crate::c\"; let c = '\"'; crate::d::e(r#\"crate::f\"#); &'a str";
    let code = code(text);
    assert!(code.contains("crate::a") && code.contains("crate::d"), "{code}");
    for gone in ["crate::b", "crate::c", "crate::f"] {
        assert!(!code.contains(gone), "{code}");
    }
}
