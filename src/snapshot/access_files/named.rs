//! The live objects of the access files that a configuration names, and the references to them.
//!
//! Invariant: a file that the running configuration names keeps its object, whatever the file contains at the moment.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::Snapshot;
use crate::access_files::{AccessFile, AccessFiles, AccessKey, AccessKind, LiveEntries};
use bellwether_config::access_files::FileUses;
use bellwether_config::units::AddressItem;
use bellwether_config::{Document, Many, Sp};
use bellwether_message::forwarded::TrustedProxies;
use bellwether_route::addresses::{AddressFile, AddressUse, Addresses};

/// An access file of a configuration.
#[derive(Clone, Debug)]
pub struct PlannedAccessFile {
    /// The live object.
    pub file: Arc<AccessFile>,
    /// What the configuration does with it.
    pub uses: FileUses,
}

/// The access files of one compilation.
#[derive(Default)]
pub(crate) struct NamedFiles {
    running: Arc<AccessFiles>,
    named: Arc<AccessFiles>,
    uses: BTreeMap<AccessKey, FileUses>,
}

impl NamedFiles {
    /// Begins with the document's files of addresses. Those of users and keys are added as they are found.
    pub(crate) fn new(document: &Document, running: Option<&Snapshot>) -> Self {
        let mut files = Self::default();
        if let Some(running) = running {
            files.running = Arc::clone(&running.access_files);
        }
        for (path, list) in document.recording.address_files() {
            files.add(AccessKind::Addresses, &path, || {
                AccessFile::of_addresses(&path, &list)
            });
        }
        files
    }

    /// The object of a file that this compilation has already seen.
    pub(crate) fn get(&self, kind: AccessKind, path: &Path) -> Option<Arc<AccessFile>> {
        self.named.get(&(kind, path.to_owned())).cloned()
    }

    /// Adds the running object of a file, or else a new one.
    pub(crate) fn add(
        &mut self,
        kind: AccessKind,
        path: &Path,
        new: impl FnOnce() -> AccessFile,
    ) -> Arc<AccessFile> {
        let key = (kind, path.to_owned());
        let file = self.running.get(&key).cloned().unwrap_or_else(|| Arc::new(new()));
        Arc::make_mut(&mut self.named).insert(key, Arc::clone(&file));
        file
    }

    /// Compiles the entries of a list.
    pub(crate) fn entries(&mut self, written: &Many<AddressItem>, used: AddressUse) -> Vec<Addresses> {
        let entry = |item: &Sp<AddressItem>| match &item.value {
            AddressItem::Block(block) => Addresses::Fixed(*block),
            AddressItem::File(path) => Addresses::File(self.use_file(path, used)),
        };
        written.iter().map(entry).collect()
    }

    pub(crate) fn trusted_proxies(&mut self, written: Option<&Many<AddressItem>>) -> TrustedProxies {
        let mut blocks = Vec::new();
        let mut files = Vec::new();
        for item in written.iter().flat_map(|items| items.iter()) {
            match &item.value {
                AddressItem::Block(block) => blocks.push(*block),
                AddressItem::File(path) => files.push(self.use_file(path, AddressUse::Identifies)),
            }
        }
        (files.into_iter()).fold(TrustedProxies::new(blocks), |trusted, file| {
            trusted.with_file(file)
        })
    }

    /// The addresses of a file, whose use is noted.
    fn use_file(&mut self, path: &Path, used: AddressUse) -> AddressFile {
        let key = (AccessKind::Addresses, path.to_owned());
        let added = match used {
            AddressUse::Admits => FileUses::Admits,
            AddressUse::Identifies | AddressUse::Blocks => FileUses::Keeps,
        };
        let uses = self.uses.entry(key.clone()).or_insert(added);
        if *uses != added {
            *uses = FileUses::Both;
        }
        match self.named.get(&key).map(|file| file.live()) {
            Some(LiveEntries::Addresses(live)) => AddressFile {
                live: Arc::clone(live),
                used,
            },
            _ => unreachable!("a document names only the files of addresses that its recording has read"),
        }
    }

    /// The objects. All routes must have been compiled.
    pub(crate) fn all(&self) -> Arc<AccessFiles> {
        Arc::clone(&self.named)
    }

    pub(crate) fn has_addresses(&self) -> bool {
        self.named.keys().any(|(kind, _)| *kind == AccessKind::Addresses)
    }

    pub(crate) fn planned(&self) -> BTreeMap<AccessKey, PlannedAccessFile> {
        let planned = |(key, file): (&AccessKey, &Arc<AccessFile>)| {
            let file = Arc::clone(file);
            let uses = self.uses.get(key).copied().unwrap_or(FileUses::Admits);
            (key.clone(), PlannedAccessFile { file, uses })
        };
        self.named.iter().map(planned).collect()
    }
}
