//! Opens the files of a folder.
//!
//! Invariant: what is opened lies below the root or a folder of `allow_links_to`, even if links change meanwhile. Either the kernel
//! sees to that (`RESOLVE_BENEATH`), or it follows no link. A file of the proxy itself counts as missing.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Component, Path, PathBuf};

use bellwether_snapshot::files::FileRules;
use bellwether_snapshot::own_files::{OwnFiles, Verdict};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, open, openat, openat2};
use rustix::io::Errno;

use super::file::{Access, OpenFile};
use super::medium::Medium;

/// Kind of the error for a link that leads out of the folder.
pub(super) const LEADS_OUT: ErrorKind = ErrorKind::CrossesDevices;
/// Needs no permission to list the folder.
const FOLDER: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// Does not wait for the writer of a named pipe.
const FILE: OFlags = OFlags::NONBLOCK.union(OFlags::NOCTTY).union(OFlags::CLOEXEC);

/// An open root.
pub(super) struct Folder<'a> {
    rules: &'a FileRules,
    own_files: &'a OwnFiles,
    handle: OwnedFd,
    medium: Medium,
    access: Access,
    traces_links: bool,
}

impl<'a> Folder<'a> {
    pub(super) fn open(rules: &'a FileRules, own_files: &'a OwnFiles, access: Access) -> io::Result<Self> {
        let handle = match access {
            Access::Blocking => open(&rules.root, FOLDER, Mode::empty())?,
            Access::Cached if Medium::is_any_local() => {
                openat2(CWD, &rules.root, FOLDER, Mode::empty(), ResolveFlags::CACHED)?
            }
            Access::Cached => return Err(ErrorKind::WouldBlock.into()),
        };
        let medium = match access {
            Access::Blocking => Medium::examine(handle.as_fd()),
            Access::Cached => Medium::recall(handle.as_fd()),
        };
        Ok(Self {
            rules,
            own_files,
            handle,
            medium,
            access,
            traces_links: false,
        })
    }

    /// Makes sure that a file which is opened through a link knows its target. The kernel does not tell where it has followed a
    /// link to, so such a file then needs [`Access::Blocking`].
    pub(super) const fn trace_links(&mut self) {
        self.traces_links = true;
    }

    /// Opens a regular file; none if the name is anything else, or leads to a file of the proxy.
    pub(super) fn file(&self, name: &str) -> io::Result<Option<OpenFile>> {
        let survey = self.own_files.latest();
        let opened = match self.access {
            Access::Cached => self.cached_file(name),
            Access::Blocking => self.any_file(Path::new(name)),
        };
        let Some(file) = opened? else {
            return Ok(None);
        };
        let is_own = match self
            .own_files
            .judge(&survey, Path::new(name), file.id, file.changed)
        {
            Verdict::Public => false,
            Verdict::Own => true,
            Verdict::Unknown if self.access == Access::Cached => return Err(ErrorKind::WouldBlock.into()),
            Verdict::Unknown => {
                let path = (file.link_target.clone()).unwrap_or_else(|| self.rules.root.join(name));
                self.own_files.has(&path, file.id)
            }
        };
        Ok((!is_own).then_some(file))
    }

    fn cached_file(&self, name: &str) -> io::Result<Option<OpenFile>> {
        if self.medium == Medium::Other {
            return Err(ErrorKind::WouldBlock.into());
        }
        // Another mount may be another medium.
        let mut resolve = ResolveFlags::CACHED | ResolveFlags::BENEATH | ResolveFlags::NO_XDEV;
        resolve.set(ResolveFlags::NO_SYMLINKS, self.traces_links);
        match openat2(&self.handle, name, FILE, Mode::empty(), resolve) {
            Ok(handle) => OpenFile::new(handle, self.medium),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// **Blocks**.
    fn any_file(&self, name: &Path) -> io::Result<Option<OpenFile>> {
        let opened = match without_links(&self.handle, name) {
            Err(Errno::LOOP | Errno::NOTDIR) => {
                (self.through_links(name)).map(|(handle, target)| (handle, Some(target)))
            }
            opened => opened.map(|handle| (handle, None)).map_err(io::Error::from),
        };
        match opened {
            Ok((handle, link_target)) => {
                let medium = Medium::examine(handle.as_fd());
                let mut file = OpenFile::new(handle, medium)?;
                if let Some(file) = &mut file {
                    file.link_target = link_target;
                }
                Ok(file)
            }
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG | Errno::NXIO) => {
                    Ok(None)
                }
                Some(Errno::ACCESS) if self.rules.root.join(name).is_dir() => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// Also returns the real place of the file. Below the root, that starts with the root as it is configured.
    fn through_links(&self, name: &Path) -> io::Result<(OwnedFd, PathBuf)> {
        let root = self.rules.root.canonicalize()?;
        let real = root.join(name).canonicalize()?;
        if let Ok(below) = real.strip_prefix(&root) {
            return Ok((without_links(&self.handle, below)?, self.rules.root.join(below)));
        }
        for folder in self
            .rules
            .link_targets
            .iter()
            .flat_map(|folder| folder.canonicalize())
        {
            if let Ok(below) = real.strip_prefix(&folder) {
                let handle = without_links(&open(&folder, FOLDER, Mode::empty())?, below)?;
                return Ok((handle, real));
            }
        }
        let why = format!(
            "a symbolic link leads from {name:?} to {real:?}, which is in no folder of `allow_links_to`"
        );
        Err(io::Error::new(LEADS_OUT, why))
    }
}

fn without_links(folder: &OwnedFd, name: &Path) -> Result<OwnedFd, Errno> {
    let mut parts = name.components().peekable();
    let mut reached: Option<OwnedFd> = None;
    while let Some(part) = parts.next() {
        let Component::Normal(part) = part else {
            return Err(Errno::NOENT);
        };
        let flags = if parts.peek().is_some() { FOLDER } else { FILE };
        let parent = reached.as_ref().unwrap_or(folder);
        reached = Some(openat(parent, part, flags | OFlags::NOFOLLOW, Mode::empty())?);
    }
    reached.ok_or(Errno::NOENT)
}
