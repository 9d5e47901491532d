//! What the documents say is true: their YAML is a configuration that this version takes, their links lead somewhere,
//! and the lists that programs keep are the lists that people read.
//!
//! A block of YAML that begins with ```` ```yaml ```` is read, checked and compiled like a file. One that shows only a
//! part of a file says so: ```` ```yaml fragment ````. `BLESS=1 cargo test --test docs` writes `docs/reasons.md` and
//! the table of endings in `docs/resilience.md`.

#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a helper of a test fails the test"
)]

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use bellwether_cli::Cli;
use bellwether_config::read::ConfigReader;
use bellwether_config::render::{self, Look};
use bellwether_core::Reason;
use bellwether_core::blame::{Ending, blame};
use bellwether_snapshot::compile;
use bellwether_telemetry::names;
use clap::{CommandFactory as _, Parser as _};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Every document for people, by its path from the root.
fn documents() -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![root().to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            let name = path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            if path.is_dir() {
                if !name.starts_with('.') && !["target", "corpus", "artifacts"].contains(&name.as_str()) {
                    folders.push(path);
                }
            } else if name.ends_with(".md") {
                found.push(path.strip_prefix(root()).expect("below the root").to_path_buf());
            }
        }
    }
    found.sort();
    assert!(found.len() > 5, "the documents are there");
    found
}

fn text(document: &Path) -> String {
    std::fs::read_to_string(root().join(document)).expect("a document can be read")
}

/// Blocks between fences: what the fence says, the line it is in, the content.
fn blocks(text: &str) -> Vec<(String, usize, String)> {
    let mut blocks: Vec<(String, usize, String)> = Vec::new();
    let mut open = false;
    for (number, line) in text.lines().enumerate() {
        if let Some(info) = line.trim_start().strip_prefix("```") {
            if !open {
                blocks.push((info.trim().to_owned(), number + 1, String::new()));
            }
            open = !open;
        } else if open && let Some((_, _, content)) = blocks.last_mut() {
            content.push_str(line);
            content.push('\n');
        }
    }
    blocks
}

#[test]
fn every_yaml_block_is_a_configuration() {
    let mut seen = 0;
    let mut wrong = Vec::new();
    for document in documents() {
        for (info, line, content) in blocks(&text(&document)) {
            if info != "yaml" {
                continue;
            }
            seen += 1;
            let name = format!("{}:{line}", document.display());
            let mut refuse = |diagnostics: &_| {
                wrong.push(format!("{name}\n{}", render::text(diagnostics, Look::default())));
            };
            match ConfigReader::new().read_bytes(&name, content.as_bytes()) {
                Ok(read) => {
                    let mut diagnostics = read.diagnostics.clone();
                    if compile::dry_run(&read, &mut diagnostics).is_none() || diagnostics.has_errors() {
                        refuse(&diagnostics);
                    }
                }
                Err(diagnostics) => refuse(&diagnostics),
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(seen >= 3, "only {seen} blocks of YAML were found");
}

/// Sources, whose messages name commands too.
fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path.strip_prefix(root()).expect("below the root").to_path_buf());
        }
    }
}

