//! The directory as the controller and each sidecar keep it.
//!
//! Its digest depends on the content alone, and is the same in all versions. So any replica that has had the same content knows
//! which changes a sidecar lacks. A sidecar needs the directory in a file for its next start, and keeps the texts only there.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{EndpointSlice, EntryKind};

/// All entries. They stay text until they are needed, which takes the least memory.
#[derive(Debug, Default)]
pub struct Entries {
    texts: BTreeMap<Arc<str>, Text>,
    journal: Option<Journal>,
    digest: u64,
}

impl Entries {
    /// Identifies the content; 0 without any.
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// The text of an entry.
    pub fn text(&self, key: &str) -> Option<Cow<'_, str>> {
        match self.texts.get(key)? {
            Text::InHeap(text) => Some(Cow::Borrowed(text)),
            Text::InFile { offset, length } => self.journal.as_ref()?.read(*offset, *length).map(Cow::Owned),
        }
    }

    /// Moves the texts into a new file, which then gets the [line](Self::line) of each change.
    pub(super) fn keep_in(&mut self, path: &Path) -> io::Result<()> {
        let unfinished = path.with_extension("new");
        let mut journal = Journal {
            file: File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(true)
                .open(&unfinished)?,
            end: 0,
        };
        let moved: Vec<Text> = self
            .keys("")
            .map(|key| journal.append(key, self.text(key).as_deref()))
            .collect::<io::Result<_>>()?;
        fs::rename(unfinished, path)?;
        self.texts
            .values_mut()
            .zip(moved)
            .for_each(|(text, moved)| *text = moved);
        self.journal = Some(journal);
        Ok(())
    }

    /// The value of an entry.
    pub fn read<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_str(&self.text(key)?).ok()
    }

    /// The keys that begin like this, in order.
    pub fn keys<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Arc<str>> {
        let from = self
            .texts
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(key, _)| key)
            .take_while(move |key| key.starts_with(prefix))
    }

    /// The slices of a Service.
    pub fn slices(&self, namespace: &str, service: &str) -> Vec<EndpointSlice> {
        let prefix = EntryKind::Slice.key(namespace, service) + "/";
        self.keys(&prefix).filter_map(|key| self.read(key)).collect()
    }

    /// Sets an entry, or removes it.
    pub fn set(&mut self, key: &Arc<str>, text: Option<&str>) {
        let hash = |text: Option<&str>| {
            text.map_or(0, |text| {
                xxh3_64_with_seed(text.as_bytes(), xxh3_64(key.as_bytes()))
            })
        };
        self.digest = self
            .digest
            .wrapping_sub(hash(self.text(key).as_deref()))
            .wrapping_add(hash(text));
        let written = self
            .journal
            .as_mut()
            .and_then(|journal| journal.append(key, text).ok());
        self.texts.remove(key);
        self.texts.extend(text.map(|text| {
            (
                Arc::clone(key),
                written.unwrap_or_else(|| Text::InHeap(text.into())),
            )
        }));
    }

    /// The line that gives others the state of an entry: `KEY TEXT`, or only the key of one that is gone.
    pub fn line(&self, key: &str) -> String {
        line(key, self.text(key).as_deref())
    }

    /// Key and text of a [line](Self::line).
    pub fn parse(line: &str) -> (&str, Option<&str>) {
        let line = line.trim_end_matches('\n');
        line.split_once(' ')
            .map_or((line, None), |(key, text)| (key, Some(text)))
    }
}

#[derive(Debug)]
enum Text {
    InHeap(Box<str>),
    InFile { offset: u32, length: u32 },
}

/// A file in memory with one line for each change.
#[derive(Debug)]
struct Journal {
    file: File,
    end: u32,
}

impl Journal {
    fn append(&mut self, key: &str, text: Option<&str>) -> io::Result<Text> {
        let line = line(key, text);
        let end = u32::try_from(self.end as usize + line.len()).map_err(io::Error::other)?;
        self.file.write_all_at(line.as_bytes(), self.end.into())?;
        self.end = end;
        let length = text.map_or(0, str::len) as u32;
        Ok(Text::InFile {
            offset: end - 1 - length,
            length,
        })
    }

    fn read(&self, offset: u32, length: u32) -> Option<String> {
        let mut text = vec![0; length as usize];
        self.file.read_exact_at(&mut text, offset.into()).ok()?;
        String::from_utf8(text).ok()
    }
}

fn line(key: &str, text: Option<&str>) -> String {
    text.map_or_else(|| format!("{key}\n"), |text| format!("{key} {text}\n"))
}
