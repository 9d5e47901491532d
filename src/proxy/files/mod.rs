//! `files` of a route: responses from a folder, after the route's access rules and limits.
//!
//! The worker serves what the kernel has in its caches. Everything else is done again on a thread that may wait for the disk.

mod aliases;
pub(crate) mod body;
mod file;
mod folder;
mod lookup;
mod medium;
mod memo;

use std::borrow::Cow;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;

use bellwether_core::Reason;
use bellwether_core::status::Harm;
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};

use self::body::FileBody;
use self::file::Access;
use self::lookup::{Found, FoundBy, Lookup};
use crate::disk::{self, Disk, DiskCall};
use crate::request::Request;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::reply;
use bellwether_snapshot::Action;
use bellwether_snapshot::files::FileRules;

/// Responds from the folder; none if the request is for the route's cluster. The content of a large file is left in the context.
pub(crate) async fn serve(
    request: &Request<'_>,
    cx: &mut RequestCx,
    rules: &Arc<FileRules>,
    headers: &mut Headers,
) -> Result<Option<Response<Bytes>>, Reason> {
    let has_cluster = matches!(request.route.action, Action::Forward(_));
    if !matches!(cx.method, Method::GET | Method::HEAD) || (has_cluster && request.entered.upgrade.is_some())
    {
        return Ok((!has_cluster).then(|| plain(StatusCode::METHOD_NOT_ALLOWED)));
    }
    let mut may_send_copy = true;
    let (found, aliases) = loop {
        let found = look_up(request, cx, rules, headers, may_send_copy).await?;
        let Some(found) = found.or_else(|error| unreadable(cx, rules, &error))? else {
            let goes_on = has_cluster && !request.entered.is_only_for_file;
            return Ok((!goes_on).then(|| plain(StatusCode::NOT_FOUND)));
        };
        if found.by == FoundBy::Index
            && let Some(redirect) = redirect_to_folder(request)
        {
            return Ok(Some(redirect));
        }
        let aliases = match &found.origin {
            Some(file) => aliases::of(request, cx, rules, headers, file).await?,
            None => Vec::new(),
        };
        match &found.copy {
            Some(copy) if aliases::restrict_copy(request, cx, headers, copy, &aliases) => {
                may_send_copy = false;
            }
            Some(_) | None => break (found, aliases),
        }
    };
    if !aliases.is_empty()
        && let Some(ended) = Box::pin(aliases::check(request, cx, &aliases, headers)).await
    {
        return ended.map(Some);
    }
    let Found {
        mut response, unread, ..
    } = found;
    let body = unread.map(|(file, part)| Box::new(FileBody::new(Arc::clone(rules), file, part)));
    if !response.status().is_client_error() {
        rules.headers.apply(
            response.headers_mut(),
            &request.template_values(cx),
            cx.request_values(),
        );
    }
    if let Some(edge) = &mut cx.edge {
        edge.file = body;
    }
    Ok(Some(response))
}

/// True if the folder of the request's route has a response for it.
pub(crate) async fn has_file(request: &Request<'_>, cx: &mut RequestCx) -> Result<bool, Reason> {
    let Some(rules) = request.route.files() else {
        return Ok(false);
    };
    if rules.fallback.is_some() {
        return Ok(true);
    }
    let path = target(request, cx)?.into_owned();
    let folder = Arc::clone(rules);
    let own_files = Arc::clone(&request.view.snapshot.own_files);
    let identify = move |access| lookup::identify(&folder, &own_files, access, &path, "");
    Ok(matches!(
        on_disk(request, cx, &rules.root, identify).await?,
        Ok(Some(_))
    ))
}

/// Adds the trailing slash to a request for a folder, because the relative links of its index need it.
fn redirect_to_folder(request: &Request<'_>) -> Option<Response<Bytes>> {
    let path = request.entered.path();
    if path.ends_with('/') {
        return None;
    }
    let mut location = format!("{path}/");
    if !request.route.path.matches(&location) {
        return None;
    }
    location.extend(request.entered.query().into_iter().flat_map(|query| ["?", query]));
    Some(reply::redirect(StatusCode::MOVED_PERMANENTLY, &location))
}

