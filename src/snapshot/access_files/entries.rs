//! What a reading puts in force, for each kind of access file.

use std::sync::Arc;

use bellwether_config::access_files::{
    AccessText, AddressList, Damage, Progress, describe_lines, split_last_line,
};
use bellwether_message::jwt::IssuerKeys;
use bellwether_message::users::UserFile;
use bellwether_route::addresses::LiveAddresses;

/// The entries of a file: the part that requests read, and what is needed to judge the next reading.
pub(super) enum Entries {
    Addresses(Arc<LiveAddresses>, Box<AddressList>),
    Users(UserList),
    Keys(KeyList),
}

impl Entries {
    /// Applies a reading that follows `earlier`. True if the rules in force may be different now.
    pub(super) fn take(&mut self, name: &str, text: &AccessText, earlier: &str, progress: Progress) -> bool {
        match self {
            Self::Addresses(live, list) => {
                let next = list.next(text, progress);
                let has_changed = next.in_force() != list.in_force();
                live.replace(next.in_force().clone());
                **list = next;
                has_changed
            }
            Self::Users(list) => {
                list.take(name, text, earlier, progress);
                true
            }
            Self::Keys(list) => {
                list.take(name, text, progress);
                true
            }
        }
    }

    pub(super) fn damage(&self) -> Option<&Damage> {
        match self {
            Self::Addresses(_, list) => list.damage(),
            Self::Users(list) => list.damage.as_ref(),
            Self::Keys(list) => list.damage.as_ref(),
        }
    }
}

pub(super) struct UserList {
    live: Arc<UserFile>,
    /// The users of the latest reading alone.
    listed: Box<UserFile>,
    damage: Option<Damage>,
}

impl UserList {
    pub(super) fn new(live: Arc<UserFile>, name: &str, text: &AccessText) -> Self {
        let mut list = Self {
            live,
            listed: Box::new(UserFile::parse_usable("", &[]).0),
            damage: None,
        };
        list.take(name, text, "", Progress::Still);
        list
    }

    fn take(&mut self, name: &str, reading: &AccessText, earlier: &str, progress: Progress) {
        const REMEDY: &str = "Remove these lines, or set their passwords again with `htpasswd -B`. Until then a reload or restart fails.";
        let text = reading.as_deref().unwrap_or_default();
        let (lines, last) = split_last_line(text);
        let is_last_written = progress.has_written(last, split_last_line(earlier).1);
        let (listed, bad) = UserFile::parse_usable(if is_last_written { text } else { lines }, &[]);
        let of_lines = || {
            let why = describe_lines(name, bad.iter().map(|bad| (bad.line, bad.why)));
            (!bad.is_empty()).then(|| Damage::of_lines(why, REMEDY))
        };
        let had_entries = !self.live.is_empty() || self.damage.is_some();
        let found = Damage::of_absence(name, reading, had_entries).or_else(of_lines);
        match progress {
            Progress::Still => self.live.replace(&[&listed]),
            // One reading can catch a file half rewritten, so it takes two to remove a user.
            Progress::Closed | Progress::Moving | Progress::Open => {
                self.live.replace(&[&self.listed, &listed]);
            }
        }
        if found.is_some() || is_last_written {
            self.damage = found;
        }
        *self.listed = listed;
    }
}

pub(super) struct KeyList {
    live: Arc<IssuerKeys>,
    damage: Option<Damage>,
}

impl KeyList {
    pub(super) fn new(name: &str, text: &AccessText) -> Self {
        let (keys, damage) = Self::parse(name, text, false);
        let live = Arc::new(keys);
        Self { live, damage }
    }

    pub(super) const fn live(&self) -> &Arc<IssuerKeys> {
        &self.live
    }

    fn take(&mut self, name: &str, text: &AccessText, progress: Progress) {
        let had_entries = !self.live.is_empty() || self.damage.is_some();
        let (keys, damage) = Self::parse(name, text, had_entries);
        // Half of a JSON document is never valid, so it is damage only once its writer has stopped.
        if damage.is_none() || progress == Progress::Still {
            self.live.replace(&keys);
            self.damage = damage;
        }
    }

    /// A damaged file has no keys, because keeping the earlier ones would defeat their withdrawal.
    fn parse(name: &str, reading: &AccessText, had_entries: bool) -> (IssuerKeys, Option<Damage>) {
        const REMEDY: &str = "Save what the issuer's `jwks_uri` returns, which is JSON with a list `keys`.";
        let json = reading.as_deref().unwrap_or_default().trim();
        let damage = match IssuerKeys::parse(json.as_bytes()) {
            Some(keys) => return (keys, None),
            None if json.is_empty() => Damage::of_absence(name, reading, had_entries),
            None => Some(Damage::of_content(format!("{name} is not a key set"), REMEDY)),
        };
        (IssuerKeys::default(), damage)
    }
}
