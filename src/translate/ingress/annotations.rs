//! The annotations of ingress-nginx.
//!
//! One that is not known gets an Event. If it may restrict access, or if a known one has a value that cannot be honoured, the
//! Ingress is closed: serving it without would open the service, or send it what it does not expect.

use serde_json::{Value, json};

use crate::backend::{Port, Scope, Usage};
use crate::kind::Name;
use crate::objects::Object;
use crate::policy;
use crate::route::share::Needs;
use crate::yaml::{Keys, keys, literal, set_within};

const PREFIX: &str = "nginx.ingress.kubernetes.io/";
const KNOWN: &str = "ssl-redirect force-ssl-redirect ssl-passthrough rewrite-target use-regex upstream-vhost \
    proxy-body-size proxy-connect-timeout proxy-read-timeout proxy-send-timeout backend-protocol enable-cors \
    cors-allow-origin cors-allow-methods cors-allow-headers cors-expose-headers cors-allow-credentials cors-max-age \
    whitelist-source-range allowlist-source-range auth-url auth-signin auth-response-headers auth-type auth-secret \
    auth-secret-type satisfy affinity session-cookie-name session-cookie-max-age canary canary-weight \
    canary-weight-total canary-by-header canary-by-header-value canary-by-header-pattern";
/// Parts of the names of annotations that may keep somebody out, or verify a backend.
const RESTRICTING: [&str; 8] = [
    "auth",
    "snippet",
    "modsecurity",
    "owasp",
    "denylist",
    "blacklist",
    "source-range",
    "proxy-ssl",
];
/// Although they have such a part.
const HARMLESS: [&str; 4] = [
    "auth-realm",
    "auth-cache-",
    "auth-keepalive",
    "enable-global-auth",
];

#[derive(Clone, Copy)]
pub(super) struct Annotations<'a>(pub(super) &'a Object);

/// What the annotations mean for every path of the Ingress.
#[derive(Default)]
pub(super) struct Settings {
    pub(super) route: Keys,
    pub(super) usage: Usage,
    pub(super) needs: Needs,
}

