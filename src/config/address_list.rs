//! The state of a file of addresses: what each new reading of it puts in force. Pure.
//!
//! Invariant: damage never lets more clients in. A list that admits its addresses loses whatever cannot be read. A blocklist would open
//! that way, and so could `trusted_proxies`, because rules would take the load balancer for the client. These give up an address only
//! when the file is whole and its writer has finished.

use std::collections::HashSet;
use std::sync::Arc;

use bellwether_route::address_set::{AddressRange, AddressSet};
use bellwether_route::addresses::AddressesByUse;

use crate::access_files::{AccessText, Damage, Progress, describe_lines, split_last_line};
use crate::address_lines::{AddressLine, ends_in_short_length};

/// A line that may not mean what it says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flaw {
    pub(crate) line: usize,
    pub(crate) kind: FlawKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlawKind {
    Unusable(&'static str),
    /// A block such as `10.1.2.3/8` that the file had at its first reading. It counts, because the operator has been warned of it.
    KnownWide,
    /// Such a block that has appeared since, which nobody has confirmed. It can only keep clients out.
    NewWide,
    /// See [`AddressLine::Huge`]. No list uses it, because a blocklist would shut out a large part of the internet.
    Huge,
    /// The last line is the beginning of one that the file has lost.
    Cut,
}

impl FlawKind {
    /// Continues a sentence about the line.
    pub(crate) const fn why(self) -> &'static str {
        match self {
            Self::Unusable(why) => why,
            Self::KnownWide | Self::NewWide => "has bits set beyond its length",
            Self::Huge | Self::Cut => "seems to have been cut short",
        }
    }

    const fn remedy(self) -> &'static str {
        match self {
            Self::Unusable(_) => {
                "Write one address, block or range on each line, and start comments with `#`."
            }
            Self::KnownWide | Self::NewWide => {
                "Write the first address of the block, or remove the length if you mean a single address."
            }
            Self::Huge => {
                "Complete the line, or write the first address of the block if you mean one of this size."
            }
            Self::Cut => "Restore the file. If its last line is right, end it with a line break.",
        }
    }
}

/// What some lines contain.
#[derive(Clone, Default)]
struct Entries {
    listed: Arc<AddressSet>,
    /// The blocks of the lines that are [`FlawKind::NewWide`].
    wide: Arc<AddressSet>,
    flaws: Vec<Flaw>,
    lines: usize,
}

impl Entries {
    /// These entries, and those of the lines that follow them.
    fn followed_by(&self, text: &str, known_wide: &HashSet<AddressRange>) -> Self {
        let mut listed: Vec<AddressRange> = Vec::new();
        let mut wide = Vec::new();
        let mut flaws = self.flaws.clone();
        let mut line = self.lines;
        for content in text.lines() {
            line += 1;
            let mut note = |kind| flaws.push(Flaw { line, kind });
            match AddressLine::parse(content) {
                AddressLine::Nothing => {}
                AddressLine::Entry(range) => listed.push(range),
                AddressLine::Wide(range) if known_wide.contains(&range) => {
                    listed.push(range);
                    note(FlawKind::KnownWide);
                }
                AddressLine::Wide(range) => {
                    wide.push(range);
                    note(FlawKind::NewWide);
                }
                AddressLine::Huge => note(FlawKind::Huge),
                AddressLine::Unusable(why) => note(FlawKind::Unusable(why)),
            }
        }
        Self {
            listed: AddressSet::union(&self.listed, &Arc::new(listed.into_iter().collect())),
            wide: AddressSet::union(&self.wide, &Arc::new(wide.into_iter().collect())),
            flaws,
            lines: line,
        }
    }
}

/// A file of addresses after its latest reading.
#[derive(Clone)]
pub struct AddressList {
    /// Name of the file, as written.
    name: Arc<str>,
    text: AccessText,
    /// The blocks of the lines that are [`FlawKind::KnownWide`].
    known_wide: Arc<HashSet<AddressRange>>,
    /// The entries of those lines of `text` that end in a line break. After an append, they need not be parsed again.
    complete: Entries,
    /// The same with the last line, if that counts.
    entries: Entries,
    /// True if the reading had no damage, and did not end in the middle of a line.
    is_sound: bool,
    /// The latest text that was finished and had no damage.
    whole: Arc<str>,
    in_force: AddressesByUse,
    damage: Option<Damage>,
}

