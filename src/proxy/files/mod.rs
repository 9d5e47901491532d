//! `files` of a route: responses from a folder, after the route's access rules and limits.
//!
//! The worker serves what the kernel has in its caches. Everything else is done again on a thread that may wait for the disk.

pub(crate) mod body;
mod conditions;
mod file;
mod folder;
mod lookup;
mod medium;
mod memo;

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::Poll;

use bellwether_core::Reason;
use bellwether_core::status::Harm;
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};

use self::body::FileBody;
use self::file::Access;
use self::lookup::{Found, FoundBy, Lookup};
use crate::disk::{self, Disk};
use crate::request::Request;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::reply;
use bellwether_route::RequestView;
use bellwether_snapshot::Action;
use bellwether_snapshot::options::FileRules;

/// Responds from the folder; none if the request is for the route's cluster. The content of a large file is left in the context.
pub(crate) async fn serve(
    request: &Request<'_>,
    cx: &mut RequestCx,
    rules: &Arc<FileRules>,
    headers: &Headers,
) -> Result<Option<Response<Bytes>>, Reason> {
    let has_cluster = matches!(request.route.action, Action::Forward(_));
    if !matches!(cx.method, Method::GET | Method::HEAD) || (has_cluster && request.entered.upgrade.is_some())
    {
        return Ok((!has_cluster).then(|| plain(StatusCode::METHOD_NOT_ALLOWED)));
    }
    let found = look_up(request, cx, rules, headers).await?;
    let Some(Found {
        by,
        mut response,
        unread,
    }) = found.or_else(|error| unreadable(cx, rules, &error))?
    else {
        return Ok((!has_cluster).then(|| plain(StatusCode::NOT_FOUND)));
    };
    let body = unread.map(|(file, part)| Box::new(FileBody::new(Disk::of(&rules.root), file, part)));
    let path = request.entered.path();
    let folder = || format!("{}/", path.trim_end_matches('/'));
    match by {
        FoundBy::Name => {}
        // Relative links of the page need the slash.
        FoundBy::Index(_) if !path.ends_with('/') && request.route.path.matches(&folder()) => {
            let query = request.entered.query().map(|query| format!("?{query}"));
            return Ok(Some(reply::redirect(
                StatusCode::MOVED_PERMANENTLY,
                &(folder() + &query.unwrap_or_default()),
            )));
        }
        FoundBy::Index(name) => check_real_path(request, cx, headers, &(folder() + &name))?,
        FoundBy::Extension(end) => check_real_path(request, cx, headers, &format!("{path}{end}"))?,
    }
    if !response.status().is_client_error() {
        rules.headers.apply_with(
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

/// Asks the folder, within the route's `timeout`.
async fn look_up(
    request: &Request<'_>,
    cx: &mut RequestCx,
    rules: &Arc<FileRules>,
    headers: &Headers,
) -> Result<io::Result<Option<Found>>, Reason> {
    let rewritten = request.entered.rewritten(cx, request.route)?;
    let target = rewritten.as_deref().unwrap_or_else(|| request.entered.path());
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    let can_splice = cx.peer.tls.is_none() && cx.version < http::Version::HTTP_2;
    let cached = Lookup {
        rules,
        method: &cx.method,
        headers,
        access: Access::Cached,
        can_splice,
    };
    if let Ok(found) = cached.find(path) {
        return Ok(Ok(found));
    }
    let disk = Disk::of(&rules.root);
    let rules = Arc::clone(rules);
    let method = cx.method.clone();
    let headers = headers.clone();
    let path = path.to_owned();
    let mut call = disk.call(move || {
        let blocking = Lookup {
            rules: &rules,
            method: &method,
            headers: &headers,
            access: Access::Blocking,
            can_splice,
        };
        blocking.find(&path)
    });
    cx.wait_for_service(request.route);
    poll_fn(|task| match call.poll(task) {
        Poll::Ready(found) => Poll::Ready(Ok(found)),
        Poll::Pending => cx.poll_limit(task).map(|limit| Err(limit.reason())),
    })
    .await
}

/// Refuses a file whose own path an earlier route closes.
fn check_real_path(
    request: &Request<'_>,
    cx: &RequestCx,
    headers: &Headers,
    path: &str,
) -> Result<(), Reason> {
    let Request {
        view, route, entered, ..
    } = *request;
    let real = RequestView {
        host: entered.host(),
        path,
        query: entered.query(),
        method: &cx.method,
        headers,
        client_ip: cx.client_ip,
        is_https: cx.is_secure(),
        connection: &view.facts,
    };
    match view.listener() {
        Some(listener) if listener.closes_before(&view.snapshot, route, &real) => Err(Reason::Denied),
        Some(_) | None => Ok(()),
    }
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