#[test]
fn every_command_that_is_named_exists() {
    let known: BTreeSet<String> = Cli::command()
        .get_subcommands()
        .map(|command| command.get_name().to_owned())
        .chain(["--version".to_owned()])
        .collect();
    let mut files = documents();
    sources(&root().join("src"), &mut files);
    let mut wrong = Vec::new();
    let mut seen = 0;
    for file in files {
        for (number, line) in text(&file).lines().enumerate() {
            let at = format!("{}:{}", file.display(), number + 1);
            for span in line.split("`bellwether ").skip(1) {
                let word: String = span
                    .chars()
                    .take_while(|character| character.is_ascii_lowercase() || *character == '-')
                    .collect();
                seen += 1;
                if !word.is_empty() && !known.contains(&word) {
                    wrong.push(format!("{at}: there is no `bellwether {word}`"));
                }
            }
            // A line of a block: all of it is what people type. The banner begins like a command and is none.
            let Some(typed) = line.strip_prefix("    ") else {
                continue;
            };
            let typed = typed.strip_prefix("$ ").unwrap_or(typed);
            let typed = typed.split("  #").next().unwrap_or(typed);
            for command in typed.split("&&").map(str::trim) {
                let is_command = command
                    .strip_prefix("bellwether ")
                    .is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_lowercase()));
                if !is_command || file.extension().is_some_and(|extension| extension == "rs") {
                    continue;
                }
                seen += 1;
                if let Err(error) = Cli::try_parse_from(command.split_whitespace()) {
                    wrong.push(format!("{at}: {command}\n{error}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(seen > 10, "only {seen} commands were found");
}

/// The anchor that a heading gets.
fn anchor(heading: &str) -> String {
    let mut anchor = String::new();
    for character in heading.trim().chars() {
        match character {
            ' ' => anchor.push('-'),
            '-' | '_' => anchor.push(character),
            _ if character.is_alphanumeric() => anchor.extend(character.to_lowercase()),
            _ => {}
        }
    }
    anchor
}

fn anchors(text: &str) -> BTreeSet<String> {
    let mut fenced = false;
    let mut found = BTreeSet::new();
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        }
        if !fenced && line.starts_with('#') {
            found.insert(anchor(line.trim_start_matches('#')));
        }
    }
    found
}

/// Targets of `[text](target)`, outside of code.
fn links(text: &str) -> Vec<(usize, String)> {
    let mut fenced = false;
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        }
        if fenced {
            continue;
        }
        let prose: String = line.split('`').step_by(2).collect::<Vec<_>>().join("x");
        for part in prose.split("](").skip(1) {
            if let Some((target, _)) = part.split_once(')') {
                found.push((number + 1, target.to_owned()));
            }
        }
    }
    found
}

