//! The folder with the files that the controller has sent. Each is replaced in one step.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Texts by the names of their files.
pub type Files = BTreeMap<String, Arc<str>>;

/// A folder, and the files in it. Folders below it are left alone.
#[expect(missing_debug_implementations, reason = "holds private keys")]
pub struct Folder {
    path: PathBuf,
    files: Files,
}

impl Folder {
    /// Creates the folder, or reads it.
    pub fn open(path: &Path) -> Result<Self, String> {
        let read = || -> io::Result<Files> {
            fs::create_dir_all(path)?;
            let mut files = Files::new();
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                if let Ok(name) = entry.file_name().into_string()
                    && entry.file_type()?.is_file()
                {
                    files.insert(name, String::from_utf8_lossy(&fs::read(entry.path())?).into());
                }
            }
            Ok(files)
        };
        let files = read().map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        Ok(Self {
            path: path.to_owned(),
            files,
        })
    }

    /// What it has now.
    pub const fn files(&self) -> &Files {
        &self.files
    }

    /// Makes these its only files.
    pub fn write(&mut self, files: &Files) -> Result<(), String> {
        for (name, text) in files {
            if name.starts_with('.') || name.contains('/') {
                return Err(format!(
                    "the controller has sent `{name}`, which is not the name of a file"
                ));
            }
            if self.files.get(name) != Some(text) {
                replace(&self.path.join(name), text)?;
                self.files.insert(name.clone(), Arc::clone(text));
            }
        }
        for name in self.files.keys().filter(|name| !files.contains_key(*name)) {
            match fs::remove_file(self.path.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(|error| format!("cannot delete {name}: {error}"))?,
            }
        }
        self.files = files.clone();
        Ok(())
    }
}

pub(crate) fn replace(path: &Path, text: &str) -> Result<(), String> {
    let unfinished = path.with_file_name(".unfinished");
    let write = || {
        path.parent().map(fs::create_dir_all).transpose()?;
        fs::write(&unfinished, text)?;
        fs::rename(&unfinished, path)
    };
    write().map_err(|error| format!("cannot write {}: {error}", path.display()))
}

pub(crate) fn save(path: &Path, value: &impl Serialize) -> Result<(), String> {
    replace(
        path,
        &serde_json::to_string(value).map_err(|error| error.to_string())?,
    )
}

/// The controller sends again what cannot be read.
pub(crate) fn saved<T: DeserializeOwned + Default>(path: &Path) -> T {
    serde_json::from_slice(&fs::read(path).unwrap_or_default()).unwrap_or_default()
}
