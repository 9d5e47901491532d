//! Settings of a route that uses the disk: `files` and `buffer`.

use std::path::PathBuf;
use std::sync::Arc;

use super::Route;
use bellwether_message::edits::HeaderEdits;

/// Settings of `files`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FileRules {
    /// The folder. It may be a link, which is followed anew for each request.
    pub root: PathBuf,
    /// Names of the files that stand for their folder.
    pub index: Vec<String>,
    /// Endings that are tried, each with its dot.
    pub extensions: Vec<String>,
    /// File for all other paths, relative to the root.
    pub fallback: Option<String>,
    /// Headers of files that are found.
    pub headers: HeaderEdits,
    /// True if compressed copies are looked for.
    pub is_precompressed: bool,
    /// True if names may begin with a dot.
    pub shows_dot_files: bool,
    /// Further folders into which links may lead.
    pub link_targets: Vec<PathBuf>,
    /// Encoding that is announced for text.
    pub charset: Charset,
}

/// Value of `files.charset`.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Charset {
    /// UTF-8, for types that have no other way to name their encoding.
    #[default]
    Auto,
    /// This one, for all text.
    Named(String),
    /// None is announced.
    Off,
}

/// Settings of `runtime.buffer`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct BufferSpace {
    /// Folder of the files.
    pub directory: PathBuf,
    /// Greatest number of bytes in all files of the process.
    pub max_disk: u64,
}

impl Route {
    /// Folder that the route serves.
    #[must_use]
    pub fn files(&self) -> Option<&Arc<FileRules>> {
        self.edge.as_ref()?.files.as_ref()
    }

    /// Space for its requests, if they are buffered.
    #[inline]
    #[must_use]
    pub fn request_buffer(&self) -> Option<&Arc<BufferSpace>> {
        self.edge.as_ref()?.request_buffer.as_ref()
    }
}
