//! Files that were named as a configuration by mistake, such as `.env`, a password file or a private key.
//!
//! Any word of such a file can be a secret, and the errors of a parser quote whatever they stumble over. So all errors in the file
//! are replaced by one that quotes nothing.

use std::collections::BTreeMap;

use crate::Config;
use crate::diagnostic::{Diagnostic, Diagnostics, FileId, Span};
use crate::suggest::nearest;

/// Keys that mark a configuration wherever they stand, however damaged the rest is.
const MAIN_KEYS: [&str; 3] = ["listeners", "routes", "clusters"];

/// Replaces the problems of each refused file that does not look like a configuration.
pub(crate) fn blame(found: Diagnostics) -> Diagnostics {
    let mut first_errors: BTreeMap<FileId, &Diagnostic> = BTreeMap::new();
    // An empty file has nothing to hide, and the text of one that is too large is not kept.
    let errors = (found.sorted().into_iter()).filter(|problem| problem.is_error() && problem.code != "E0107");
    for error in errors {
        if let Some(file) = error.span().file() {
            first_errors.entry(file).or_insert(error);
        }
    }
    first_errors.retain(|file, error| {
        let text = found.sources.get(*file).map_or("", |source| &source.text);
        // Of another proxy's directives, only the names are shown anyway.
        let is_pasted =
            (found.iter()).any(|problem| problem.is_pasted && problem.span().file() == Some(*file));
        !is_pasted && !text.is_empty() && (error.code == "E0112" || !is_configuration(text))
    });
    if first_errors.is_empty() {
        return found;
    }
    let is_elsewhere = |problem: &&Diagnostic| {
        let labels = problem.primary.iter().chain(&problem.secondary);
        let mut files = labels.filter_map(|label| label.span.file());
        files.all(|file| !first_errors.contains_key(&file))
    };
    let mut problems: Vec<Diagnostic> = found.iter().filter(is_elsewhere).cloned().collect();
    problems.extend((first_errors.iter()).map(|(file, error)| without_content(*file, error, &found)));
    let mut out = Diagnostics::new(found.sources);
    out.secrets = found.secrets;
    for problem in problems {
        out.push(problem);
    }
    out
}

/// The error for a file, given the first one that was found in it.
fn without_content(file: FileId, first: &Diagnostic, found: &Diagnostics) -> Diagnostic {
    let at = first.span();
    let word = found.sources.slice(at);
    // The keyword by which another program was recognised may be shown, but `API_KEY=…;` also looks like a directive of nginx.
    let is_keyword = word
        .chars()
        .all(|c| c.is_ascii_alphabetic() || "_<[:\"".contains(c));
    let mut problem = if first.code == "E0112" && is_keyword {
        let label = format!("`{word}` is not one of our keys; {}", first.label());
        first.clone().at(at, label)
    } else {
        Diagnostic::error("E0112", "this file does not look like a Bellwether configuration")
            .at(
                Span::new(file, at.start(), at.start()),
                "the first mistake is here; the text is not shown, because it may be secret",
            )
            .help("name another file; a configuration is YAML in UTF-8 with keys such as `listeners:`, `routes:` and `clusters:`")
    };
    problem.is_pasted = true;
    problem
}

/// True if a text has one of the main keys, or only our keys at its top level. Nothing is parsed, because that may have failed.
fn is_configuration(text: &str) -> bool {
    let keys = keys(text);
    let outermost = keys.iter().map(|(level, _)| *level).min();
    let top = || (keys.iter().filter(|(level, _)| Some(*level) == outermost)).map(|(_, key)| *key);
    // A kubeconfig has `clusters` too.
    if top().any(|key| key == "apiVersion") {
        return top().any(|key| key == "listeners" || key == "routes");
    }
    let table = Config::table();
    let is_ours =
        |key: &str| key.starts_with("x-") || nearest(key, table.rows.iter().map(|row| row.key)).is_some();
    let is_nearly_main = |key: &str| {
        let key = key.to_lowercase();
        MAIN_KEYS
            .iter()
            .any(|main| key.len() < 12 && strsim::osa_distance(&key, main) <= 1)
    };
    keys.iter().any(|(_, key)| MAIN_KEYS.contains(key))
        || top().any(is_nearly_main)
        || outermost.is_some() && top().all(is_ours)
}

/// The words that are written like keys of YAML or JSON, each with the number of braces around it and the indentation of its line.
fn keys(text: &str) -> Vec<((usize, usize), &str)> {
    let mut found = Vec::new();
    let mut depth = 0_usize;
    for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
        let indent = line.len() - line.trim_start().len();
        let mut is_first = true;
        for (at, sign) in line.match_indices([':', '{', '}']) {
            let before = line[..at].strip_suffix(['"', '\'']);
            let is_spaced = line[at + 1..]
                .chars()
                .next()
                .is_none_or(|c| c.is_whitespace() || "{[".contains(c));
            match sign {
                "{" => depth += 1,
                "}" => depth = depth.saturating_sub(1),
                // `admin:$2y$…` in a password file is no key.
                _ if (before.is_some() || is_spaced) && (is_first || depth > 0) => {
                    let before = before.unwrap_or(&line[..at]).trim_end();
                    let mut words = before.rsplit(|c: char| !(c.is_alphanumeric() || "-_".contains(c)));
                    found.extend(words.next().map(|key| ((depth, indent), key)));
                    is_first = false;
                }
                _ => {}
            }
        }
    }
    found
}
