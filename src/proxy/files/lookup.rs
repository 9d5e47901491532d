//! From a path to the response for its file.

use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use bellwether_headers::Headers;
use bellwether_message::conditions::{NewerCopy, Selection, fails_precondition, select};
use bellwether_message::list;
use bellwether_snapshot::file_aliases::COPIES;
use bellwether_snapshot::files::{Charset, FileRules};
use bellwether_snapshot::own_files::{FileId, OwnFiles};
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};
use percent_encoding::percent_decode_str;

use super::file::{Access, OpenFile};
use super::folder::Folder;

/// Types whose encoding is named in the file or by the page that loads it. A header would overrule that.
const SELF_DESCRIBING: [&str; 4] = ["text/html", "text/css", "text/javascript", "text/xml"];

/// Way in which a path leads to a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FoundBy {
    /// Its own name, an extension, or the fallback.
    Name,
    /// It is the index of the folder.
    Index,
}

/// The file that a response comes from.
#[derive(Debug, Clone)]
pub(super) struct Origin {
    /// Name below the root.
    pub(super) name: String,
    pub(super) id: FileId,
    pub(super) link_target: Option<PathBuf>,
}

impl Origin {
    fn of(name: String, file: &OpenFile) -> Self {
        Self {
            name,
            id: file.id,
            link_target: file.link_target.clone(),
        }
    }
}

pub(super) struct Found {
    pub(super) by: FoundBy,
    /// The file that the path leads to, if the lookup `needs_origin`.
    pub(super) origin: Option<Origin>,
    /// The same for the precompressed copy that is sent in its place.
    pub(super) copy: Option<Origin>,
    pub(super) response: Response<Bytes>,
    /// Content that is streamed, and therefore not in the response.
    pub(super) unread: Option<(OpenFile, Range<u64>)>,
}

/// The search for the file of one request.
pub(super) struct Lookup<'a> {
    pub(super) rules: &'a FileRules,
    pub(super) own_files: &'a OwnFiles,
    pub(super) method: &'a Method,
    pub(super) headers: &'a Headers,
    pub(super) access: Access,
    /// True if the client's connection carries the content unchanged, without TLS or frames.
    pub(super) can_splice: bool,
    /// True if the request has to be authorised by the file that it finds.
    pub(super) needs_origin: bool,
    /// False if the file itself has to be sent, even if it has a precompressed copy.
    pub(super) may_send_copy: bool,
}

impl Lookup<'_> {
    pub(super) fn find(&self, path: &str) -> io::Result<Option<Found>> {
        let mut folder = Folder::open(self.rules, self.own_files, self.access)?;
        if self.needs_origin {
            folder.trace_links();
        }
        let name = name_of(path, self.rules);
        let own = name.iter().flat_map(|name| candidates(name, path, self.rules));
        let fallback = self
            .rules
            .fallback
            .iter()
            .map(|name| (name.into(), FoundBy::Name));
        for (name, by) in own.chain(fallback) {
            if let Some(file) = folder.file(&name)? {
                let copy = self.compressed_copy(&folder, &name)?;
                let (mut origin, mut of_copy) = (None, None);
                if self.needs_origin {
                    origin = Some(Origin::of(name.to_string(), &file));
                    of_copy =
                        (copy.as_ref()).map(|(copy, _, ending)| Origin::of([&*name, ending].concat(), copy));
                }
                let (copy, coding) = copy.map(|(copy, coding, _)| (copy, coding)).unzip();
                let found = self.respond(copy.unwrap_or(file), &name, coding, by)?;
                return Ok(Some(Found {
                    origin,
                    copy: of_copy,
                    ..found
                }));
            }
        }
        Ok(None)
    }

    /// The copy that the client prefers to the file itself, with its coding and its ending.
    fn compressed_copy(
        &self,
        folder: &Folder<'_>,
        name: &str,
    ) -> io::Result<Option<(OpenFile, &'static str, &'static str)>> {
        if !self.rules.is_precompressed || !self.may_send_copy {
            return Ok(None);
        }
        let listed = |coding| list::weight(self.headers, header::ACCEPT_ENCODING, coding);
        let weight = |coding| match listed(coding) {
            None if coding == "gzip" => listed("x-gzip").unwrap_or(0.0),
            weight => weight.unwrap_or(0.0),
        };
        let least = weight("identity").max(f32::MIN_POSITIVE);
        let mut copies = COPIES.map(|(coding, ending)| (weight(coding), coding, ending));
        copies.sort_by(|one, other| other.0.total_cmp(&one.0));
        for (_, coding, ending) in copies.into_iter().filter(|(weight, ..)| *weight >= least) {
            match folder.file(&[name, ending].concat()) {
                Ok(Some(copy)) => return Ok(Some((copy, coding, ending))),
                Err(error) if self.access == Access::Cached => return Err(error),
                // Whatever is wrong with a copy, the file itself will do.
                Ok(None) | Err(_) => {}
            }
        }
        Ok(None)
    }

    fn respond(
        &self,
        file: OpenFile,
        name: &str,
        coding: Option<&'static str>,
        by: FoundBy,
    ) -> io::Result<Found> {
        let length = file.length;
        let mut head = Response::builder().header(header::ETAG, file.tag(self.access)?);
        if let Some(date) = file.date() {
            head = head.header(header::LAST_MODIFIED, httpdate::fmt_http_date(date));
        }
        // `Content-Encoding` is added later, because a compressed copy has fixed bytes and can be served in ranges.
        let validators = head.headers_ref().ok_or(io::ErrorKind::InvalidData)?;
        let (status, part) = match select(self.headers, validators, Some(length), NewerCopy::IsStale) {
            _ if fails_precondition(self.headers, validators) => (StatusCode::PRECONDITION_FAILED, None),
            Selection::Whole => (StatusCode::OK, Some(0..length)),
            Selection::Part(part) => {
                head = head.header(
                    header::CONTENT_RANGE,
                    format!("bytes {}-{}/{length}", part.start, part.end - 1),
                );
                (StatusCode::PARTIAL_CONTENT, Some(part))
            }
            Selection::Unsatisfiable => {
                head = head.header(header::CONTENT_RANGE, format!("bytes */{length}"));
                (StatusCode::RANGE_NOT_SATISFIABLE, None)
            }
            Selection::NotModified => (StatusCode::NOT_MODIFIED, None),
        };
        if let Some(part) = &part {
            head = head
                .header(header::CONTENT_TYPE, content_type(name, &self.rules.charset))
                .header(header::CONTENT_LENGTH, part.end - part.start)
                .header(header::ACCEPT_RANGES, const { HeaderValue::from_static("bytes") });
            if let Some(coding) = coding {
                head = head.header(header::CONTENT_ENCODING, HeaderValue::from_static(coding));
            }
        }
        if self.rules.is_precompressed {
            head = head.header(
                header::VARY,
                const { HeaderValue::from_static("accept-encoding") },
            );
        }
        let (content, unread) = match part.filter(|_| self.method != Method::HEAD) {
            Some(part) if file.is_streamed(&part, self.can_splice) => {
                // Only before the head can a disk that hangs or fails still give an error status.
                file.read(part.start..part.start + 1, self.access)?;
                (Bytes::new(), Some((file, part)))
            }
            Some(part) => (file.read(part, self.access)?, None),
            None => (Bytes::new(), None),
        };
        let response = head.status(status).body(content).map_err(io::Error::other)?;
        Ok(Found {
            by,
            origin: None,
            copy: None,
            response,
            unread,
        })
    }
}

