//! What a user reads, byte for byte: one folder per case. `run`, `reload` and the API print the same without the fixes.
//!
//! A case is a folder under `cases/` with `bellwether.yaml` (and whatever it names), `expected.txt` and
//! `expected.json`. `options` may say `hints`, or
//! `env NAME=VALUE`. `BLESS=1 cargo test --test golden` writes the expected files; the difference is read in review.

#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a helper of a test fails the test"
)]

mod advice;
mod follow;
mod pasted;
mod secrets;
mod tables;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use bellwether_cli::check;
use bellwether_config::advice::advise;
use bellwether_config::check::surprises;
use bellwether_config::render::{self, Look};
use bellwether_config::{ConfigReader, Diagnostics, Document, codes, jobs, reference, schema, show};

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// Compares with a file, or writes it when `BLESS` is set. Gives what differs.
fn compare(path: &Path, actual: &str) -> Option<String> {
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path, actual).expect("the expected file can be written");
        return None;
    }
    let expected = std::fs::read_to_string(path).unwrap_or_default();
    (expected != actual).then(|| {
        format!(
            "{}\n--- expected\n{expected}\n--- actual\n{actual}",
            path.display()
        )
    })
}

/// Result of `check` for a case, before its files are compiled.
struct Checked {
    document: Option<Document>,
    diagnostics: Diagnostics,
    look: Look,
}

fn checked(case: &Path, reader: ConfigReader) -> Checked {
    let options = std::fs::read_to_string(case.join("options")).unwrap_or_default();
    let mut variables: Vec<(&str, &str)> = Vec::new();
    let mut look = Look::default();
    for option in options.lines() {
        match option.split_once(' ') {
            None if option == "hints" => look.hints = true,
            Some(("env", pair)) => variables.push(pair.split_once('=').expect("NAME=VALUE")),
            _ => panic!("unknown option {option} in {}", case.display()),
        }
    }
    let reader = reader.with_variables(variables);
    let (document, mut diagnostics) = match reader.read_as("bellwether.yaml", &case.join("bellwether.yaml")) {
        Ok(document) => {
            let mut diagnostics = document.diagnostics.clone();
            surprises(&document, &mut diagnostics);
            (Some(document), diagnostics)
        }
        Err(diagnostics) => (None, diagnostics),
    };
    advise(&reader, &mut diagnostics, &surprises);
    Checked {
        document,
        diagnostics,
        look,
    }
}

/// One case: the answer for people and the answer for tools.
fn answer(case: &Path) -> (String, String) {
    let Checked {
        document,
        diagnostics,
        look,
    } = checked(case, ConfigReader::new());
    let name = "bellwether.yaml";
    let said = |diagnostics: &Diagnostics, last: &str| {
        let text = render::text(diagnostics, look);
        let gap = if text.is_empty() { "" } else { "\n" };
        let json = format!("{:#}\n", render::json(diagnostics));
        // The real folder differs from machine to machine.
        let place = case.display().to_string();
        (
            format!("{text}{gap}{last}").replace(&place, "/srv/conf"),
            json.replace(&place, "/srv/conf"),
        )
    };
    let last = match document {
        Some(document) => check::success(name, &document, &diagnostics, 0, look.hints),
        None => format!("{name}: {}\n", render::counts(&diagnostics)),
    };
    said(&diagnostics, &last)
}

