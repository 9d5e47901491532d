//! The program that a replacement starts.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{env, io};

/// Program that replaces this one, with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Successor {
    /// Path of the executable.
    pub program: PathBuf,
    /// Arguments without the name of the program.
    pub arguments: Vec<OsString>,
}

impl Successor {
    /// Program and arguments of this process. To be called at the start, because the file can be replaced later.
    ///
    /// The name with which the program was called has priority, because a symbolic link such as `current/bellwether` may
    /// lead to another file later. `/proc/self/exe` is only used if that name leads nowhere: it continues to name the old
    /// file, with the suffix ` (deleted)` after a replacement.
    ///
    /// # Errors
    /// The error of the system, if neither path is known.
    pub fn capture() -> io::Result<Self> {
        let mut arguments = env::args_os();
        let named = arguments.next().and_then(|name| find(&name));
        let program = match named {
            Some(program) => program,
            None => without_deleted(env::current_exe()?),
        };
        Ok(Self {
            program,
            arguments: arguments.collect(),
        })
    }
}

/// Absolute path of the program `name`, found like in a shell.
pub(super) fn find(name: &OsStr) -> Option<PathBuf> {
    let named = Path::new(name);
    if name.as_bytes().contains(&b'/') {
        return std::path::absolute(named).ok().filter(|path| is_program(path));
    }
    env::split_paths(&env::var_os("PATH")?)
        .filter(|folder| folder.is_absolute())
        .map(|folder| folder.join(named))
        .find(|path| is_program(path))
}

fn is_program(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

/// Removes the suffix that the link of a process has after its file was removed or replaced, see proc(5).
pub(super) fn without_deleted(path: PathBuf) -> PathBuf {
    let mut bytes = path.into_os_string().into_vec();
    if bytes.ends_with(b" (deleted)") {
        bytes.truncate(bytes.len() - b" (deleted)".len());
    }
    OsString::from_vec(bytes).into()
}
