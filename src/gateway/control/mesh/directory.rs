//! The directory, with its last changes. A sidecar whose digest this replica has had gets only those.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bellwether_remote::discovery::kubernetes::{Entries, Entry, EntryKind};
use bytes::Bytes;
use parking_lot::Mutex;

/// Number of changes that are kept. A sidecar that lacks more gets the whole text, which all answers share.
const MAX_CHANGES: usize = 1024;
/// Number of changes after which that text is written anew.
const MAX_AFTER_WHOLE: usize = 128;

#[derive(Default)]
pub(super) struct Directory {
    entries: Entries,
    /// The digest before each change, and its key. An entry that is only repeated has none.
    changes: VecDeque<(Option<u64>, Arc<str>)>,
    /// With its digest.
    whole: Mutex<Option<(u64, Lines)>>,
}

#[derive(Clone, Default)]
pub(super) struct Lines {
    pub(super) count: usize,
    pub(super) text: Bytes,
}

impl Directory {
    pub(super) const fn entries(&self) -> &Entries {
        &self.entries
    }

    pub(super) fn set(&mut self, key: &str, text: Option<&str>) {
        if self.entries.text(key).as_deref() == text {
            return;
        }
        let key = Arc::from(key);
        self.note(Some(self.entries.digest()), Arc::clone(&key));
        self.entries.set(&key, text);
    }

    fn note(&mut self, before: Option<u64>, key: Arc<str>) {
        if self.changes.len() == MAX_CHANGES {
            self.changes.pop_front();
        }
        self.changes.push_back((before, key));
    }

    /// Repeats the slices that have overtaken the event of this new pod. Their callers leave it out until they know it.
    pub(super) fn repeat_slices(&mut self, namespace: &str, uid: &str) {
        let prefix = EntryKind::Slice.key(namespace, "");
        let early = self
            .entries
            .keys(&prefix)
            .filter(|key| self.entries.text(key).is_some_and(|text| text.contains(uid)));
        for key in Vec::from_iter(early.cloned()) {
            self.note(None, key);
        }
    }

    /// Makes these the only entries of their kind.
    pub(super) fn replace(&mut self, kind: EntryKind, all: Vec<Entry>) {
        let mut gone: BTreeSet<Arc<str>> = self.entries.keys(kind.prefix()).cloned().collect();
        for entry in all {
            gone.remove(&*entry.key);
            self.set(&entry.key, Some(&entry.text));
        }
        for key in gone {
            self.set(&key, None);
        }
    }

    /// The keys that have changed; none for a digest that is unknown here.
    pub(super) fn since(&self, digest: u64) -> Option<impl ExactSizeIterator<Item = &Arc<str>>> {
        let first = match digest == self.entries.digest() {
            true => self.changes.len(),
            false => self
                .changes
                .iter()
                .rposition(|(before, _)| *before == Some(digest))?,
        };
        Some(self.changes.range(first..).map(|(_, key)| key))
    }

    /// What a sidecar with this digest lacks: perhaps a whole directory, and then changes.
    pub(super) fn news(&self, digest: u64) -> (Option<Lines>, Lines) {
        let changes = |digest| Some(self.lines(BTreeSet::from_iter(self.since(digest)?).into_iter()));
        if let Some(changes) = changes(digest) {
            return (None, changes);
        }
        let mut whole = self.whole.lock();
        whole.take_if(|(digest, _)| {
            self.since(*digest)
                .is_none_or(|keys| keys.len() > MAX_AFTER_WHOLE)
        });
        let (digest, lines) =
            whole.get_or_insert_with(|| (self.entries.digest(), self.lines(self.entries.keys(""))));
        (Some(lines.clone()), changes(*digest).unwrap_or_default())
    }

    fn lines<'a>(&'a self, keys: impl Iterator<Item = &'a Arc<str>>) -> Lines {
        let lines = Vec::from_iter(keys.map(|key| self.entries.line(key)));
        Lines {
            count: lines.len(),
            text: lines.concat().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    /// Returns whether it took a whole directory.
    fn catch_up(sidecar: &mut Entries, replica: &Directory) -> bool {
        let (whole, changes) = replica.news(sidecar.digest());
        if whole.is_some() {
            *sidecar = Entries::default();
        }
        for lines in whole.iter().chain([&changes]) {
            let text = str::from_utf8(&lines.text).unwrap();
            assert_eq!(text.lines().count(), lines.count);
            for (key, text) in text.lines().map(Entries::parse) {
                sidecar.set(&key.into(), text);
            }
        }
        let all = |entries: &Entries| Vec::from_iter(entries.keys("").map(|key| entries.line(key)));
        assert_eq!(all(sidecar), all(&replica.entries));
        whole.is_some()
    }

    #[test]
    fn a_pod_that_comes_after_its_slice_is_news_for_the_service() {
        let mut directory = Directory::default();
        directory.set("slice/shop/db/1", Some("uid-1"));
        directory.set("slice/shop/web/1", Some("uid-2"));
        let digest = directory.entries.digest();
        directory.set("pod/shop/db-0", Some("uid-1"));
        directory.repeat_slices("shop", "uid-1");
        assert_eq!(
            Vec::from_iter(
                directory
                    .since(digest)
                    .unwrap()
                    .filter_map(|key| EntryKind::service_of(key))
            ),
            ["shop/db"]
        );
    }

    #[test]
    fn any_replica_brings_any_sidecar_up_to_date() {
        let mut replicas = [Directory::default(), Directory::default()];
        let (mut steady, mut rare) = (Entries::default(), Entries::default());
        for step in 1..=6000_u32 {
            let [key, text, replica, polls, ..] = xxh3_64(&step.to_le_bytes()).to_le_bytes();
            for replica in &mut replicas {
                replica.set(
                    &format!("pod/{key}"),
                    (text > 60).then(|| text.to_string()).as_deref(),
                );
            }
            let replica = &replicas[usize::from(replica % 2)];
            if polls < 10 {
                assert!(!catch_up(&mut steady, replica));
                catch_up(&mut Entries::default(), replica);
            }
            if step % 2000 == 0 {
                assert!(catch_up(&mut rare, replica));
            }
        }
    }
}
