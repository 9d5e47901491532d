//! Filters of rules and of backends.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Findings;
use super::share::Action;
use crate::api::{self, Filter};
use crate::backend::{Scope, Usage};
use crate::host;
use crate::objects::Object;
use crate::status::Fault;
use crate::yaml::{Keys, keys, literal, set_within};

/// Applies filters to the action of one rule.
pub(super) struct Filters<'f> {
    pub(super) route: &'f Object,
    /// For the clusters of mirrors.
    pub(super) usage: &'f Usage,
    pub(super) action: &'f mut Action,
    pub(super) findings: &'f mut Findings,
}

impl Filters<'_> {
    /// Returns the edits of headers, which belong to the rule or to a backend. All else goes into the action, so it is possible
    /// only for filters that see all requests of the rule.
    pub(super) fn apply(
        &mut self,
        all: &[Filter],
        sees_all: bool,
        scope: &mut Scope<'_, '_>,
    ) -> Result<Keys, Fault> {
        let mut edits = Keys::new();
        for filter in all {
            let kind = filter.r#type.as_str();
            let missing = || Fault::unsupported(format!("the filter {kind} has no settings"));
            match kind {
                "RequestHeaderModifier" => {
                    let mut written =
                        header_edits(filter.request_header_modifier.as_deref().ok_or_else(missing)?);
                    let set = written.get_mut("set").and_then(Value::as_object_mut);
                    if let Some(host) = set.filter(|_| sees_all).and_then(|set| set.shift_remove("host")) {
                        self.rewrite("host", host);
                    }
                    once(&mut edits, "request_headers", written.into())?;
                }
                "ResponseHeaderModifier" => {
                    let written =
                        header_edits(filter.response_header_modifier.as_deref().ok_or_else(missing)?);
                    once(&mut edits, "response_headers", written.into())?;
                }
                "RequestRedirect" | "URLRewrite" | "RequestMirror" | "CORS" if !sees_all => {
                    return Err(Fault::unsupported(format!(
                        "{kind} is not possible on one of several backends"
                    )));
                }
                "RequestRedirect" => {
                    self.redirect(filter.request_redirect.as_deref().ok_or_else(missing)?)?;
                }
                "URLRewrite" => {
                    for (key, value) in url(filter.url_rewrite.as_deref().ok_or_else(missing)?)? {
                        self.rewrite(&key, value);
                    }
                }
                "RequestMirror" => self.mirror(filter.request_mirror.as_deref().ok_or_else(missing)?, scope),
                "CORS" => {
                    let written = filter.cors.as_deref().ok_or_else(missing)?;
                    once(&mut self.action.keys, "cors", cors(written))?;
                }
                "ExtensionRef" => {
                    let message =
                        "ExtensionRef is not supported; a BellwetherPolicy names the route in `targetRefs`";
                    self.findings
                        .resolved::<()>(Err(Fault::new("InvalidKind", message)));
                    return Err(Fault::unsupported(message));
                }
                _ => return Err(Fault::unsupported(format!("the filter {kind} is not supported"))),
            }
        }
        if self.action.keys.contains_key("redirect") && self.action.keys.contains_key("rewrite") {
            return Err(Fault::new(
                "IncompatibleFilters",
                "a request cannot be both redirected and rewritten",
            ));
        }
        Ok(edits)
    }

    fn rewrite(&mut self, key: &str, value: Value) {
        set_within(&mut self.action.keys, "rewrite", key, value);
        // Gateway API leaves redirects and cookies of the backend as they are.
        set_within(&mut self.action.keys, "rewrite", "responses", "off");
    }

    fn redirect(&mut self, written: &api::UrlChange) -> Result<(), Fault> {
        let mut redirect = url(written)?;
        redirect.extend(
            written
                .scheme
                .iter()
                .map(|scheme| ("scheme".to_owned(), json!(scheme))),
        );
        redirect.extend(written.port.map(|port| ("port".to_owned(), json!(port))));
        redirect.insert("status".to_owned(), json!(written.status_code.unwrap_or(302)));
        self.action.keeps_port = written.scheme.is_none() && written.port.is_none();
        once(&mut self.action.keys, "redirect", redirect.into())
    }

    /// A mirror whose backend is missing is left out, and the rule goes on.
    fn mirror(&mut self, written: &api::Mirror, scope: &mut Scope<'_, '_>) {
        let Some(cluster) =
            self.findings
                .resolved(scope.backend(self.route, &written.backend_ref, self.usage))
        else {
            return;
        };
        let (part, whole) = match &written.fraction {
            Some(fraction) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
            None => (written.percent.unwrap_or(100), 100),
        };
        let millionths = u64::from(part) * 1_000_000 / u64::from(whole.max(1));
        if millionths == 0 {
            return;
        }
        let mut mirror = json!({ "cluster": self.action.needs.cluster(cluster) });
        if millionths < 1_000_000 {
            let number = format!("{}.{:04}", millionths / 10_000, millionths % 10_000);
            mirror["percent"] = json!(format!("{}%", number.trim_end_matches('0').trim_end_matches('.')));
        }
        if let Value::Array(all) = self.action.keys.entry("mirror").or_insert_with(|| json!([])) {
            all.push(mirror);
        }
    }
}