impl AddressList {
    /// The state of a file that is read for the first time.
    #[must_use]
    pub fn first(name: &str, reading: &AccessText) -> Self {
        let text = reading.clone().unwrap_or_default();
        let wide = |line| match AddressLine::parse(line) {
            AddressLine::Wide(range) => Some(range),
            _ => None,
        };
        let blocks = text.lines().filter(|line| line.contains('/'));
        let unread = Self {
            name: name.into(),
            text: Ok(Arc::default()),
            known_wide: Arc::new(blocks.filter_map(wide).collect()),
            complete: Entries::default(),
            entries: Entries::default(),
            is_sound: false,
            whole: text,
            in_force: AddressesByUse::default(),
            damage: None,
        };
        unread.next(reading, Progress::Still)
    }

    /// The state after another reading.
    #[must_use]
    pub fn next(&self, reading: &AccessText, progress: Progress) -> Self {
        let text = reading.clone().unwrap_or_default();
        let (lines, last) = split_last_line(&text);
        let (earlier_lines, earlier_last) = split_last_line(self.text.as_deref().unwrap_or_default());
        let complete = match lines.strip_prefix(earlier_lines) {
            Some(appended) => self.complete.followed_by(appended, &self.known_wide),
            None => Entries::default().followed_by(lines, &self.known_wide),
        };
        let is_last_written = progress.has_written(last, earlier_last);
        let mut entries = complete.clone();
        if is_last_written && self.is_cut(lines, last) {
            entries.flaws.push(Flaw {
                line: entries.lines + 1,
                kind: FlawKind::Cut,
            });
        } else if is_last_written {
            entries = complete.followed_by(last, &self.known_wide);
        }

        let had_entries = !self.in_force.blocked.is_empty();
        let found = Damage::of_absence(&self.name, reading, had_entries).or_else(|| self.damage_of(&entries));
        let is_sound = is_last_written && found.is_none();
        let is_finished = match progress {
            Progress::Still => true,
            // The previous reading is the finished one, and all its addresses stay in force for one more round.
            Progress::Closed => self.is_sound,
            Progress::Moving | Progress::Open => false,
        };
        let is_whole = is_sound && is_finished;
        Self {
            name: Arc::clone(&self.name),
            in_force: self.addresses_after(&entries, progress, is_whole),
            whole: Arc::clone(if is_whole { &text } else { &self.whole }),
            damage: match is_whole {
                true => None,
                false => found.or_else(|| self.damage.clone()),
            },
            text: reading.clone(),
            known_wide: Arc::clone(&self.known_wide),
            complete,
            entries,
            is_sound,
        }
    }

    fn addresses_after(&self, entries: &Entries, progress: Progress, is_whole: bool) -> AddressesByUse {
        let listed = &entries.listed;
        // One reading can catch a file half rewritten, so it takes two to remove an address.
        let admitted = match progress {
            Progress::Still => Arc::clone(listed),
            Progress::Closed | Progress::Moving | Progress::Open => {
                AddressSet::union(listed, &self.entries.listed)
            }
        };
        if is_whole {
            return AddressesByUse {
                identified: Arc::clone(&admitted),
                blocked: Arc::clone(&admitted),
                admitted,
            };
        }
        let identified = AddressSet::union(listed, &self.in_force.identified);
        let blocked = match Arc::ptr_eq(&self.in_force.blocked, &self.in_force.identified) {
            true => Arc::clone(&identified),
            false => AddressSet::union(&identified, &self.in_force.blocked),
        };
        AddressesByUse {
            admitted,
            identified,
            blocked: AddressSet::union(&blocked, &entries.wide),
        }
    }

    /// True if a last line without a line break looks like the beginning of a longer one. The missing line break alone is no evidence,
    /// because many editors save files that way.
    fn is_cut(&self, lines: &str, last: &str) -> bool {
        let last = last.trim();
        let earlier = || self.whole.lines().map(str::trim);
        // The last line may also have been edited, which has lost nothing if it still has the same entry.
        let (whole_lines, whole_last) = split_last_line(self.whole.trim_end());
        let was_last = lines == whole_lines && AddressLine::parse(last) == AddressLine::parse(whole_last);
        if last.is_empty() || was_last || earlier().any(|line| line == last) {
            return false;
        }
        let mut longer: HashSet<&str> = earlier().filter(|line| line.starts_with(last)).collect();
        if !longer.is_empty() {
            for line in lines.lines() {
                longer.remove(line.trim());
            }
        }
        !longer.is_empty() || ends_in_short_length(last)
    }