#[test]
fn every_case_is_answered_as_expected() {
    let mut cases: Vec<PathBuf> = std::fs::read_dir(folder("tests/golden/cases"))
        .expect("cases")
        .map(|entry| entry.expect("entry").path())
        .collect();
    cases.sort();
    assert!(cases.len() > 20, "the cases are there");
    let mut differences = Vec::new();
    for case in &cases {
        let (text, json) = answer(case);
        assert!(!text.contains('\u{1b}'), "no colours without a terminal");
        differences.extend(compare(&case.join("expected.txt"), &text));
        differences.extend(compare(&case.join("expected.json"), &json));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

/// A root in which the files that the examples name exist.
fn example_root() -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("a temporary folder");
    let files = [
        "etc/bellwether/tls/shop.crt",
        "etc/bellwether/tls/shop.key",
        "etc/bellwether/tls/wildcard.crt",
        "etc/bellwether/tls/wildcard.key",
        "etc/bellwether/tls/clients.crt",
        "etc/bellwether/tls/ca.crt",
        "etc/bellwether/tls/me.crt",
        "etc/bellwether/tls/me.key",
        "etc/bellwether/tls/fleet.crt",
        "etc/bellwether/tls/fleet.key",
        "etc/bellwether/tls/admin.crt",
        "etc/bellwether/tls/admin.key",
        "etc/bellwether/pages/busy.html",
        "etc/bellwether/endpoints/search-static.yaml",
        "var/run/bellwether/tls.crt",
        "var/run/bellwether/tls.key",
        "var/run/bellwether/ca.crt",
        "run/secrets/admin",
    ];
    for file in files {
        let path = root.path().join(file);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("folders");
        std::fs::write(&path, "secret\n").expect("file");
    }
    root
}

const EXAMPLES: [&str; 16] = [
    "quickstart",
    "edge-tls",
    "sidecar",
    "grpc",
    "patroni",
    "etcd",
    "sessions",
    "fleet",
    "election-consumer",
    "election-cron",
    "election-failover",
    "election-raft",
    "transaction-order",
    "transaction-transfer",
    "transaction-once",
    "everything",
];

fn example(name: &str, reader: &ConfigReader) -> Result<Document, Diagnostics> {
    reader.read_as(
        &format!("{name}.yaml"),
        &folder("config").join(format!("{name}.yaml")),
    )
}

#[test]
fn every_example_is_valid() {
    let root = example_root();
    let reader = ConfigReader::new()
        .with_root(root.path())
        .with_variables([("NOTHING", "")]);
    for name in EXAMPLES {
        let document = example(name, &reader)
            .unwrap_or_else(|diagnostics| panic!("{}", render::text(&diagnostics, Look::default())));
        assert_eq!(
            render::text(&document.diagnostics, Look::default()),
            "",
            "{name} is clean"
        );
    }
}

#[test]
fn the_long_form_of_every_example_reads_back_to_the_same() {
    let root = example_root();
    let reader = ConfigReader::new()
        .with_root(root.path())
        .with_variables([("NOTHING", "")]);
    for name in EXAMPLES {
        let document = example(name, &reader).expect("valid");
        let text = show::yaml(&document, None, false).expect("all of it");
        // From the folder of the example, so that relative paths lead to the same files.
        let again = reader
            .read_bytes("again.yaml", text.as_bytes())
            .unwrap_or_else(|diagnostics| panic!("{}", render::text(&diagnostics, Look::default())));
        assert_eq!(
            show::yaml(&again, None, false).expect("all of it"),
            text,
            "{name}"
        );
    }
}

#[test]
fn the_long_form_says_where_every_value_comes_from() {
    let root = example_root();
    let reader = ConfigReader::new()
        .with_root(root.path())
        .with_variables([("NOTHING", "")]);
    let document = example("everything", &reader).expect("valid");
    let text = show::yaml(&document, None, true).expect("all of it");
    assert!(!text.contains("secret"), "secrets are masked");
    if let Some(difference) = compare(&folder("tests/golden/everything.origin.txt"), &text) {
        panic!("{difference}");
    }
}

#[test]
fn the_reference_is_current() {
    let path = folder("docs/configuration.md");
    if let Some(difference) = compare(&path, &reference::markdown()) {
        panic!("run `BLESS=1 cargo test --test golden`\n{difference}");
    }
    assert!(reference::markdown().contains(codes::CODES[0].0));
}

#[test]
fn the_table_of_jobs_is_current() {
    let path = folder("docs/migration-reference.md");
    let page = std::fs::read_to_string(&path).expect("the page");
    let head = "| keys of other proxies | block | here |\n|---|---|---|\n";
    let mut page = page.split_once(head).expect("the table").0.to_owned() + head;
    let key = |word: &str| match jobs::COMPARED.split(' ').any(|compared| compared == word) {
        true => format!("**`{word}`**"),
        false => format!("`{word}`"),
    };
    let keys = |words: &str| words.split(' ').map(key).collect::<Vec<_>>().join(", ");
    for job in jobs::JOBS {
        let here = match job.value {
            jobs::JobValue::NotBuilt(why) => why.to_owned(),
            _ => format!("`{}`", job.example),
        };
        writeln!(page, "| {} | {} | {here} |", keys(job.words), job.home).expect("infallible");
    }
    for (words, why) in jobs::NEEDLESS {
        writeln!(page, "| {} | | not needed: {why} |", keys(words)).expect("infallible");
    }
    page += "\n## Blocks and directives that are only explained\n\n\
        `check` suggests no change for these, because no single line does their job here.\n\n\
        | nginx or HAProxy | here |\n|---|---|\n";
    for (words, what) in jobs::EXPLAINED {
        // After these names, the underscore stands for the space before the first argument.
        let spaced = [
            "http-request_",
            "http-response_",
            "timeout_",
            "stats_",
            "mode_",
            "allow_",
            "http-after-response_",
            "ssl_verify_client_",
        ];
        let names = spaced.iter().fold(keys(words), |names, start| {
            names.replace(start, &start.replace('_', " "))
        });
        writeln!(page, "| {names} | {what} |").expect("infallible");
    }
    if let Some(difference) = compare(&path, &page) {
        panic!("run `BLESS=1 cargo test --test golden`\n{difference}");
    }
}

#[test]
fn the_schema_is_current() {
    if let Some(difference) = compare(
        &folder("tests/golden/schema.json"),
        &format!("{:#}\n", schema::json_schema()),
    ) {
        panic!("run `BLESS=1 cargo test --test golden`\n{difference}");
    }
}

#[test]
fn no_file_says_where_it_looked() {
    let said = render::one(&check::no_file(), &Default::default(), Look::default());
    let expected = "\
error[E0606]: no configuration file
   = note: these paths were tried: ./bellwether.yaml, /etc/bellwether/bellwether.yaml
   = help: name one with `-c FILE`, or begin with config/quickstart.yaml; `bellwether demo` needs none
";
    assert_eq!(said, expected);
}

#[test]
fn tools_get_their_own_forms() {
    let text = "listeners: { web: \":8080\" }\nroutes: [{ cluster: ap }]\nclusters: { app: { endpoints: [127.0.0.1:1] } }\n";
    let diagnostics = ConfigReader::new()
        .read_bytes("a,b.yaml", text.as_bytes())
        .expect_err("refused");
    let github = render::github(&diagnostics);
    let first = github.lines().next().expect("a line");
    assert_eq!(
        first,
        "::error title=E0401,file=a%2Cb.yaml,line=2,col=21,endColumn=23::route `route-1` sends to cluster `ap`, which \
         does not exist: did you mean `app`?%0Anote: clusters in this file: app"
    );
    let sarif = render::sarif(&diagnostics);
    assert_eq!(sarif["version"], "2.1.0");
    let result = &sarif["runs"][0]["results"][0];
    assert_eq!(result["ruleId"], "E0401");
    assert_eq!(
        result["locations"][0]["physicalLocation"]["region"]["startColumn"],
        21
    );
}

#[test]
fn colours_change_nothing_but_the_colour() {
    let diagnostics = ConfigReader::new()
        .read_bytes("x.yaml", b"listeners: 1\nroutes: [{ cluster: a }]\n")
        .expect_err("refused");
    let plain = render::text(&diagnostics, Look::default());
    let colored = render::text(
        &diagnostics,
        Look {
            color: true,
            ..Look::default()
        },
    );
    assert!(colored.contains("\u{1b}[1;31merror[E0203]"));
    let mut stripped = String::new();
    let mut rest = colored.as_str();
    while let Some((before, after)) = rest.split_once('\u{1b}') {
        stripped.push_str(before);
        rest = after.split_once('m').map_or("", |(_, rest)| rest);
    }
    stripped.push_str(rest);
    assert_eq!(stripped, plain);
}