/// The file that a path leads to, or the copy of that file with this `ending`. The fallback does not count.
pub(super) fn identify(
    rules: &FileRules,
    own_files: &OwnFiles,
    access: Access,
    path: &str,
    ending: &str,
) -> io::Result<Option<FileId>> {
    let folder = Folder::open(rules, own_files, access)?;
    let name = name_of(path, rules);
    for (name, _) in name.iter().flat_map(|name| candidates(name, path, rules)) {
        match folder.file(&name)? {
            Some(file) if ending.is_empty() => return Ok(Some(file.id)),
            Some(_) => return Ok(folder.file(&[&*name, ending].concat())?.map(|copy| copy.id)),
            None => {}
        }
    }
    Ok(None)
}

/// Name below the root for the path of a request; none if it is hidden, or no file can have it.
fn name_of(path: &str, rules: &FileRules) -> Option<String> {
    let mut whole = String::with_capacity(path.len());
    for segment in path.split('/').filter(|segment| !segment.is_empty()) {
        let name = percent_decode_str(segment).decode_utf8().ok()?;
        let is_hidden = name.starts_with('.') && name != ".well-known" && !rules.shows_dot_files;
        if is_hidden || name.contains(['/', '\0']) || name == "." || name == ".." {
            return None;
        }
        if !whole.is_empty() {
            whole.push('/');
        }
        whole.push_str(&name);
    }
    Some(whole)
}

/// Names that may serve a path, the best first.
fn candidates<'a>(
    name: &'a str,
    path: &'a str,
    rules: &'a FileRules,
) -> impl Iterator<Item = (Cow<'a, str>, FoundBy)> {
    let extended = rules
        .extensions
        .iter()
        .map(move |end| ([name, end].concat().into(), FoundBy::Name));
    let slash = if name.is_empty() { "" } else { "/" };
    let indexes = rules
        .index
        .iter()
        .map(move |index| ([name, slash, index].concat().into(), FoundBy::Index));
    std::iter::once((Cow::Borrowed(name), FoundBy::Name))
        .chain(extended)
        .take_while(|_| !path.ends_with('/'))
        .chain(indexes)
}

fn content_type(name: &str, charset: &Charset) -> HeaderValue {
    let kind = mime_guess::from_path(name)
        .first_raw()
        .unwrap_or("application/octet-stream");
    let charset = match charset {
        _ if !kind.starts_with("text/") => None,
        Charset::Auto if !SELF_DESCRIBING.contains(&kind) => Some("utf-8"),
        Charset::Named(name) => Some(name.as_str()),
        _ => None,
    };
    charset
        .and_then(|charset| [kind, "; charset=", charset].concat().try_into().ok())
        .unwrap_or_else(|| HeaderValue::from_static(kind))
}
