//! A user who types what `check` prints. Only the printed text is read, none of the structures behind it.

use std::path::Path;

/// Kind of a printed change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Followed {
    Fix,
    Example,
}

/// Makes the first change in the output to the files of a folder; none if no change is printed.
pub(crate) fn first_change(output: &str, folder: &Path) -> Option<Followed> {
    let (mut file, mut kind) = ("", None);
    // File, line, and the text to add; none to remove the line.
    let mut changes: Vec<(&str, usize, Option<&str>)> = Vec::new();
    for line in output.lines().map(str::trim_start) {
        if let Some(place) = line.strip_prefix("--> ").or(line.strip_prefix("::: ")) {
            file = place.split(':').next().expect("a name");
        } else if line.starts_with("= fix:") {
            kind = Some(Followed::Fix);
        } else if line.starts_with("= example:") {
            kind = Some(Followed::Example);
        } else if kind.is_some() {
            let Some(sign) = line.find(['-', '+']) else { break };
            let number = match line[..sign].trim() {
                "" => changes.last().expect("a line above").1,
                number => match number.parse() {
                    Ok(number) => number,
                    Err(_) => break,
                },
            };
            let added = line[sign..]
                .starts_with('+')
                .then(|| line.get(sign + 2..).unwrap_or(""));
            changes.push((file, number, added));
        }
    }
    for changes in changes.chunk_by(|a, b| a.0 == b.0) {
        let path = folder.join(changes[0].0);
        let old = std::fs::read_to_string(&path).expect("the file that is named");
        let mut new = Vec::new();
        for (number, line) in (1..).zip(old.lines().map(Some).chain([None])) {
            let here = || changes.iter().filter(|change| change.1 == number);
            new.extend(here().filter_map(|change| change.2));
            new.extend(line.filter(|_| here().all(|change| change.2.is_some())));
        }
        std::fs::write(path, new.join("\n") + "\n").expect("a writable file");
    }
    kind
}
