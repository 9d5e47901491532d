//! The file that carries the record of names over a restart or a zero-downtime upgrade of the sidecar.
//!
//! It is a line with the version, and then a line of JSON for each new or promoted entry. It lies in memory that lasts as long as
//! the pod, so it is written at once and without a thread of its own, and even a killed sidecar loses nothing that it has read.
//! During an upgrade two processes append to it, and each reads it again when it finds lines that are not its own.
//!
//! Invariant: only a file of the sidecar's own user is read or written, because its folder may be open to the application.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use bellwether_net::capture::own_user;
use rustix::fs::OFlags;

use super::record::{Entry, MAX_ENTRIES, NameRecord};

const FIRST_LINE: &str = "{\"version\":1}\n";
/// Number of lines at which the file is written anew. The fullest record has three quarters of that.
const MAX_LINES: usize = 4 * MAX_ENTRIES;

#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    /// None until there is a usable file, and after a write has failed.
    open: Option<OpenFile>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    inode: u64,
    /// Bytes that this process has read or written.
    length: u64,
    lines: usize,
}

impl Journal {
    pub(super) const fn new(path: PathBuf) -> Self {
        Self { path, open: None }
    }

    /// All saved entries, unless this process knows them already.
    pub(super) fn news(&mut self) -> Vec<Entry> {
        let Ok(found) = fs::symlink_metadata(&self.path) else {
            self.open = None;
            return Vec::new();
        };
        let is_known = |open: &OpenFile| (open.inode, open.length) == (found.ino(), found.len());
        if self.open.as_ref().is_some_and(is_known) {
            return Vec::new();
        }
        self.open = None;
        self.read().unwrap_or_default()
    }

    fn read(&mut self) -> Option<Vec<Entry>> {
        let mut file = options().read(true).open(&self.path).ok()?;
        let found = file.metadata().ok()?;
        if found.uid() != own_user() || !found.is_file() {
            return None;
        }
        let mut text = String::new();
        file.read_to_string(&mut text).ok()?;
        let lines = text.strip_prefix(FIRST_LINE)?.lines();
        let entries = Vec::from_iter(lines.filter_map(|line| serde_json::from_str(line).ok()));
        // A line that was cut off would swallow the next one, so such a file is written anew.
        if text.ends_with('\n') {
            self.open = Some(OpenFile {
                file,
                inode: found.ino(),
                length: text.len() as u64,
                lines: entries.len(),
            });
        }
        Some(entries)
    }

    /// Saves these entries, which `record` already has.
    pub(super) fn save(&mut self, entries: &[Entry], record: &NameRecord) -> io::Result<()> {
        let appendable = self
            .open
            .take()
            .filter(|open| open.lines + entries.len() <= MAX_LINES);
        self.open = Some(match appendable {
            Some(mut open) => {
                open.append("", &Vec::from_iter(entries))?;
                open
            }
            None => self.rewrite(record)?,
        });
        Ok(())
    }

    fn rewrite(&self, record: &NameRecord) -> io::Result<OpenFile> {
        let draft = self.path.with_added_extension("new");
        // One that a crash has left behind.
        drop(fs::remove_file(&draft));
        let file = options().create_new(true).mode(0o600).open(&draft)?;
        let mut open = OpenFile {
            inode: file.metadata()?.ino(),
            file,
            length: 0,
            lines: 0,
        };
        open.append(FIRST_LINE, &record.entries())?;
        fs::rename(&draft, &self.path)?;
        Ok(open)
    }
}

impl OpenFile {
    /// One write for all, so that the lines of two processes do not mix.
    fn append(&mut self, before: &str, entries: &[&Entry]) -> io::Result<()> {
        let mut bytes = Vec::from(before);
        for entry in entries {
            serde_json::to_writer(&mut bytes, entry)?;
            bytes.push(b'\n');
        }
        self.file.write_all(&bytes)?;
        self.length += bytes.len() as u64;
        self.lines += entries.len();
        Ok(())
    }
}

/// The application could put a link or a pipe in the file's place.
fn options() -> fs::OpenOptions {
    let mut options = File::options();
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    options.append(true).custom_flags(flags.bits().cast_signed());
    options
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::super::record::Usage;
    use super::super::record::tests::entry;
    use super::*;

    fn add(journal: &mut Journal, record: &mut NameRecord, entry: Entry) {
        record.add(entry.clone(), Instant::now());
        journal.save(&[entry], record).unwrap();
    }

    #[test]
    fn a_file_of_version_1_is_read_and_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("names");
        let stored = include_str!("../../../../tests/stored/names-1.jsonl");
        fs::write(&path, stored).unwrap();
        let entries = Journal::new(path.clone()).news();
        assert_eq!(entries.len(), stored.lines().count() - 1);
        assert!(
            entries
                .iter()
                .any(|entry| entry.usage == Usage::Called && entry.lookup.names.len() == 2)
        );
        assert!(entries.iter().any(|entry| entry.lookup.other_server.is_some()));

        let link = folder.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert_eq!(Journal::new(link).news(), []);
        fs::write(&path, stored.replacen(":1}", ":2}", 1)).unwrap();
        assert_eq!(Journal::new(path).news(), []);
    }

    #[test]
    fn two_processes_learn_from_each_other() {
        let folder = tempfile::tempdir().unwrap();
        let [mut old, mut new] = [(); 2].map(|()| Journal::new(folder.path().join("names")));
        let mut record = NameRecord::default();
        add(&mut old, &mut record, entry("a", 1));
        assert_eq!((old.news(), new.news()), (vec![], vec![entry("a", 1)]));
        add(&mut old, &mut record, entry("b", 2));
        add(&mut new, &mut record, entry("c", 3));
        assert_eq!([old.news().len(), new.news().len(), new.news().len()], [3, 3, 0]);
    }

    #[test]
    fn a_line_that_was_cut_off_costs_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("names");
        fs::write(&path, format!("{FIRST_LINE}{{\"addr")).unwrap();
        let mut journal = Journal::new(path.clone());
        assert_eq!(journal.news(), []);
        add(&mut journal, &mut NameRecord::default(), entry("a", 1));
        assert_eq!(Journal::new(path).news(), [entry("a", 1)]);
    }

    #[test]
    fn the_file_stays_bounded() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("names");
        let (mut journal, mut record) = (Journal::new(path.clone()), NameRecord::default());
        add(&mut journal, &mut record, entry("a", 1));
        for _ in 0..3 {
            journal
                .save(&vec![entry("a", 1); MAX_LINES / 2], &record)
                .unwrap();
            assert!(fs::read_to_string(&path).unwrap().lines().count() <= MAX_LINES + 1);
        }
    }
}
