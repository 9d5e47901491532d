//! Authorises a request by the file that it is about to get: it must pass the restrictions of every URL that leads to that file.
//!
//! The routes tell which restricted URLs *may* lead there, and the disk tells which of them do. `/docs` does not lead to
//! `docs/index.html` if there is a `docs.html`, and `/admin` leads to `Admin.html` only on a file system that ignores case.
//!
//! Invariant: a restriction is dropped only if the disk shows that its URL leads elsewhere. After an error, or if the file has
//! been replaced meanwhile, it applies.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bellwether_core::Reason;
use bytes::Bytes;
use http::Response;

use super::file::Access;
use super::folder::{Folder, LEADS_OUT};
use super::lookup::{self, Origin};
use crate::request::cx::RequestCx;
use crate::request::{Request, further};
use bellwether_headers::Headers;
use bellwether_route::RequestView;
use bellwether_snapshot::file_aliases::FileAlias;
use bellwether_snapshot::files::FileRules;
use bellwether_snapshot::own_files::OwnFiles;

/// True if a restriction of the request's listener can apply to one URL of a file and not to another.
pub(super) fn can_matter(request: &Request<'_>) -> bool {
    (request.view.listener()).is_some_and(|listener| listener.served_folders.is_some())
}

/// The restricted URLs that lead to a file, one for each route.
pub(super) async fn of(
    request: &Request<'_>,
    cx: &mut RequestCx,
    rules: &Arc<FileRules>,
    headers: &Headers,
    file: &Origin,
) -> Result<Vec<Arc<FileAlias>>, Reason> {
    let mut confirmed: Vec<Arc<FileAlias>> = Vec::new();
    for alias in candidates(request, cx, headers, file) {
        if confirmed.iter().any(|known| known.route == alias.route) {
            continue;
        }
        let alias = Arc::new(alias);
        let compare = {
            let (alias, rules, file) = (Arc::clone(&alias), Arc::clone(rules), file.clone());
            let own_files = Arc::clone(&request.view.snapshot.own_files);
            move |access| leads_to(&alias, &rules, &own_files, &file, access)
        };
        let compared = super::on_disk(request, cx, &alias.files.root, compare).await?;
        if compared.unwrap_or(true) {
            confirmed.push(alias);
        }
    }
    Ok(confirmed)
}

/// True if a precompressed copy has a restriction that its original, which has these `aliases`, does not have. A blocked URL does
/// not count, because sites commonly block direct requests for their copies.
pub(super) fn restrict_copy(
    request: &Request<'_>,
    cx: &RequestCx,
    headers: &Headers,
    copy: &Origin,
    aliases: &[Arc<FileAlias>],
) -> bool {
    let is_new = |alias: &FileAlias| aliases.iter().all(|known| known.route != alias.route);
    (candidates(request, cx, headers, copy).iter()).any(|alias| !alias.is_blocked && is_new(alias))
}

/// Applies the restrictions of these URLs. Returns none if the request may have the file.
pub(super) async fn check(
    request: &Request<'_>,
    cx: &mut RequestCx,
    aliases: &[Arc<FileAlias>],
    headers: &mut Headers,
) -> Option<Result<Response<Bytes>, Reason>> {
    if let Some(alias) = aliases.iter().find(|alias| alias.is_blocked) {
        name_in_log(request, cx, alias);
        return Some(Err(Reason::Denied));
    }
    for alias in aliases {
        // Rate limits and authentication services see the URL that they are configured for.
        let entered = &request.entered.with_path(&alias.path);
        let ended = further::check(&Request { entered, ..*request }, cx, &[alias.route], headers).await;
        if ended.is_some() {
            name_in_log(request, cx, alias);
            return ended;
        }
    }
    None
}

/// Says which route has refused the request, because the access log shows only the open route that it took.
fn name_in_log(request: &Request<'_>, cx: &mut RequestCx, alias: &FileAlias) {
    if let (None, Some(route)) = (&cx.refusal.detail, request.view.route(alias.route)) {
        cx.refusal.detail = Some(format!("route `{}` restricts another URL of this file", route.name).into());
    }
}

fn candidates(request: &Request<'_>, cx: &RequestCx, headers: &Headers, file: &Origin) -> Vec<FileAlias> {
    let Request {
        view, route, entered, ..
    } = *request;
    let Some(listener) = view.listener() else {
        return Vec::new();
    };
    let asked = RequestView {
        host: entered.host(),
        path: entered.path(),
        query: entered.query(),
        method: &cx.method,
        headers,
        client_ip: cx.client_ip,
        is_https: cx.is_secure(),
        connection: &view.facts,
    };
    listener.restricted_aliases(
        &view.snapshot,
        route,
        &asked,
        &file.name,
        file.link_target.as_deref(),
    )
}

/// True unless `alias` leads elsewhere than to `file`, which was found in the folder `rules`.
fn leads_to(
    alias: &FileAlias,
    rules: &FileRules,
    own_files: &OwnFiles,
    file: &Origin,
    access: Access,
) -> io::Result<bool> {
    let is_absence = |error: &io::Error| {
        matches!(
            error.kind(),
            ErrorKind::NotFound | ErrorKind::NotADirectory | LEADS_OUT
        )
    };
    let found = match lookup::identify(&alias.files, own_files, access, &alias.target, alias.ending) {
        Err(error) if access == Access::Blocking && is_absence(&error) => None,
        found => found?,
    };
    if found == Some(file.id) {
        return Ok(true);
    }
    // During a deployment, the URL may have found the successor of the very same file.
    let current = Folder::open(rules, own_files, access)?.file(&file.name)?;
    Ok(current.is_none_or(|current| current.id != file.id))
}
