//! The configuration of a sidecar, in parts: its own files, its rules, and the share of each Service that it calls.
//!
//! The controller has checked them, but an older proxy may refuse one. That part then stays as it was, and the others go on.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::discovery::kubernetes::{Entries, EntryKind};

use crate::link::folder::{Files, Folder, save, saved};
use crate::link::protocol::Own;

/// By a description for messages.
pub type Parts = BTreeMap<String, Files>;

impl Own {
    /// The parts for a sidecar that calls these Services, each as `NAMESPACE/NAME`.
    pub fn parts(&self, called: &BTreeSet<String>, directory: &Entries) -> Parts {
        let shares = called.iter().filter_map(|service| {
            let common = || directory.read(&format!("{}{service}", EntryKind::Share.prefix()));
            Some((
                share_name(service),
                self.shares.get(service).cloned().or_else(common)?,
            ))
        });
        shares
            .chain([
                ("its file".to_owned(), self.files.clone()),
                ("its rules".to_owned(), self.rules.clone()),
            ])
            .collect()
    }
}

/// The folder of a sidecar. It never keeps what the proxy has refused.
#[expect(missing_debug_implementations, reason = "holds passwords")]
pub struct PodFiles {
    folder: Folder,
    record: PathBuf,
    loaded: Parts,
}

impl PodFiles {
    pub(crate) fn open(folder: &Path) -> Result<Self, String> {
        let record = folder.join("link/loaded.json");
        Ok(Self {
            folder: Folder::open(folder)?,
            loaded: saved(&record),
            record,
        })
    }

    /// True if a proxy has run in this pod.
    pub(crate) fn has_loaded(&self) -> bool {
        !self.loaded.is_empty()
    }

    /// True if a share of this Service is wanted, and not even an older one is in force.
    pub fn lacks_share(&self, service: &str, wanted: &Parts) -> bool {
        let name = share_name(service);
        wanted.contains_key(&name) && !self.loaded.contains_key(&name)
    }

    /// Writes the files with which the proxy starts: the last that it has loaded, or else `first`.
    pub(crate) fn prepare(&mut self, first: Parts) -> Result<(), String> {
        if !self.has_loaded() {
            self.loaded = first;
        }
        self.folder.write(&flat(&self.loaded))
    }

    /// Puts as many of the parts in force as `reload` takes. Returns the problems.
    pub async fn load<F: Future<Output = Result<(), String>>>(
        &mut self,
        wanted: &Parts,
        reload: impl Fn() -> F,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        if self.attempt(wanted.clone(), &reload).await.is_err() {
            let names: BTreeSet<String> = wanted.keys().chain(self.loaded.keys()).cloned().collect();
            for name in names {
                let mut next = self.loaded.clone();
                next.remove(&name);
                next.extend(wanted.get(&name).map(|files| (name.clone(), files.clone())));
                if let Err(why) = self.attempt(next, &reload).await {
                    problems.push(format!("refuses {name}: {why}"));
                }
            }
        }
        let kept = self
            .folder
            .write(&flat(&self.loaded))
            .and_then(|()| save(&self.record, &self.loaded));
        problems.extend(kept.err());
        problems
    }

    async fn attempt<F: Future<Output = Result<(), String>>>(
        &mut self,
        parts: Parts,
        reload: &impl Fn() -> F,
    ) -> Result<(), String> {
        if parts != self.loaded {
            self.folder.write(&flat(&parts))?;
            reload().await?;
            self.loaded = parts;
        }
        Ok(())
    }
}

fn share_name(service: &str) -> String {
    format!("the routes of Service {service}")
}

fn flat(parts: &Parts) -> Files {
    parts.values().flat_map(Files::clone).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refused_part_harms_only_itself() {
        let folder = tempfile::tempdir().unwrap();
        let parts = |texts: [&str; 2]| -> Parts {
            ["a", "b"]
                .into_iter()
                .zip(texts)
                .map(|(name, text)| (name.to_owned(), [(name.to_owned(), text.into())].into()))
                .collect()
        };
        let written = || Folder::open(folder.path()).unwrap().files().clone();
        let reload = || {
            std::future::ready(if &*written()["a"] == "bad" {
                Err("no".to_owned())
            } else {
                Ok(())
            })
        };
        let mut files = PodFiles::open(folder.path()).unwrap();
        files.prepare(parts(["1", "1"])).unwrap();
        assert_eq!(files.load(&parts(["bad", "2"]), reload).await, ["refuses a: no"]);
        assert_eq!(written(), flat(&parts(["1", "2"])));
        PodFiles::open(folder.path())
            .unwrap()
            .prepare(parts(["bad", "3"]))
            .unwrap();
        assert_eq!(written(), flat(&parts(["1", "2"])), "after a restart");
    }
}