impl<'a> Annotations<'a> {
    pub(super) fn get(self, name: &str) -> Option<&'a str> {
        self.0
            .annotations
            .get(&format!("{PREFIX}{name}"))
            .map(|value| value.trim())
    }

    /// In the spellings that ingress-nginx takes.
    pub(super) fn flag(self, name: &str) -> Option<bool> {
        match self.get(name)?.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => Some(true),
            "false" | "f" | "0" => Some(false),
            _ => None,
        }
    }

    pub(super) fn number(self, name: &str) -> Result<Option<u32>, String> {
        let parse = |text: &str| {
            text.trim_end_matches('s')
                .parse()
                .map_err(|error| format!("`{name}`: {error}"))
        };
        self.get(name).map(parse).transpose()
    }

    fn list(self, name: &str) -> Option<Vec<&'a str>> {
        Some(
            self.get(name)?
                .split(',')
                .map(str::trim)
                .filter(|item| !item.is_empty())
                .collect(),
        )
    }

    pub(super) fn unknown(self) -> impl Iterator<Item = &'a str> {
        let names = self
            .0
            .annotations
            .keys()
            .filter_map(|name| name.strip_prefix(PREFIX));
        names.filter(|name| !KNOWN.split(' ').any(|known| known == *name))
    }

    pub(super) fn settings(self, scope: &mut Scope<'_, '_>) -> Result<Settings, String> {
        if let Some(name) = self
            .unknown()
            .find(|name| restricts(name) && self.flag(name) != Some(false))
        {
            return Err(format!("`{name}` may restrict access, and is not supported"));
        }
        let mut settings = Settings::default();
        self.limits(&mut settings)?;
        self.backend(&mut settings)?;
        self.cors(&mut settings.route)?;
        self.access(&mut settings, scope)?;
        let mut checked = settings.usage.preferred.clone();
        checked.shift_remove("tls");
        scope.lookup.memory.checker.cluster(&checked)?;
        Ok(settings)
    }

    fn limits(self, settings: &mut Settings) -> Result<(), String> {
        if let Some(size) = self.get("proxy-body-size") {
            let digits = size.trim_end_matches(char::is_alphabetic);
            let unit = match size[digits.len()..].to_ascii_lowercase().as_str() {
                "" => "B",
                "k" => "KiB",
                "m" => "MiB",
                "g" => "GiB",
                _ => return Err(format!("`proxy-body-size`: `{size}` is not a size")),
            };
            let limit = if digits == "0" {
                json!(false)
            } else {
                json!(format!("{digits}{unit}"))
            };
            settings.route.insert("max_body_size".to_owned(), limit);
        }
        // nginx has one for each direction, of 60 s unless it is written; the proxy has one for both.
        let read = self.number("proxy-read-timeout")?;
        if let Some(time) = read.or(self.number("proxy-send-timeout")?.filter(|send| *send > 60)) {
            settings.route.insert("timeout".to_owned(), seconds(time));
            settings.route.insert("idle_timeout".to_owned(), seconds(time));
        }
        if let Some(time) = self.number("proxy-connect-timeout")?.filter(|time| *time > 0) {
            settings
                .usage
                .preferred
                .insert("connect_timeout".to_owned(), seconds(time));
        }
        Ok(())
    }

    fn backend(self, settings: &mut Settings) -> Result<(), String> {
        let cluster = &mut settings.usage.preferred;
        let protocol = self
            .get("backend-protocol")
            .unwrap_or("HTTP")
            .to_ascii_uppercase();
        if !["HTTP", "HTTPS", "GRPC", "GRPCS"].contains(&protocol.as_str()) {
            return Err(format!("`backend-protocol: {protocol}` is not supported"));
        }
        if protocol.starts_with("GRPC") {
            cluster.insert("protocol".to_owned(), "http2".into());
        }
        // As ingress-nginx does. A BackendTLSPolicy replaces this.
        if protocol.ends_with('S') {
            cluster.insert("tls".to_owned(), json!({ "insecure_skip_verify": true }));
        }
        if self.get("affinity") == Some("cookie") {
            set_within(
                cluster,
                "sticky",
                "cookie",
                self.get("session-cookie-name").unwrap_or("INGRESSCOOKIE"),
            );
            if let Some(time) = self.number("session-cookie-max-age")?.filter(|time| *time > 0) {
                set_within(cluster, "sticky", "ttl", seconds(time));
            }
        }
        if let Some(host) = self.get("upstream-vhost") {
            without_variables("upstream-vhost", host)?;
            set_within(&mut settings.route, "rewrite", "host", literal(host));
            set_within(&mut settings.route, "rewrite", "responses", "off");
        }
        Ok(())
    }

    fn cors(self, route: &mut Keys) -> Result<(), String> {
        if self.flag("enable-cors") != Some(true) {
            return Ok(());
        }
        let origins = self.list("cors-allow-origin").unwrap_or_else(|| vec!["*"]);
        let methods = self.list("cors-allow-methods");
        let mut cors = keys(json!({
            // Browsers send no credentials to `*`, whatever ingress-nginx answers.
            "credentials": self.flag("cors-allow-credentials") != Some(false) && !origins.contains(&"*"),
            "origins": origins,
            "methods": methods.unwrap_or_else(|| vec!["GET", "PUT", "POST", "DELETE", "PATCH", "OPTIONS"]),
            "max_age": format!("{}s", self.number("cors-max-age")?.unwrap_or(86_400).min(86_400)),
        }));
        for (annotation, key) in [
            ("cors-allow-headers", "headers"),
            ("cors-expose-headers", "expose"),
        ] {
            cors.extend(self.list(annotation).map(|names| (key.to_owned(), json!(names))));
        }
        route.insert("cors".to_owned(), cors.into());
        Ok(())
    }

    fn access(self, settings: &mut Settings, scope: &mut Scope<'_, '_>) -> Result<(), String> {
        let mut conditions = Keys::new();
        if let Some(ranges) = self
            .list("allowlist-source-range")
            .or_else(|| self.list("whitelist-source-range"))
        {
            conditions.insert("client_ip".to_owned(), json!(ranges));
        }
        match (
            self.get("auth-type"),
            self.get("auth-secret"),
            self.get("auth-secret-type"),
        ) {
            (None, None, _) => {}
            (Some("basic"), Some(secret), None | Some("auth-file")) => {
                let own = secret.strip_prefix(&format!("{}/", self.0.namespace()));
                let file = policy::users(self.0, own.unwrap_or(secret), scope)?;
                conditions.insert("users".to_owned(), file.path());
                settings.needs.files.push(file);
            }
            _ => {
                return Err(
                    "only `auth-type: basic` with an `auth-secret` of the type auth-file is supported"
                        .to_owned(),
                );
            }
        }
        if let Some(url) = self.get("auth-url") {
            conditions.insert(
                "forward_auth".to_owned(),
                self.login(url, &mut settings.needs, scope)?,
            );
        }
        if conditions.is_empty() {
            return Ok(());
        }
        let allow = match self.get("satisfy") {
            Some("any") => conditions
                .into_iter()
                .map(|(key, value)| json!({ key: value }))
                .collect(),
            _ => conditions.into(),
        };
        settings.route.insert("allow".to_owned(), allow);
        Ok(())
    }

    /// Only Services can be asked: any other address would let the author of an Ingress send requests from the proxy.
    fn login(self, url: &str, needs: &mut Needs, scope: &mut Scope<'_, '_>) -> Result<Value, String> {
        let wrong = || format!("`auth-url` must be http://SERVICE.NAMESPACE.svc:PORT/PATH, not `{url}`");
        without_variables("auth-url", url)?;
        let rest = url.strip_prefix("http://").ok_or_else(wrong)?;
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
        let service = match host.split('.').collect::<Vec<_>>()[..] {
            [name, namespace] | [name, namespace, "svc", ..] => Name::new(namespace, name),
            _ => return Err(wrong()),
        };
        let port = Port::Number(port.parse().ok().ok_or_else(wrong)?);
        let cluster = scope.cluster(self.0, &service, port, &Usage::default());
        let mut login = json!({
            "cluster": needs.cluster(cluster.map_err(|fault| format!("`auth-url`: {}", fault.message))?),
            "path": if path.is_empty() { "/" } else { path },
        });
        if let Some(names) = self.list("auth-response-headers") {
            login["copy"] = json!(names);
        }
        if let Some(page) = self.get("auth-signin") {
            login["sign_in"] = sign_in(page)?.into();
        }
        Ok(login)
    }
}

