//! Optional settings of a route: `files`, `buffer`, and what its templates need.

use std::sync::Arc;

use super::{CompileContext, policy};
use bellwether_config::content::Files;
use bellwether_config::policy::{PageClients, Policy};
use bellwether_config::{Diagnostic, Sp, route as written};
use bellwether_message::request_field::RequestField;
use bellwether_snapshot::options::{BufferSpace, Charset, FileRules, RouteOptions};
use bellwether_snapshot::shares::Share;
use bellwether_snapshot::{Action, FallbackTo, Route, Target};

/// Completes a compiled route.
pub(super) fn add(
    route: Route,
    written: &written::Route,
    policy: &Policy,
    cx: &mut CompileContext<'_>,
) -> Route {
    let mut options = RouteOptions::default();
    options.files = (written.files.as_ref()).map(|folder| Arc::new(files(folder, &route.action, cx)));
    // Transactions and copies read their requests to the end themselves.
    if let (Some(buffer), Action::Forward(target)) = (&policy.buffer.value, &route.action) {
        let runtime = &cx.document.effective.runtime.buffer;
        let mut space = BufferSpace::default();
        (space.directory, space.max_disk) = (runtime.folder(), runtime.max_disk.0);
        let space = Arc::new(space);
        options.request_buffer =
            (buffer.requests.value && !matches!(target, Target::Replicated(_))).then(|| Arc::clone(&space));
        options.response_buffer = buffer.responses.value.then_some(space);
    }
    let of_files = options
        .files
        .iter()
        .flat_map(|files| files.headers.request_fields());
    for field in fields(&route).into_iter().chain(of_files) {
        if !options.fields.contains(field) {
            options.fields.push(field.clone());
        }
    }
    if !cx.login_clusters.is_empty() {
        options.questions = super::allow::questions(&policy.allow, cx);
    }
    options.cache = super::cache::rules(&route, written, policy, cx).map(Box::new);
    options.is_unlogged = !policy.access_log.value;
    options.has_https_redirects =
        (written.rewrite.as_ref()).is_some_and(|rewrite| rewrite.https_redirects.value);
    if let Some(fallback) = &policy.fallback.value {
        options.fallback_reasons = super::policy::fallback_reasons(fallback);
    }
    options.has_page_for_all =
        (policy.fallback.value.as_ref()).is_some_and(|fallback| fallback.clients.value == PageClients::All);
    route.with_options(options)
}

/// Fields of all templates in a route.
fn fields(route: &Route) -> Vec<&RequestField> {
    let mut all: Vec<_> = route.request_headers.request_fields().collect();
    all.extend(route.response_headers.request_fields());
    all.extend(route.rewrite.iter().flat_map(|rewrite| rewrite.request_fields()));
    if let Some(FallbackTo::Direct(page)) = route.fallback.as_ref().map(|fallback| &fallback.to) {
        all.extend(page.request_fields());
    }
    match &route.action {
        Action::Redirect(redirect) => all.extend(redirect.request_fields()),
        Action::Direct(direct) => all.extend(direct.request_fields()),
        Action::Forward(Target::Shares(shares)) => {
            for share in &shares.entries {
                if let Share::Cluster {
                    request_headers,
                    response_headers,
                    ..
                } = share
                {
                    all.extend(
                        request_headers
                            .request_fields()
                            .chain(response_headers.request_fields()),
                    );
                }
            }
        }
        Action::Forward(_) | Action::AcmeChallenge(_) | Action::Transaction(_) => {}
    }
    all
}

fn files(written: &Files, action: &Action, cx: &mut CompileContext<'_>) -> FileRules {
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
    let mut rules = FileRules::default();
    rules.root.clone_from(&written.root.path);
    rules.index = (written.index.iter())
        .map(|name| below_root(name, name, "[index.html, index.htm]"))
        .collect();
    rules.extensions = (written.extensions.iter())
        .map(|end| format!(".{}", below_root(end, end.trim_start_matches('.'), "html")))
        .collect();
    rules.fallback =
        (written.fallback.as_ref()).map(|path| below_root(path, path.trim_start_matches('/'), "/index.html"));
    rules.headers = policy::written_edits(
        &written::HeaderEdits {
            set: written.headers.clone(),
            add: None,
            remove: None,
        },
        cx,
    );
    rules.is_precompressed = written.precompressed.value;
    rules.shows_dot_files = written.dot_files.value;
    for folder in written.later().allow_links_to.iter().flat_map(|all| all.iter()) {
        // It would stand for the folder of the configuration.
        if folder.written.trim().is_empty() {
            cx.error(
                "E0670",
                "`allow_links_to` has an empty entry",
                folder.span,
                "name the folder to which the links lead",
            );
        }
        rules.link_targets.push(folder.path.clone());
    }
    rules.charset = charset(&written.later().charset, cx);
    rules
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
        return cx.error(
            "E0670",
            "`root` is empty",
            root.span,
            "name the folder that has the files",
        );
    }
    let own = cx
        .out
        .sources
        .of(root.span)
        .and_then(|source| std::path::absolute(source.path.as_ref()?).ok());
    if own.is_some_and(|own| own.starts_with(&root.path)) {
        cx.out.push(
            Diagnostic::warning("W0670", "clients could download this configuration")
                .at(root.span, "the configuration file is inside this folder")
                .help("keep the public files in a folder of their own"),
        );
    }
}
