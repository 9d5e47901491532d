//! Whether one regex matches every path that another does.

use std::collections::HashSet;

use regex_automata::hybrid::dfa::DFA;
use regex_automata::nfa::thompson;
use regex_automata::util::{start, syntax};
use regex_automata::{Anchored, MatchKind};

/// Number of pairs of states after which the question is left open.
const MAX_STATES: usize = 2_000;

/// True if `wide` provably matches all paths of `narrow`.
pub(super) fn includes(wide: &str, narrow: &str) -> bool {
    search(wide, narrow).is_some()
}

/// Runs both automata on all paths at once. None if one path ends in a match of only `narrow`, or if the search is given up.
fn search(wide: &str, narrow: &str) -> Option<()> {
    let (wide, narrow) = (automaton(wide)?, automaton(narrow)?);
    let (mut of_wide, mut of_narrow) = (wide.create_cache(), narrow.create_cache());
    let anchored = start::Config::new().anchored(Anchored::Yes);
    let mut after_slash = [(&wide, &mut of_wide), (&narrow, &mut of_narrow)]
        .into_iter()
        .map(|(dfa, cache)| {
            let start = dfa.start_state(cache, &anchored).ok()?;
            dfa.next_state(cache, start, b'/').ok()
        });
    let first = (after_slash.next()??, after_slash.next()??);
    drop(after_slash);
    let (mut seen, mut open) = (HashSet::from([first]), vec![first]);
    while let Some((in_wide, in_narrow)) = open.pop() {
        let is_missed = narrow.next_eoi_state(&mut of_narrow, in_narrow).ok()?.is_match()
            && !wide.next_eoi_state(&mut of_wide, in_wide).ok()?.is_match();
        if is_missed || seen.len() > MAX_STATES {
            return None;
        }
        for byte in b'!'..=b'~' {
            let next = (
                wide.next_state(&mut of_wide, in_wide, byte).ok()?,
                narrow.next_state(&mut of_narrow, in_narrow, byte).ok()?,
            );
            if !next.1.is_dead() && seen.insert(next) {
                open.push(next);
            }
        }
    }
    Some(())
}

fn automaton(regex: &str) -> Option<DFA> {
    // Clearing the cache would invalidate the states that the search has kept.
    let settings = DFA::config()
        .match_kind(MatchKind::All)
        .minimum_cache_clear_count(Some(0));
    DFA::builder()
        .configure(settings)
        .syntax(syntax::Config::new().unicode(false).utf8(false))
        .thompson(thompson::Config::new().utf8(false).nfa_size_limit(Some(1 << 20)))
        .build(&format!("(?:{regex})$"))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regex_that_takes_every_path_includes_another() {
        for (wide, narrow, expected) in [
            (r".*\.php$", r"^.*/wp-config\.php$", true),
            (r"(?i)(?:/api(/|$)(.*)).*", "(?i)/api/admin.*", true),
            ("/.*", ".*", true),
            ("/a|/a/.*", "/a(/.*)?", true),
            ("/a/.+", "/a(/.*)?", false),
            ("/files(/[a-z/]*)?", "/files(/.*)?", false),
            ("/api.*", "(?i)/api/admin.*", false),
            ("/(", "/a", false),
        ] {
            assert_eq!(includes(wide, narrow), expected, "{wide} {narrow}");
        }
    }
}
