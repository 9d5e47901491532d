//! How long functions are, how comments begin and how many types share a name, measured over the sources without their
//! tests.
//!
//! `cargo test --test shape -- --nocapture` prints the figures and the longest functions.

#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a test prints what it measured"
)]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Greatest number of lines of any function.
const LONGEST: usize = 120;
/// The same for functions that every request passes.
const LONGEST_OF_REQUESTS: usize = 80;
/// The same for ninety-nine of a hundred functions.
const P99: usize = 60;
/// Folders of the functions that every request passes.
const REQUESTS: [&str; 3] = ["src/proxy", "src/server", "src/wire"];
/// Words that leave open what a comment is about.
const VAGUE: [&str; 23] = [
    "Everybody",
    "He",
    "How",
    "It",
    "Its",
    "Nobody",
    "She",
    "Somebody",
    "That",
    "Their",
    "These",
    "They",
    "This",
    "Those",
    "What",
    "When",
    "Where",
    "Whether",
    "Which",
    "Who",
    "Whom",
    "Whose",
    "Why",
];

/// Greatest share of types whose name another type has too, in percent.
const NAMESAKES: usize = 5;

struct Source {
    /// Path from the root of the project.
    path: PathBuf,
    /// Lines up to the module of tests.
    lines: Vec<String>,
}

struct Function {
    path: PathBuf,
    line: usize,
    length: usize,
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders = vec![root.join("src"), root.join("core/src")];
    let mut found = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let name = path.file_name().expect("a name").to_string_lossy();
            let is_test = ["tests.rs", "testing.rs", "laws.rs"].contains(&&*name);
            if is_test || !name.ends_with(".rs") {
                continue;
            }
            let text = fs::read_to_string(&path).expect("text");
            // A declaration such as `mod tests;` may stand at the top of a file, so only a module with a body ends the code.
            let is_code = |line: &&str| !(line.ends_with("mod tests {") || line.starts_with("mod loom"));
            found.push(Source {
                path: path.strip_prefix(root).expect("below the root").to_path_buf(),
                lines: text.lines().take_while(is_code).map(str::to_owned).collect(),
            });
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

/// True for the first line of a function, as rustfmt writes it.
fn begins_function(line: &str) -> bool {
    let mut words = line.split_whitespace();
    words.any(|word| word == "fn")
        && line
            .split_whitespace()
            .take_while(|word| *word != "fn")
            .all(|word| {
                word.starts_with("pub")
                    || ["const", "async", "unsafe", "extern", "\"C\"", "super)", "crate)"].contains(&word)
            })
}

/// Functions with a body, whose end is the brace at the indentation of their beginning.
fn functions(sources: &[Source]) -> Vec<Function> {
    let mut found = Vec::new();
    for source in sources {
        for (at, line) in source.lines.iter().enumerate() {
            if !begins_function(line) {
                continue;
            }
            let indentation = &line[..line.len() - line.trim_start().len()];
            let end = format!("{indentation}}}");
            let body = source.lines[at..].iter();
            let length = match line.ends_with('}') {
                true => 1,
                false => {
                    body.take_while(|line| **line != end && !is_declaration(line, indentation))
                        .count()
                        + 1
                }
            };
            found.push(Function {
                path: source.path.clone(),
                line: at + 1,
                length,
            });
        }
    }
    found.sort_by_key(|function| std::cmp::Reverse(function.length));
    found
}

/// True for the end of a function of a trait that has no body.
fn is_declaration(line: &str, indentation: &str) -> bool {
    line.ends_with(';') && line.starts_with(indentation) && !line[indentation.len()..].starts_with("    ")
}

#[test]
fn functions_fit_on_a_screen() {
    let functions = functions(&sources());
    let of_requests = |function: &&Function| REQUESTS.iter().any(|folder| function.path.starts_with(folder));
    let p99 = functions[functions.len() / 100].length;
    println!(
        "{} functions; one in a hundred is longer than {p99} lines",
        functions.len()
    );
    let mut too_long = Vec::new();
    for (limit, found) in [
        (LONGEST, functions.iter().collect::<Vec<_>>()),
        (
            LONGEST_OF_REQUESTS,
            functions.iter().filter(of_requests).collect(),
        ),
    ] {
        println!("longest, of at most {limit} lines:");
        for function in &found[..10] {
            println!(
                "  {:4} {}:{}",
                function.length,
                function.path.display(),
                function.line
            );
        }
        let longer = found.iter().take_while(|function| function.length > limit);
        too_long.extend(longer.map(|function| format!("{}:{}", function.path.display(), function.line)));
    }
    assert!(functions.len() > 3000, "functions are not recognised any more");
    assert!(
        p99 <= P99,
        "one function in a hundred is longer than {p99} lines; at most {P99} are allowed"
    );
    assert!(too_long.is_empty(), "too long: {too_long:?}");
}

#[test]
fn comments_name_their_subject() {
    let mut vague = Vec::new();
    let mut comments = 0;
    for source in sources() {
        let mut is_inside = false;
        for (at, line) in source.lines.iter().enumerate() {
            let line = line.trim_start();
            let comment = line.strip_prefix("/// ").or(line.strip_prefix("//! "));
            if let Some(comment) = comment.filter(|_| !is_inside) {
                comments += 1;
                let first = comment.split(|letter: char| !letter.is_alphabetic()).next();
                if first.is_some_and(|first| VAGUE.contains(&first)) {
                    vague.push(format!("{}:{}: {comment}", source.path.display(), at + 1));
                }
            }
            is_inside = line.starts_with("///") || line.starts_with("//!");
        }
    }
    println!(
        "{} of {comments} comments begin with a pronoun or a question word",
        vague.len()
    );
    assert!(comments > 5000, "comments are not recognised any more");
    assert!(
        vague.is_empty(),
        "name what these are about:\n{}",
        vague.join("\n")
    );
}

/// Name of the type that a line defines. Associated types are none.
fn defined_type(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace();
    let kind = words.find(|word| !word.starts_with("pub") && *word != "super)")?;
    let is_type =
        ["struct", "enum", "trait", "union"].contains(&kind) || (kind == "type" && !line.starts_with(' '));
    let name = words.next().filter(|_| is_type)?;
    let end = name.find(|letter: char| !letter.is_alphanumeric());
    Some(&name[..end.unwrap_or(name.len())])
}

#[test]
fn types_have_names_of_their_own() {
    let sources = sources();
    let mut places: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for source in &sources {
        for (at, line) in source.lines.iter().enumerate() {
            if let Some(name) = defined_type(line) {
                let place = format!("{}:{}", source.path.display(), at + 1);
                places.entry(name).or_default().push(place);
            }
        }
    }
    let types: usize = places.values().map(Vec::len).sum();
    places.retain(|_, places| places.len() > 1);
    let shared: usize = places.values().map(Vec::len).sum();
    println!("{shared} of {types} types share their name with another one: {places:#?}");
    assert!(types > 1000, "types are not recognised any more");
    assert!(
        shared * 100 <= types * NAMESAKES,
        "too many names are used twice: {places:#?}"
    );
}