fn once(keys: &mut Keys, key: &str, value: Value) -> Result<(), Fault> {
    match keys.insert(key.to_owned(), value) {
        Some(_) => Err(Fault::new(
            "IncompatibleFilters",
            format!("two filters say what `{key}` should be"),
        )),
        None => Ok(()),
    }
}

fn header_edits(written: &api::HeaderFilter) -> Keys {
    let mut edits = Keys::new();
    for (key, pairs) in [("set", &written.set), ("add", &written.add)] {
        // Of equal names the first is valid.
        let values = pairs
            .iter()
            .rev()
            .map(|pair| (pair.name.to_ascii_lowercase(), literal(&pair.value)));
        if !pairs.is_empty() {
            edits.insert(key.to_owned(), json!(values.collect::<BTreeMap<_, _>>()));
        }
    }
    if !written.remove.is_empty() {
        edits.insert("remove".to_owned(), json!(written.remove));
    }
    edits
}

/// Host and path of a redirect or rewrite.
fn url(written: &api::UrlChange) -> Result<Keys, Fault> {
    let mut url = Keys::new();
    if let Some(name) = &written.hostname {
        if !host::is_name(name) && name.parse::<std::net::Ipv4Addr>().is_err() {
            return Err(Fault::unsupported(format!("`{name}` is not a host name")));
        }
        url.insert("host".to_owned(), json!(name));
    }
    if let Some(change) = &written.path {
        let (key, path) = match change.r#type.as_str() {
            "ReplaceFullPath" => ("path", &change.replace_full_path),
            "ReplacePrefixMatch" => ("path_prefix", &change.replace_prefix_match),
            other => {
                return Err(Fault::unsupported(format!(
                    "`{other}` is not a known change of a path"
                )));
            }
        };
        // A URL cannot have braces, and without them the path is no template.
        let path = path.replace('{', "%7B").replace('}', "%7D");
        url.insert(key.to_owned(), json!(if path.is_empty() { "/" } else { &path }));
    }
    Ok(url)
}

fn cors(written: &api::Cors) -> Value {
    let has_any = |list: &[String]| list.iter().any(|item| item == "*");
    if written.allow_origins.is_empty() {
        return false.into();
    }
    let mut cors = keys(json!({
        "origins": written.allow_origins,
        "methods": written.allow_methods,
        "max_age": format!("{}s", written.max_age.unwrap_or(5)),
    }));
    if written.allow_methods.is_empty() {
        cors.insert("methods".to_owned(), json!(["GET", "HEAD", "POST"]));
    }
    if !has_any(&written.allow_headers) {
        cors.insert("headers".to_owned(), json!(written.allow_headers));
    }
    if !written.expose_headers.is_empty() {
        cors.insert("expose".to_owned(), json!(written.expose_headers));
    }
    // Written even if false, or that of a policy would apply.
    cors.insert("credentials".to_owned(), written.allow_credentials.into());
    if written.allow_credentials && has_any(&written.allow_origins) {
        cors.insert("insecure_any_origin".to_owned(), true.into());
    }
    cors.into()
}