fn restricts(name: &str) -> bool {
    RESTRICTING.iter().any(|part| name.contains(part))
        && !HARMLESS.iter().any(|start| name.starts_with(start))
}

fn seconds(time: u32) -> Value {
    match time {
        0 => false.into(),
        _ => format!("{time}s").into(),
    }
}

fn without_variables(name: &str, text: &str) -> Result<(), String> {
    match text.contains('$') {
        true => Err(format!("`{name}` has a variable of nginx")),
        false => Ok(()),
    }
}

/// The page with the proxy's fields in place of the variables. Like ingress-nginx, it adds `rd` if that is missing.
fn sign_in(written: &str) -> Result<String, String> {
    let text = written
        .replace("$http_host", "$host")
        .replace("$escaped_request_uri", "$request_uri");
    let text = text.replace('{', "%7B").replace("$scheme://", "https://");
    let text = text
        .replace("https://$host$request_uri", "{url}")
        .replace("$request_uri", "{uri}");
    let page = text.strip_prefix("https://$host").unwrap_or(&text);
    without_variables("auth-signin", page)?;
    Ok(match page.split_once('?') {
        Some((_, query)) if query.split('&').any(|pair| pair.starts_with("rd=")) => page.to_owned(),
        Some(_) => format!("{page}&rd={{url}}"),
        None => format!("{page}?rd={{url}}"),
    })
}