#[test]
fn every_relative_link_leads_somewhere() {
    let mut wrong = Vec::new();
    for document in documents() {
        // This text becomes part of docs/metrics.md, where its links are checked.
        if document == Path::new("src/telemetry/introduction.md") {
            continue;
        }
        let folder = root().join(document.parent().unwrap_or(Path::new("")));
        for (line, target) in links(&text(&document)) {
            if target.contains("://") || target.starts_with("mailto:") {
                continue;
            }
            let (path, wanted) = match target.split_once('#') {
                Some((path, wanted)) => (path, Some(wanted)),
                None => (target.as_str(), None),
            };
            let file = if path.is_empty() {
                root().join(&document)
            } else {
                folder.join(path)
            };
            let missing = match wanted {
                _ if !file.exists() => true,
                Some(wanted) => {
                    let text = std::fs::read_to_string(&file).unwrap_or_default();
                    !anchors(&text).contains(wanted)
                }
                None => false,
            };
            if missing {
                wrong.push(format!("{}:{line}: {target}", document.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "links that lead nowhere:\n{}", wrong.join("\n"));
}

/// The cells of each table row, without bold marks. Headers are left out.
fn table_rows(text: &str) -> Vec<Vec<&str>> {
    let mut rows = Vec::new();
    for line in text.lines() {
        if line.starts_with("|---") {
            rows.pop();
        } else if line.starts_with('|') {
            let cells = line.trim_matches('|').split('|');
            rows.push(cells.map(|cell| cell.trim_matches([' ', '*'])).collect());
        }
    }
    rows
}

/// The README may leave out columns, but a row keeps its label, its figures and their order.
#[test]
fn every_result_in_the_readme_is_on_the_benchmarks_page() {
    let readme = text(Path::new("README.md"));
    let page = text(Path::new("docs/benchmarks.md"));
    let results = readme
        .split("\n## ")
        .find(|section| section.starts_with("Results"))
        .expect("the README has results");
    let quoted = table_rows(results);
    let measured = table_rows(&page);
    assert!(quoted.len() > 5, "only {} rows were found", quoted.len());
    for row in quoted {
        let is_measured = measured.iter().any(|source| {
            let mut cells = source.iter();
            row.iter().all(|wanted| cells.any(|cell| cell == wanted))
        });
        assert!(is_measured, "docs/benchmarks.md has no row with {row:?}");
    }
}

/// Faults that a resilient proxy must withstand. The tests of the first are called `scenario_01_…`, and so on.
const SCENARIOS: [&str; 45] = [
    "A half-open breaker always leaves that state, whatever happens to its probes",
    "Results of requests from before a breaker opened are ignored",
    "A half-open breaker admits only a few of a thousand waiting clients",
    "If the breakers of all endpoints are open, probes are still sent, and the cluster recovers",
    "A breaker stays open for exactly its open time",
    "With few requests only failures in a row open a breaker, never a failure rate",
    "Counts over a time window are exact after any pause, and do not drift within a day",
    "A refusal by the proxy counts against no endpoint, neither here nor at a proxy in front",
    "A failed probe keeps the breaker open for longer; its earlier openings are forgotten in time",
    "A `Retry-After` in response to a probe extends the opening, up to the limit",
    "Manual orders for a breaker expire; one that is held closed still counts; an observing one refuses nothing",
    "One bad endpoint of three is found; one that is slightly worse than fifty others is left alone",
    "If half of the endpoints fail at the same time, they are not all ejected",
    "The number of ejected endpoints stays within its limit",
    "A proxy without CPU time ejects no endpoint",
    "Panic uses endpoints that refuse connections last, is visible, and ends by itself",
    "A returning endpoint gets its share of traffic gradually",
    "One failing path does not take an endpoint away from other routes",
    "Alternating results of health checks change nothing, and a cancelled check does not count",
    "The last endpoint serves in panic while its checks time out",
    "Health checks of two hundred endpoints are spread over time, and traffic replaces none",
    "Detection of silent endpoints gives the reference values of phi, and ignores pauses of the proxy itself",
    "Old, forged and expired heartbeats change nothing",
    "A write that an endpoint may have read is not sent again",
    "Endpoints that close idle connections cause no failed request, and their idle timeout is learned",
    "Retries through three proxies do not multiply",
    "A body of any size is sent to another endpoint if none has read it; a large one is not sent again after that",
    "Retries stay within their budget in every time window",
    "A retry goes to another endpoint as long as there is one",
    "Each attempt gets only the time that is left, and a request that is too late is not sent",
    "gRPC failures in trailers are detected, and retried if nothing was passed on",
    "Hedged requests stay within their budget, and the slower attempt is cancelled",
    "`Retry-After` in a refusal is in whole seconds, within the limit",
    "At three times its capacity a service still completes its work, important requests first",
    "Clients that read large bodies slowly do not exhaust the memory, and the admin API stays available",
    "The adaptive limit adjusts to a service that has become slower",
    "A sidecar that is stopped under load fails no request, and closes its outbound listeners last",
    "A hundred reloads under load fail no request, forget nothing and leak nothing",
    "An invalid configuration changes nothing, and the error names the place and a suggestion",
    "A new executable takes over what the old one has learned, and refuses no client meanwhile",
    "A failing name server, or one that suddenly drops most endpoints, does not remove them at once",
    "Metrics stay bounded, valid and monotonic while thousands of endpoints come and go",
    "Internal headers and deadlines from untrusted clients have no effect",
    "Floods, very slow clients and ambiguous requests lose their connection; others are served",
    "Shared data structures are exact under concurrent access",
];

/// Numbers of the scenarios after which a test is named.
fn tested_scenarios() -> BTreeSet<u8> {
    let mut files = Vec::new();
    for folder in ["src", "tests"] {
        sources(&root().join(folder), &mut files);
    }
    let mut found = BTreeSet::new();
    for file in files {
        for line in text(&file).lines() {
            let signature = line.trim_start().trim_start_matches("async ");
            if let Some(name) = signature.strip_prefix("fn scenario_")
                && let Some((number, _)) = name.split_once('_')
                && let Ok(number) = number.parse()
            {
                found.insert(number);
            }
        }
    }
    found
}

#[test]
fn every_scenario_has_its_tests() {
    let tested = tested_scenarios();
    for (number, what) in (1..).zip(SCENARIOS) {
        assert!(
            tested.contains(&number),
            "\"{what}\" has no test called `scenario_{number:02}_…`"
        );
    }
    assert!(
        tested.iter().all(|number| (1..=45).contains(number)),
        "there are 45 scenarios: {tested:?}"
    );
}

#[test]
fn every_ending_is_documented() {
    let mut table = String::from(
        "| what happens | caused by | the endpoint | the route | retry allowed |\n|---|---|---|---|---|\n",
    );
    for ending in Ending::ALL {
        let blame = blame(*ending);
        writeln!(
            table,
            "| {} | {} | {} | {} | {} |",
            ending.title(),
            blame.cause.name(),
            blame.endpoint.name(),
            blame.route.name(),
            blame.repeat.name()
        )
        .expect("text can be written");
    }
    table_is_current("docs/resilience.md", "endings", &table);
}

/// Compares the table between the marks called `name` with what the sources say, or writes it with `BLESS=1`.
fn table_is_current(document: &str, name: &str, table: &str) {
    let begin = format!("<!-- {name}: written by `BLESS=1 cargo test --test docs` -->\n");
    let end = format!("<!-- end of {name} -->\n");
    let path = root().join(document);
    let text = std::fs::read_to_string(&path).expect("the document can be read");
    let (before, rest) = text.split_once(&begin).expect("the table begins");
    let (_, after) = rest.split_once(&end).expect("the table ends");
    let expected = format!("{before}{begin}{table}{end}{after}");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, &expected).expect("the document can be written");
    } else {
        assert_eq!(
            text, expected,
            "the table of {name} in {document} is not what the sources say"
        );
    }
}

#[test]
fn every_metric_is_documented() {
    let document = text(Path::new("docs/metrics.md"));
    for metric in names::all() {
        assert!(
            document.contains(&format!("| {} |", metric.name)),
            "{} is not in docs/metrics.md",
            metric.name
        );
    }
}

#[test]
fn every_reason_is_documented() {
    let mut expected = String::from(
        "# Reason words\n\n\
         When Bellwether rejects or ends a request itself, it reports why with a short error code, called a *reason word*. This\n\
         page lists them, and explains when a client can safely retry. For example, a 503 with the header\n\
         `x-bellwether-rejected: breaker_open` was rejected by a circuit breaker, so no service has executed it.\n\n\
         The same word appears in the `x-bellwether-rejected` header, in the response body, in the `reason` field of the access\n\
         log, and in the `reason` label of `bellwether_request_rejections_total`. The proxy never adds that header to a response from\n\
         your service, so an error with the header came from the proxy.\n\n\
         The proxy's own responses carry an `x-request-id`, with which you can find the request in the access log. To add it to\n\
         your service's responses too, set `response_headers: { set: { x-request-id: \"{request_id}\" } }` on the route.\n\n\
         ## Whether a request can be retried\n\n\
         The status of an error from the proxy gives a first indication. 503 means that no service can have executed the\n\
         request, 502 that the exchange with a service failed, 504 that a timeout expired, and 4xx that the problem lies with\n\
         the client or its request.\n\n\
         Retrying a write could execute it twice. So for methods that are not safe (RFC 9110, section 9.2.1), such as POST and\n\
         DELETE, the header `x-bellwether-outcome` says what happened:\n\n\
         | Outcome | Meaning | Safe to retry? |\n\
         |---|---|---|\n\
         | `not-executed` | The write never reached a service. | Yes. |\n\
         | `refused` | A service refused the write without executing it. | Yes. |\n\
         | `undone` | Its [transaction](transactions.md#what-clients-see) was rolled back. | Yes. |\n\
         | `unknown` | A service may have executed the write. | Check first whether it took effect. |\n\
         | `executed-unreplicated` | The write was executed, but [too few replicas](leadership.md#what-is-promised-of-writes) confirmed it in time. | Check later whether it has survived. |\n\
         | `executed-by-stale-leader` | A former leader executed the write, so the new leader may not have it. | Check later, and treat it as lost until you find it. |\n\n\
         If the proxy has retried a write and the service responds with 409 or 412, the outcome is also `unknown`, because the\n\
         first attempt may have caused the conflict. `x-bellwether-outcome` is absent if the request was not valid HTTP, or if the response\n\
         broke off after it had begun.\n\n\
         ## All reasons\n\n\
         The table gives the HTTP status and the gRPC status code for each reason. \"Ended by\" is the `terminated_by` field of\n\
         the access log, and \"Envoy\" is the closest of Envoy's response flags.\n\n\
         | Reason | Status | gRPC | Ended by | Envoy | Message to the client |\n\
         |---|---|---|---|---|---|\n",
    );
    for reason in Reason::ALL {
        writeln!(
            expected,
            "| {} | {} | {} | {} | {} | {} |",
            reason.name(),
            reason.status(),
            reason.grpc(),
            reason.fault().name(),
            reason.envoy_flag(),
            reason.title()
        )
        .expect("text can be written");
    }
    expected.push_str(
        "\nSome of these need more explanation than their message gives:\n\n\
         - `overflow`, `queue_full` and `queue_timeout` come from [concurrency limits](resilience.md#concurrency-limits-and-queues), \
           and `overload` from [load shedding](overload.md).\n\
         - `fleet_unavailable` means that the Redis which the proxies share is unreachable, and `fleet.on_loss` is `reject`.\n\
         - `max_duration` has the status 408 instead of 504 if the proxy was still waiting for the request body.\n\
         - `client_closed` is only recorded in logs and metrics, because the client is no longer there to receive it.\n\
         - `misdirected` means that the client sent the request on a TLS connection that it had opened for another host.\n\
         - `leader_conflict` indicates [split brain](leadership.md#split-brain). `epoch_regression` means that the leader's election \
           number is [lower than one seen before](leadership.md#when-the-epoch-goes-back), for example after a restore from backup.\n\
         - `staleness_unknown` and `behind` mean that no replica is known to be fresh enough for the route's \
           [consistency level](leadership.md#choosing-a-level).\n\
         - `isolated` means that the proxy cannot reach the servers or the registry that would tell it who the leader is.\n\
         - `no_quorum` and `copies_unavailable` come from [write replication](replication.md). The first means that no majority of \
           the endpoints responded, and the second that the proxy cannot save undelivered writes to disk.\n\
         - `internal` usually means that the proxy could not read a static file or a buffered body.\n\n\
         ## Invalid responses\n\n\
         If two HTTP parsers could interpret a service's response differently, the proxy rejects it with `upstream_protocol`. This\n\
         can be surprising, because a browser may accept the same response, and the service logs a success. `bellwether status`\n\
         says what is wrong with the response. The proxy also logs this, once a minute for each endpoint:\n\n\
         ```text\n\
         bad_name: a field name is not a token, in line 3, header `X Powered By`\n\
         ```\n\n\
         The message quotes only the status line, header names, and the values of `content-length` and `transfer-encoding`, because\n\
         other values may be secret. For an HTTP/2 response, it gives only the kind of error.\n",
    );
    let path = root().join("docs/reasons.md");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, &expected).expect("docs/reasons.md can be written");
    }
    let actual = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(actual, expected, "docs/reasons.md is not what the code says");
}
