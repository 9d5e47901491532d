//! Settings of a route that uses the disk: `files` and `buffer`.

use std::path::PathBuf;
use std::sync::Arc;

use crate::compile::CompileContext;
use crate::route::policy;
use crate::{Action, Route};
use bellwether_config::content::Files;
use bellwether_config::{Sp, route as written};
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

pub(crate) fn buffer_space(cx: &CompileContext<'_>) -> Arc<BufferSpace> {
    let runtime = &cx.document.effective.runtime.buffer;
    Arc::new(BufferSpace {
        directory: runtime.folder(),
        max_disk: runtime.max_disk.0,
    })
}

pub(crate) fn rules(written: &Files, action: &Action, cx: &mut CompileContext<'_>) -> FileRules {
    check_root(written, cx);
    if let (Some(fallback), Action::Forward(_)) = (&written.fallback, action) {
        let label = "no GET request would reach the cluster; give the cluster its own route above this one";
        cx.error(
            "E0670",
            "`files` has a fallback and a cluster",
            fallback.span,
            label,
        );
    }
    let mut below_root = |name: &Sp<String>, relative: &str, example: &str| {
        if relative.contains(['$', ' ', '\0'])
            || relative.split('/').any(|part| matches!(part, "" | "." | ".."))
        {
            cx.error(
                "E0670",
                format!("`{}` names no file in the folder", name.value),
                name.span,
                format!("a valid value looks like {example}"),
            );
        }
        relative.to_owned()
    };
    let index = (written.index.iter())
        .map(|name| below_root(name, name, "[index.html, index.htm]"))
        .collect();
    let extensions = (written.extensions.iter())
        .map(|end| format!(".{}", below_root(end, end.trim_start_matches('.'), "html")))
        .collect();
    let fallback =
        (written.fallback.as_ref()).map(|path| below_root(path, path.trim_start_matches('/'), "/index.html"));
    let headers = policy::written_edits(
        &written::HeaderEdits {
            set: written.headers.clone(),
            add: None,
            remove: None,
        },
        cx,
    );
    let mut link_targets = Vec::new();
    for folder in written.allow_links_to.iter().flat_map(|all| all.iter()) {
        // It would stand for the folder of the configuration.
        if folder.written.trim().is_empty() {
            cx.error(
                "E0670",
                "`allow_links_to` has an empty entry",
                folder.span,
                "name the folder to which the links lead",
            );
        }
        link_targets.push(folder.path.clone());
    }
    FileRules {
        root: written.root.path.clone(),
        index,
        extensions,
        fallback,
        headers,
        is_precompressed: written.precompressed.value,
        shows_dot_files: written.dot_files.value,
        link_targets,
        charset: charset(&written.charset, cx),
    }
}

fn charset(written: &Sp<Option<String>>, cx: &mut CompileContext<'_>) -> Charset {
    match written.value.as_deref() {
        None => Charset::Off,
        Some("auto") => Charset::Auto,
        Some(name) => {
            let is_token = name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
            if !is_token || matches!(name, "" | "on" | "true") {
                cx.error(
                    "E0670",
                    "`charset` names no encoding",
                    written.span,
                    "a valid value looks like utf-8",
                );
            }
            Charset::Named(name.to_owned())
        }
    }
}

fn check_root(Files { root, .. }: &Files, cx: &mut CompileContext<'_>) {
    if root.written.trim().is_empty() {
        cx.error(
            "E0670",
            "`root` is empty",
            root.span,
            "name the folder that has the files",
        );
    }
}
