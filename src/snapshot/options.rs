//! Optional steps of a route: files, buffers, further fields of templates. Unlike [`EdgeRules`](super::edge::EdgeRules), whose
//! fields are released, these types can grow.
//!
//! Invariant: a route with options has `edge`, so its requests take the general path.

use std::path::PathBuf;
use std::sync::Arc;

use super::Route;
use super::edge::LoginService;
use bellwether_message::edits::HeaderEdits;
use bellwether_message::request_field::RequestField;

/// Optional settings of a route.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RouteOptions {
    /// Folder that is asked before the action. Without a cluster, the action is a direct response that is never sent.
    pub files: Option<Arc<FileRules>>,
    /// Space for requests, if they are buffered.
    pub request_buffer: Option<Arc<BufferSpace>>,
    /// Space for responses, if they are buffered.
    pub response_buffer: Option<Arc<BufferSpace>>,
    /// Fields that the route's templates use.
    pub fields: Vec<RequestField>,
    /// One for each login service in `allow`, in their order; empty if all are asked in the usual way.
    pub questions: Vec<LoginQuestion>,
    /// True if the requests stay out of the access log.
    pub is_unlogged: bool,
    /// Value of `rewrite.https_redirects`.
    pub has_https_redirects: bool,
    /// True if not only browsers get the error page.
    pub has_page_for_all: bool,
    /// Errors of the proxy that the fallback serves beside those of its causes.
    pub fallback_reasons: Vec<bellwether_core::Reason>,
    /// Value of `cache`.
    #[doc(hidden)]
    pub cache: Option<Box<super::cache::CacheRules>>,
}

/// `method` and `headers` of `forward_auth`.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoginQuestion {
    /// Method of the question.
    pub method: http::Method,
    /// Changes to its headers.
    pub headers: HeaderEdits,
}

/// Settings of `files`.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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
#[non_exhaustive]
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
#[non_exhaustive]
pub struct BufferSpace {
    /// Folder of the files.
    pub directory: PathBuf,
    /// Greatest number of bytes in all files of the process.
    pub max_disk: u64,
}

impl Route {
    /// Optional settings; none if the route has none of them.
    #[inline]
    #[must_use]
    pub fn options(&self) -> Option<&RouteOptions> {
        self.failure_when.options.as_deref()
    }

    /// Gives the route its optional settings.
    #[must_use]
    pub fn with_options(mut self, options: RouteOptions) -> Self {
        if options != RouteOptions::default() {
            self.edge.get_or_insert_default();
            self.failure_when.options = Some(Arc::new(options));
        }
        self
    }

    /// What is special about the question to one of the route's own login services.
    #[must_use]
    pub fn question_to(&self, login: &LoginService) -> Option<&LoginQuestion> {
        let logins = self
            .edge
            .as_ref()?
            .allow
            .as_deref()?
            .iter()
            .filter_map(|rule| rule.login.as_ref());
        let (_, question) = logins
            .zip(&self.options()?.questions)
            .find(|(own, _)| std::ptr::eq(*own, login))?;
        Some(question).filter(|question| **question != LoginQuestion::default())
    }

    /// Folder that the route serves.
    #[must_use]
    pub fn files(&self) -> Option<&Arc<FileRules>> {
        self.options()?.files.as_ref()
    }
}
