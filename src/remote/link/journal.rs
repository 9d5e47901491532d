//! The files of the directory: the one that holds it, and the lines of an answer until all have come.
//!
//! Whatever a crash leaves here has a digest for which the controller sends the rest.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::ResponseBody;
use crate::discovery::kubernetes::{Entries, ServiceDirectory};
use tokio::time::timeout;

use crate::link::connection::{ANSWER_TIMEOUT, Failure, MAX_LINE};

/// The file is written anew when it has grown by a quarter, and by this size.
const SLACK: u64 = 256 << 10;

pub(crate) struct Journal {
    path: PathBuf,
    received: PathBuf,
    /// Of the file when it was last written anew.
    size: u64,
}

impl Journal {
    /// Fills an empty directory with what the last process had.
    pub(crate) fn open(folder: &Path, directory: &mut ServiceDirectory) -> io::Result<Self> {
        let (path, received) = (folder.join("link/directory"), folder.join("link/received"));
        directory.keep_in(&received)?;
        if path.exists() {
            replay(&path, directory, false)?;
        }
        fs::rename(&received, &path)?;
        Ok(Self {
            path,
            received,
            size: 0,
        })
    }

    pub(crate) async fn receive(&self, body: &mut ResponseBody, lines: usize) -> Result<(), Failure> {
        let mut file = BufWriter::new(File::create(&self.received)?);
        for _ in 0..lines {
            file.write_all(&timeout(ANSWER_TIMEOUT, body.next_within(MAX_LINE)).await??)?;
        }
        Ok(file.flush()?)
    }

    /// Applies the lines that were received.
    pub(crate) fn apply(&mut self, directory: &mut ServiceDirectory, is_whole: bool) -> io::Result<()> {
        replay(&self.received, directory, is_whole)?;
        fs::remove_file(&self.received)?;
        if fs::metadata(&self.path)?.len() > self.size + self.size / 4 + SLACK {
            directory.keep_in(&self.path)?;
            self.size = fs::metadata(&self.path)?.len();
        }
        Ok(())
    }
}

fn replay(path: &Path, directory: &mut ServiceDirectory, is_whole: bool) -> io::Result<()> {
    let known = directory.told().filter(|_| is_whole);
    let mut gone: BTreeSet<Arc<str>> = known
        .iter()
        .flat_map(|told| told.entries().keys(""))
        .cloned()
        .collect();
    let (mut file, mut line) = (BufReader::new(File::open(path)?), Vec::new());
    while file.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        let whole = String::from_utf8_lossy(&line);
        let (key, text) = Entries::parse(&whole);
        gone.remove(key);
        directory.set(key, text);
        line.clear();
    }
    for key in gone {
        directory.set(&key, None);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(directory: &ServiceDirectory) -> String {
        let entries = directory.told().unwrap().entries();
        entries.keys("").map(|key| entries.line(key)).collect()
    }

    #[test]
    fn a_restart_finds_what_was_received() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("link")).unwrap();
        let start = || {
            let mut directory = ServiceDirectory::with_controller("shop", Arc::default());
            (Journal::open(folder.path(), &mut directory).unwrap(), directory)
        };
        let large = format!("e {}\ne 6\n", "x".repeat(SLACK as usize));
        for (received, is_whole, expected) in [
            ("a 1\nb 2\n", true, "a 1\nb 2\n"),
            ("a\nc 3\n", false, "b 2\nc 3\n"),
            ("c 4\n", true, "c 4\n"),
            ("d 5\nc", false, "c 4\nd 5\n"),
            (&large, false, "c 4\nd 5\ne 6\n"),
        ] {
            let (mut journal, mut directory) = start();
            fs::write(&journal.received, received).unwrap();
            journal.apply(&mut directory, is_whole).unwrap();
            assert_eq!([lines(&directory), lines(&start().1)], [expected; 2]);
            assert!(fs::metadata(&journal.path).unwrap().len() < 100);
        }
    }
}
