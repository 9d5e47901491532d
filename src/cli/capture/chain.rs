//! The plugin's entry in the CNI configuration of a node.
//!
//! Invariant: the entry is there only while the plugin is known to run, because otherwise no pod of the node could start. No file is
//! created, renamed or converted: its owner would write it again, and one of the two would be stale.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::executable::{Executable, draft};
use super::plugin::{self, NAME, VERSIONS};
use crate::check::complain;

pub(super) struct Chain {
    conf_dir: PathBuf,
    bin_dir: PathBuf,
    executable: Executable,
}

impl Chain {
    pub(super) fn new(conf_dir: &Path, bin_dir: &Path) -> Result<Self, String> {
        Ok(Self {
            conf_dir: conf_dir.to_owned(),
            bin_dir: bin_dir.to_owned(),
            executable: Executable::new(bin_dir)?,
        })
    }

    /// Installs or repairs the plugin and its entry. An error says why there is no entry.
    pub(super) fn keep(&mut self) -> Result<(), String> {
        self.join().or_else(|why| self.leave().and(Err(why)))
    }

    fn join(&mut self) -> Result<(), String> {
        // The runtime takes the first.
        let first = self.files()?.into_iter().next();
        let first = first.ok_or_else(|| {
            format!(
                "{} has no CNI configuration; check --conf-dir",
                self.conf_dir.display()
            )
        })?;
        self.check_list(&first)
            .map_err(|why| format!("{}: {why}", first.display()))?;
        if !self.executable.is_intact() {
            self.leave()?;
            self.executable.install()?;
        }
        edit(&first, "added the plugin to", |plugins| {
            if !plugins.iter().any(is_ours) {
                plugins.push(plugin::entry());
            }
        })
    }

    /// Removes the entry. The executable stays, because a runtime may delete a pod with the list with which it has made it.
    pub(super) fn leave(&self) -> Result<(), String> {
        self.files()?.iter().try_for_each(|file| {
            edit(file, "removed the plugin from", |plugins| {
                plugins.retain(|entry| !is_ours(entry));
            })
        })
    }

    fn files(&self) -> Result<Vec<PathBuf>, String> {
        let entries = fs::read_dir(&self.conf_dir)
            .map_err(|error| format!("cannot read {}: {error}", self.conf_dir.display()))?;
        let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        files.retain(|file| {
            file.extension()
                .is_some_and(|end| end == "conflist" || end == "conf" || end == "json")
        });
        files.sort();
        Ok(files)
    }

    fn check_list(&self, file: &Path) -> Result<(), String> {
        let list = read(file)?;
        let main = list["plugins"][0]["type"]
            .as_str()
            .ok_or("it is no list of plugins")?;
        if !VERSIONS.iter().any(|version| list["cniVersion"] == *version) {
            return Err(format!("its cniVersion is none of {}", VERSIONS.join(", ")));
        }
        // The only sign that the runtime looks there. A link may lead out of what the agent has mounted.
        match fs::symlink_metadata(self.bin_dir.join(main)) {
            Ok(_) => Ok(()),
            Err(_) => Err(format!(
                "its plugin {main:?} is not in {}; check --bin-dir",
                self.bin_dir.display()
            )),
        }
    }
}

fn is_ours(entry: &Value) -> bool {
    entry["type"] == NAME
}

fn read(file: &Path) -> Result<Value, String> {
    if file.is_symlink() {
        return Err("it is a link".to_owned());
    }
    let text = fs::read(file).map_err(|error| error.to_string())?;
    serde_json::from_slice(&text).map_err(|error| format!("it is no JSON: {error}"))
}

/// Changes the plugins of a file, if it has a list of them.
fn edit(file: &Path, what: &str, change: impl FnOnce(&mut Vec<Value>)) -> Result<(), String> {
    let old = read(file).unwrap_or_default();
    let mut new = old.clone();
    if let Some(Value::Array(plugins)) = new.get_mut("plugins") {
        change(plugins);
    }
    if new == old {
        return Ok(());
    }
    let failed = |error| format!("cannot write {}: {error}", file.display());
    let mode = fs::metadata(file).map_err(failed)?.mode();
    let draft = draft(file, format!("{new:#}\n").as_bytes(), mode).map_err(failed)?;
    // Its owner may have written while the draft went to the disk.
    if read(file) != Ok(old) {
        return Err(format!("{} is being changed", file.display()));
    }
    draft.persist(file).map_err(|error| failed(error.error))?;
    complain(&format!("{what} {}\n", file.display()));
    Ok(())
}