/// The path that is looked up in the folder.
fn target<'a>(request: &Request<'a>, cx: &mut RequestCx) -> Result<Cow<'a, str>, Reason> {
    let Some(mut rewritten) = request.entered.rewritten(cx, request.route)? else {
        return Ok(Cow::Borrowed(request.entered.path()));
    };
    rewritten.truncate(rewritten.find('?').unwrap_or(rewritten.len()));
    Ok(Cow::Owned(rewritten))
}

/// Asks the folder, within the route's `timeout`.
async fn look_up(
    request: &Request<'_>,
    cx: &mut RequestCx,
    rules: &Arc<FileRules>,
    headers: &Headers,
    may_send_copy: bool,
) -> Result<io::Result<Option<Found>>, Reason> {
    let path = target(request, cx)?;
    let needs_origin = aliases::can_matter(request);
    let can_splice = cx.peer.tls.is_none() && cx.version < http::Version::HTTP_2;
    let own_files = &request.view.snapshot.own_files;
    let cached = Lookup {
        rules,
        own_files,
        method: &cx.method,
        headers,
        access: Access::Cached,
        can_splice,
        needs_origin,
        may_send_copy,
    };
    if let Ok(found) = cached.find(&path) {
        return Ok(Ok(found));
    }
    let disk = Disk::of(&rules.root);
    let rules = Arc::clone(rules);
    let own_files = Arc::clone(own_files);
    let method = cx.method.clone();
    let headers = headers.clone();
    let path = path.into_owned();
    let call = disk.call(move || {
        let blocking = Lookup {
            rules: &rules,
            own_files: &own_files,
            method: &method,
            headers: &headers,
            access: Access::Blocking,
            can_splice,
            needs_origin,
            may_send_copy,
        };
        blocking.find(&path)
    });
    wait_for(request, cx, call).await
}

/// Does some work in a folder: at once if the kernel's caches suffice, and otherwise on a thread that may wait.
async fn on_disk<T: Send + 'static>(
    request: &Request<'_>,
    cx: &mut RequestCx,
    root: &Path,
    work: impl Fn(Access) -> io::Result<T> + Send + 'static,
) -> Result<io::Result<T>, Reason> {
    if let Ok(done) = work(Access::Cached) {
        return Ok(Ok(done));
    }
    let call = Disk::of(root).call(move || work(Access::Blocking));
    wait_for(request, cx, call).await
}

async fn wait_for<T>(
    request: &Request<'_>,
    cx: &mut RequestCx,
    mut call: DiskCall<T>,
) -> Result<io::Result<T>, Reason> {
    cx.wait_for_service(request.route);
    poll_fn(|task| match call.poll(task) {
        Poll::Ready(found) => Poll::Ready(Ok(found)),
        Poll::Pending => cx.poll_limit(task).map(|limit| Err(limit.reason())),
    })
    .await
}

/// Reports an error of the folder. To the client, a missing root and a link that leads out are no file.
fn unreadable(cx: &mut RequestCx, rules: &FileRules, error: &io::Error) -> Result<Option<Found>, Reason> {
    disk::warn(cx, &rules.root, "a file cannot be served", error);
    let has_cluster = cx
        .route()
        .is_some_and(|route| !route.action.clusters().is_empty());
    // A single file that is missing is no error, so only the root can be.
    let is_missing = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    if !has_cluster && (is_missing || error.kind() == ErrorKind::PermissionDenied) {
        let folder = || cx.view.snapshot.mask.quotation(&rules.root.to_string_lossy());
        cx.note_harm(Harm::NoFolder, || {
            format!("{}, or a file in it, cannot be opened: {error}", folder())
        });
    }
    if error.kind() == folder::LEADS_OUT {
        cx.note_harm(Harm::LinkLeadsOut, || {
            cx.view
                .snapshot
                .mask
                .quotation(&format!("{}, {error}", rules.root.display()))
        });
    }
    let reason = match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory | folder::LEADS_OUT => return Ok(None),
        // A folder with wrong rights must not take the application's pages along.
        ErrorKind::PermissionDenied if has_cluster => return Ok(None),
        ErrorKind::PermissionDenied => Reason::Denied,
        ErrorKind::ResourceBusy => Reason::Overload,
        _ => Reason::Internal,
    };
    cx.refusal.detail = Some(format!("the file cannot be read: {error}").into());
    cx.refusal.is_about_request = true;
    Err(reason)
}

fn plain(status: StatusCode) -> Response<Bytes> {
    let mut response = Response::new(format!("{status}\n").into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    if status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
    }
    response
}
