//! The live objects of the access files that a configuration names, and the references to them.
//!
//! Invariant: a file that the running configuration names keeps its object, whatever the file contains at the moment.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ipnet::IpNet;

use bellwether_config::access_files::FileUses;
use bellwether_config::units::Cidr;
use bellwether_config::{Document, Many};
use bellwether_message::forwarded::TrustedProxies;
use bellwether_route::live_addresses::AddressUse;
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::access_files::{AccessFile, AccessFiles, AccessKey, AccessKind};

/// An access file of a configuration.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct PlannedAccessFile {
    /// The live object.
    pub file: Arc<AccessFile>,
    /// What the configuration does with it.
    pub uses: FileUses,
}

/// The access files of one compilation.
#[derive(Default)]
pub(super) struct NamedFiles {
    running: Arc<AccessFiles>,
    named: Arc<AccessFiles>,
    /// The files of addresses, by the block that stands for them in the document.
    placeholders: BTreeMap<IpNet, AccessKey>,
    uses: BTreeMap<AccessKey, FileUses>,
}

impl NamedFiles {
    /// Begins with the document's files of addresses. Those of users and keys are added as they are found.
    pub(super) fn new(document: &Document, running: Option<&Snapshot>) -> Self {
        let mut files = Self::default();
        // A tolerant document has been given content that the running objects do not have.
        if !document.recording.tolerates_damage()
            && let Some(listener) = running.and_then(|running| running.listeners.first())
        {
            files.running = Arc::clone(&listener.options().access_files);
        }
        for (placeholder, path, list) in document.recording.address_files() {
            files.add(AccessKind::Addresses, &path, || {
                AccessFile::of_addresses(&path, &list)
            });
            files
                .placeholders
                .insert(placeholder, (AccessKind::Addresses, path));
        }
        files
    }

    /// The object of a file that this compilation has already seen.
    pub(super) fn get(&self, kind: AccessKind, path: &Path) -> Option<Arc<AccessFile>> {
        self.named.get(&(kind, path.to_owned())).cloned()
    }

    /// Adds the running object of a file, or else a new one.
    pub(super) fn add(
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

    /// The entries of a list, with a reference in place of each file.
    pub(super) fn entries(&mut self, written: &Many<Cidr>, used: AddressUse) -> Vec<IpNet> {
        let mut entry = |block: IpNet| self.use_file(block, used)?.reference(used);
        written
            .iter()
            .map(|block| entry(block.0).unwrap_or(block.0))
            .collect()
    }

    pub(super) fn trusted_proxies(&mut self, written: Option<&Many<Cidr>>) -> TrustedProxies {
        let mut blocks = Vec::new();
        let mut files = Vec::new();
        for block in written.iter().flat_map(|blocks| blocks.iter()) {
            match self.use_file(block.0, AddressUse::Identifies) {
                Some(file) => files.push(file),
                None => blocks.push(block.0),
            }
        }
        (files.into_iter()).fold(TrustedProxies::new(blocks), |trusted, file| {
            trusted.with_changing(file)
        })
    }

    /// The file that a block of the document stands for, whose use is noted; none for an ordinary block.
    fn use_file(&mut self, block: IpNet, used: AddressUse) -> Option<Arc<AccessFile>> {
        let key = self.placeholders.get(&block)?;
        let added = match used {
            AddressUse::Admits => FileUses::Admits,
            AddressUse::Identifies | AddressUse::Blocks => FileUses::Keeps,
        };
        let uses = self.uses.entry(key.clone()).or_insert(added);
        if *uses != added {
            *uses = FileUses::Both;
        }
        self.named.get(key).cloned()
    }

    /// The objects, for a listener to keep alive. All routes must have been compiled.
    pub(super) fn all(&self) -> Arc<AccessFiles> {
        Arc::clone(&self.named)
    }

    pub(super) fn planned(&self) -> BTreeMap<AccessKey, PlannedAccessFile> {
        let planned = |(key, file): (&AccessKey, &Arc<AccessFile>)| {
            let file = Arc::clone(file);
            let uses = self.uses.get(key).copied().unwrap_or(FileUses::Admits);
            (key.clone(), PlannedAccessFile { file, uses })
        };
        self.named.iter().map(planned).collect()
    }
}
