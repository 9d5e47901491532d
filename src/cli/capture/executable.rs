//! The plugin's files on a node, which may have another C library and no shell.
//!
//! So this executable is copied with its loader and libraries, and the kernel must start `LOADER --library-path FOLDER EXECUTABLE`.
//! A `#!` line has one argument, to which the kernel adds the path of the script. Two such scripts make that command:
//!
//! ```text
//! bellwether-cni      #!FOLDER:start EXECUTABLE
//! FOLDER:start        #!LOADER --library-path      (its own path is then read as a list of folders)
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::{NamedTempFile, TempPath};
use tokio::time::Instant;

use super::plugin::NAME;

/// After a failure, so that a full disk is not written to without pause.
const RETRY: Duration = Duration::from_secs(30);

enum Content {
    CopyOf(PathBuf),
    Script(String),
}

/// Inode and time of the last change.
type Stamp = (u64, i64, i64);

enum State {
    New,
    Tested(Vec<Stamp>),
    Failed(Instant, String),
}

pub(super) struct Executable {
    plugin: PathBuf,
    files: Vec<(PathBuf, Content)>,
    state: State,
}

impl Executable {
    pub(super) fn new(bin_dir: &Path) -> Result<Self, String> {
        let is_plain =
            |path: &&str| path.starts_with('/') && !path.contains([' ', '\t', '\n', ':', ';', '$']);
        let bin_dir = bin_dir.to_str().filter(is_plain);
        let bin_dir = bin_dir.ok_or("--bin-dir needs an absolute path without spaces, `:`, `;` and `$`")?;
        let maps = fs::read_to_string("/proc/self/maps")
            .map_err(|error| format!("cannot read /proc/self/maps: {error}"))?;
        Ok(Self {
            plugin: Path::new(bin_dir).join(NAME),
            files: files(bin_dir, &maps),
            state: State::New,
        })
    }

    /// True if the plugin has run, and none of its files has changed since.
    pub(super) fn is_intact(&self) -> bool {
        matches!(&self.state, State::Tested(stamps) if self.stamps().is_ok_and(|now| now == *stamps))
    }

    pub(super) fn install(&mut self) -> Result<(), String> {
        if let State::Failed(at, why) = &self.state
            && at.elapsed() < RETRY
        {
            return Err(why.clone());
        }
        match self.write_and_test() {
            Ok(stamps) => {
                self.state = State::Tested(stamps);
                Ok(())
            }
            Err(error) => {
                let why = format!("cannot install and run {}: {error}", self.plugin.display());
                self.state = State::Failed(Instant::now(), why.clone());
                Err(why)
            }
        }
    }

    fn write_and_test(&self) -> io::Result<Vec<Stamp>> {
        for (file, content) in &self.files {
            fs::create_dir_all(file.with_file_name(""))?;
            let draft = match content {
                Content::CopyOf(source) => draft(file, File::open(source)?, 0o755)?,
                Content::Script(line) => draft(file, line.as_bytes(), 0o755)?,
            };
            draft.persist(file)?;
        }
        let stamps = self.stamps()?;
        let test = Command::new(&self.plugin)
            .env("CNI_COMMAND", "VERSION")
            .output()?;
        match test.status.success() {
            true => Ok(stamps),
            false => Err(io::Error::other(format!(
                "{}: {}",
                test.status,
                String::from_utf8_lossy(&test.stderr)
            ))),
        }
    }

    fn stamps(&self) -> io::Result<Vec<Stamp>> {
        let stamp = |file: fs::Metadata| (file.ino(), file.ctime(), file.ctime_nsec());
        self.files
            .iter()
            .map(|(file, _)| fs::metadata(file).map(stamp))
            .collect()
    }
}

/// In the order of writing. `maps` lists what this process has loaded; see proc(5).
fn files(bin_dir: &str, maps: &str) -> Vec<(PathBuf, Content)> {
    let libraries: BTreeSet<(&str, &str)> = maps
        .lines()
        .filter_map(|line| line[line.find('/')?..].rsplit_once('/'))
        .filter(|(_, name)| name.contains(".so"))
        .collect();
    let plugin = format!("{bin_dir}/{NAME}");
    let own = Content::CopyOf("/proc/self/exe".into());
    let Some((_, loader)) = libraries.iter().find(|(_, name)| name.starts_with("ld-")) else {
        return vec![(plugin.into(), own)];
    };
    let folder = format!("{plugin}.d/lib");
    let copies = libraries.iter().map(|(from, name)| {
        (
            format!("{folder}/{name}"),
            Content::CopyOf(Path::new(from).join(name)),
        )
    });
    let programs = [
        (format!("{folder}/{NAME}"), own),
        (
            format!("{folder}:start"),
            Content::Script(format!("#!{folder}/{loader} --library-path\n")),
        ),
        (
            plugin,
            Content::Script(format!("#!{folder}:start {folder}/{NAME}\n")),
        ),
    ];
    copies
        .chain(programs)
        .map(|(file, content)| (file.into(), content))
        .collect()
}

/// The next content of `file`, beside it and on the disk, so that neither a reader nor a loss of power finds half of it.
pub(super) fn draft(file: &Path, mut content: impl io::Read, mode: u32) -> io::Result<TempPath> {
    let mut draft = NamedTempFile::new_in(file.with_file_name(""))?;
    io::copy(&mut content, draft.as_file_mut())?;
    draft.as_file().set_permissions(Permissions::from_mode(mode))?;
    draft.as_file().sync_all()?;
    Ok(draft.into_temp_path())
}