    fn damage_of(&self, entries: &Entries) -> Option<Damage> {
        let flaws = entries
            .flaws
            .iter()
            .filter(|flaw| flaw.kind != FlawKind::KnownWide);
        let flaws: Vec<&Flaw> = flaws.collect();
        let remedy = flaws.first()?.kind.remedy();
        let lines = flaws.iter().map(|flaw| (flaw.line, flaw.kind.why()));
        Some(Damage::of_lines(describe_lines(&self.name, lines), remedy))
    }

    /// The latest reading.
    pub const fn text(&self) -> &AccessText {
        &self.text
    }

    /// Name of the file, as written.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The addresses that count.
    #[must_use]
    pub const fn in_force(&self) -> &AddressesByUse {
        &self.in_force
    }

    /// What is wrong with the file.
    #[must_use]
    pub const fn damage(&self) -> Option<&Damage> {
        self.damage.as_ref()
    }

    pub(crate) fn flaws(&self) -> &[Flaw] {
        &self.entries.flaws
    }
}

/// Shows no content, because a file that was named by mistake may contain secrets.
impl std::fmt::Debug for AddressList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AddressList").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::prelude::*;

    use super::*;
    use crate::access_files::Progress::{Closed, Moving, Still};

    fn first(text: &str) -> AddressList {
        AddressList::first("list", &Ok(text.into()))
    }

    fn after(list: &AddressList, readings: &[(&str, Progress)]) -> AddressList {
        let read = |list: AddressList, (text, progress): &(&str, Progress)| {
            list.next(&Ok((*text).into()), *progress)
        };
        readings.iter().fold(list.clone(), read)
    }

    /// Whether an allowlist, `trusted_proxies` and a blocklist have the address.
    fn uses(list: &AddressList, address: &str) -> [bool; 3] {
        let sets = list.in_force();
        [&sets.admitted, &sets.identified, &sets.blocked].map(|set| set.contains(address.parse().unwrap()))
    }

    #[test]
    fn a_growing_file_applies_its_complete_lines() {
        let list = after(&first("10.0.0.1\n"), &[("10.0.0.1\n10.0.0.2\n10.0.0.3", Moving)]);
        assert_eq!(uses(&list, "10.0.0.2"), [true; 3]);
        assert_eq!(uses(&list, "10.0.0.3"), [false; 3]);
        assert!(list.damage().is_none());
        let list = after(&list, &[("10.0.0.1\n10.0.0.2\n10.0.0.3", Still)]);
        assert_eq!(uses(&list, "10.0.0.3"), [true; 3]);
        assert!(list.damage().is_none(), "editors leave out the last line break");
    }

    #[test]
    fn a_busy_file_unblocks_only_after_its_writer_has_closed_it() {
        let list = after(&first("10.0.0.1\n"), &[("10.0.0.2\n", Closed)]);
        assert_eq!(uses(&list, "10.0.0.1"), [true; 3], "one reading removes nothing");
        let downloading = after(&list, &[("10.0.0.2\n10.0.0.3\n", Moving)]);
        assert_eq!(uses(&downloading, "10.0.0.1"), [false, true, true]);
        let closed = after(&list, &[("10.0.0.2\n10.0.0.3\n", Closed)]);
        assert_eq!(uses(&closed, "10.0.0.1"), [false; 3]);
    }

    #[test]
    fn a_new_block_with_bits_beyond_its_length_can_only_block() {
        let list = first("10.1.2.3/8\n");
        assert_eq!(uses(&list, "10.9.9.9"), [true; 3]);
        assert!(list.damage().is_none());
        let list = after(&list, &[("11.1.2.3/8\n10.1.2.3/8\n", Still)]);
        assert_eq!(uses(&list, "10.9.9.9"), [true; 3]);
        assert_eq!(uses(&list, "11.9.9.9"), [false, false, true]);
        assert!(list.damage().is_some());
    }

    #[test]
    fn a_length_that_has_lost_a_digit_does_not_count_after_a_restart_either() {
        for (text, stranger) in [("203.0.113.0/2", "200.1.2.3"), ("::ffff:10.0.0.0/12\n", "::1")] {
            let list = first(text);
            assert_eq!(uses(&list, stranger), [false; 3], "{text}");
            assert!(list.damage().is_some());
        }
        assert_eq!(uses(&first("192.0.0.0/2"), "200.1.2.3"), [true; 3]);
    }

    #[test]
    fn a_new_last_line_is_doubted_only_if_it_has_lost_something() {
        let list = first("10.0.0.12\n");
        assert!(after(&list, &[("10.0.0.12\n10.0.0.1", Still)]).damage().is_none());
        assert!(after(&list, &[("10.0.0.1\n", Still)]).damage().is_none());
        assert!(after(&list, &[("10.0.0.1", Still)]).damage().is_some());
        let edited = after(&first("10.0.0.1/32 # lab"), &[("10.0.0.1", Still)]);
        assert!(edited.damage().is_none());
        let cut = after(&list, &[("10.0.0.12\n192.0.0.0/2", Still)]);
        assert_eq!(uses(&cut, "200.1.2.3"), [false; 3]);
    }

    #[test]
    fn only_a_file_that_had_addresses_can_be_emptied() {
        assert!(first("").damage().is_none());
        let emptied = after(&first("10.0.0.1\n"), &[("", Still), ("", Still)]);
        assert_eq!(uses(&emptied, "10.0.0.1"), [false, true, true]);
        assert!(emptied.damage().is_some());
        let blank = after(&first("10.0.0.1\n"), &[("\n", Still)]);
        assert_eq!(
            uses(&blank, "10.0.0.1"),
            [false, true, true],
            "two failed downloads, joined with `echo`"
        );
        let cleared = after(&emptied, &[("# nobody\n", Still), ("", Still)]);
        assert_eq!(uses(&cleared, "10.0.0.1"), [false; 3]);
        assert!(cleared.damage().is_none());
    }

    fn line() -> impl Strategy<Value = String> {
        let forms = (0_u8..=255, 0_u8..=255, 0_usize..5);
        forms.prop_map(|(high, low, form)| match form {
            0 => format!("{high}.0.0.{low}"),
            1 => format!("{high}.0.0.0/24 ; note"),
            2 => format!("{high}.0.0.0/16"),
            3 => format!("{high}.0.0.1 - {high}.0.1.{low}"),
            _ => format!("20{high:02x}::/32"),
        })
    }

    proptest! {
        #[test]
        fn a_cut_within_a_line_never_widens_access(lines in proptest::collection::btree_set(line(), 1..6)) {
            let lines: Vec<String> = lines.into_iter().collect();
            let text = lines.join("\n") + "\n";
            let whole = first(&text);
            prop_assert!(whole.damage().is_none());
            let before = whole.in_force();
            for length in 0..text.len() {
                let (cut, lost) = text.split_at(length);
                let (_, last) = split_last_line(cut);
                // A file that ends with one of its lines cannot be told from one whose other lines were deleted.
                let has_lost_no_entry = !lost.trim_end().contains('\n') && last.contains("/24");
                if cut.ends_with('\n') || lines.iter().any(|line| line == last.trim()) || lost == "\n" || has_lost_no_entry {
                    continue;
                }
                let list = after(&whole, &[(cut, Closed), (cut, Still)]);
                prop_assert!(list.damage().is_some(), "{cut:?}");
                let now = list.in_force();
                prop_assert_eq!(&AddressSet::union(&before.admitted, &now.admitted), &before.admitted);
                prop_assert_eq!((&now.identified, &now.blocked), (&before.identified, &before.blocked));
            }
        }

        #[test]
        fn reading_only_what_was_appended_gives_the_same_addresses(
            lines in proptest::collection::vec(line(), 1..6),
            step in 1_usize..40,
        ) {
            let text = lines.join("\n") + "\n";
            let mut list = first("");
            for length in (0..text.len()).step_by(step) {
                list = after(&list, &[(&text[..length], Moving)]);
            }
            let list = after(&list, &[(&text, Still)]);
            let at_once = first(&text);
            prop_assert_eq!(list.in_force(), at_once.in_force());
            prop_assert!(!list.in_force().admitted.contains(IpAddr::from([1, 2, 3, 4])));
        }
    }
}
