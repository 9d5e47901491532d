//! Ingress: its paths become routes of the Gateway that its IngressClass names, like those of an HTTPRoute.
//!
//! Its status has no conditions, so what is wrong is said in Events.

mod annotations;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bellwether_net::tls::covers;
use serde_json::{Value, json};

use self::annotations::{Annotations, Settings};
use crate::api::{self, IngressBackend, IngressPath, Reference};
use crate::backend::{Port, Scope, Usage};
use crate::gateway::listener::Protocol;
use crate::gateway::{Gateway, class};
use crate::kind::{Kind, Name};
use crate::lookup::Lookup;
use crate::objects::{Object, Spec};
use crate::policy::{self, allow};
use crate::route::share::{Action, Class, Hosts, Match, Needs, Share};
use crate::route::{self, Parents, Routed};
use crate::status::Fault;
use crate::yaml::{digest, keys, set_within};
use crate::{host, output};

/// Certificates are validated over plain HTTP here.
const ACME_PATH: &str = "/.well-known/acme-challenge";

pub(crate) fn is_canary(ingress: &Object) -> bool {
    Annotations(ingress).flag("canary") == Some(true)
}

/// `too_large` has the Gateways that have no room for it.
pub(crate) fn translate<'a>(
    object: &'a Object,
    spec: &'a api::Ingress,
    parents: &Parents<'a>,
    too_large: &BTreeSet<Name>,
    lookup: &mut Lookup<'a>,
) -> Routed {
    let Some(class) = class_of(object, spec, lookup) else {
        return Routed::default();
    };
    let named = class::parameters_ref(class).filter(|to| to.is(Kind::Gateway));
    let Some(gateway) = named.and_then(|to| parents.find(&to.seen_from("").of(Kind::Gateway), lookup)) else {
        let message = format!(
            "`parameters` of {} must name a Gateway of this controller",
            class.key
        );
        lookup.warn(object, Fault::new("NoMatchingParent", message));
        return Routed::default();
    };
    let attached = match &object.problem {
        Some(problem) => Err(Fault::unsupported(problem)),
        None if too_large.contains(gateway.object.name()) => Err(output::budget::fault()),
        None => route::attach(
            object,
            &[],
            &Reference::default(),
            &gateway.object.key,
            gateway,
            lookup,
        ),
    };
    let Ok(listeners) = attached.map_err(|fault| lookup.warn(object, fault)) else {
        return Routed::default();
    };
    let mut ingress = Ingress {
        object,
        spec,
        class,
        listeners,
        share: Share::new(gateway.object.name()),
        scope: Scope { lookup, gateway },
    };
    ingress.add_all();
    Routed {
        shares: vec![ingress.share],
        status: None,
    }
}

/// Its IngressClass, if that is ours.
fn class_of<'a>(object: &Object, spec: &api::Ingress, lookup: &mut Lookup<'a>) -> Option<&'a Object> {
    let is_default = |class: &&Object| {
        let mark = class
            .annotations
            .get("ingressclass.kubernetes.io/is-default-class");
        mark.is_some_and(|value| value == "true")
    };
    match (spec.ingress_class_name.as_ref()).or(object.annotations.get("kubernetes.io/ingress.class")) {
        Some(name) => class::find(Kind::IngressClass, name, lookup),
        None => {
            let newest = lookup
                .about(Kind::IngressClass, &Name::default())
                .filter(is_default)
                .last()?;
            class::find(Kind::IngressClass, &newest.name().name, lookup)
        }
    }
}

struct Ingress<'s, 'a> {
    object: &'a Object,
    spec: &'a api::Ingress,
    class: &'a Object,
    /// Those of the Gateway that admit it.
    listeners: Vec<usize>,
    share: Share,
    scope: Scope<'s, 'a>,
}

/// A path of an Ingress with `canary`, which takes some requests of the same path in another one.
struct Canary<'a> {
    object: &'a Object,
    backend: &'a IngressBackend,
}

impl<'a> Ingress<'_, 'a> {
    fn add_all(&mut self) {
        let annotations = Annotations(self.object);
        for name in annotations.unknown() {
            self.warn(
                "UnsupportedAnnotation",
                format!("the annotation `{name}` is not supported"),
            );
        }
        if is_canary(self.object) {
            return;
        }
        let settings = annotations.settings(&mut self.scope);
        let settings = settings.map_err(|problem| self.warn_of_closure(&problem)).ok();
        self.add_certificates();
        let route_name = route::name(self.object);
        let spec = self.spec;
        let mut hosts_of_rules = BTreeSet::new();
        for (index, rule) in spec.rules.iter().enumerate() {
            let Some(hosts) = self.hosts(&rule.host) else {
                continue;
            };
            hosts_of_rules.insert(rule.host.as_str());
            for (number, path) in rule.http.paths.iter().enumerate() {
                let name = format!("{route_name}/{index}/{number}");
                let canary = self.canary(&rule.host, path);
                let (matched, rewrite) = path_match(path, annotations);
                let action = |this: &mut Self, backends: &[(&IngressBackend, u32)]| {
                    let action = settings
                        .as_ref()
                        .map(|settings| this.action(backends, &rewrite, settings));
                    this.or_failure(action)
                };
                self.add_redirect(&name, &rule.host, &hosts, &matched, &path.path);
                let mut backends = vec![(&path.backend, 1)];
                if let Some(canary) = canary {
                    for (suffix, matched, backend) in canary.by_header(&matched, &path.backend) {
                        let action = action(self, &[(backend, 1)]);
                        self.add(&format!("{name}/{suffix}"), &hosts, &matched, &action);
                    }
                    match canary.weights() {
                        Ok((own, rest)) => backends = vec![(&path.backend, rest), (canary.backend, own)],
                        Err(problem) => self.scope.lookup.warn(canary.object, Fault::unsupported(problem)),
                    }
                }
                let action = action(self, &backends);
                self.add(&name, &hosts, &matched, &action);
                let is_refused = self
                    .scope
                    .lookup
                    .memory
                    .checker
                    .conditions(&matched.keys)
                    .is_err();
                if is_refused && (action.keys == Action::failure().keys || self.has_own_restriction(&action))
                {
                    self.add(&name, &hosts, &plain_start(&path.path), &Action::failure());
                }
            }
            let root = rule
                .http
                .paths
                .iter()
                .find(|path| path.path.trim_matches('/').is_empty());
            let root = root.map(|path| &path.backend).or(spec.default_backend.as_ref());
            if let Some(backend) = root.filter(|_| annotations.flag("ssl-passthrough") == Some(true)) {
                self.add_passthrough(&rule.host, backend, settings.as_ref());
            }
        }
        if spec.rules.is_empty() {
            hosts_of_rules.insert("");
        }
        let Some(backend) = &spec.default_backend else {
            return;
        };
        let action = settings
            .as_ref()
            .map(|settings| self.action(&[(backend, 1)], &Ok(None), settings));
        let action = self.or_failure(action);
        let mut matched = Match::prefix("/");
        matched.rank.class = Class::DefaultBackend;
        for host in hosts_of_rules {
            let Some(hosts) = self.hosts(host) else { continue };
            let name = format!("{route_name}/default/{host}");
            self.add_redirect(&name, host, &hosts, &matched, "/");
            self.add(&name, &hosts, &matched, &action);
        }
    }

    /// The `allow` of the Gateway does not count, because wider paths have it too.
    fn has_own_restriction(&mut self, action: &Action) -> bool {
        let inherited = policy::of_gateway(&mut self.scope).unwrap_or_default().0;
        (action.policy.get("allow"))
            .is_some_and(|allow| allow != "off" && Some(allow) != inherited.get("allow"))
    }

    fn warn(&mut self, reason: &'static str, message: String) {
        self.scope.lookup.warn(self.object, Fault::new(reason, message));
    }

    fn warn_of_closure(&mut self, problem: &str) {
        self.warn("Closed", format!("{problem}; requests get 500"));
    }

    /// `action` is none if the whole Ingress is closed.
    fn or_failure(&mut self, action: Option<Result<Action, String>>) -> Action {
        let action = action.and_then(|action| action.map_err(|problem| self.warn_of_closure(&problem)).ok());
        action.unwrap_or_else(Action::failure)
    }

    fn add(&mut self, name: &str, hosts: &Hosts, matched: &Match, action: &Action) {
        if let Err(problem) = self.share.add(name, hosts, matched, action, &mut self.scope) {
            self.warn("UnsupportedValue", format!("a path is not served: {problem}"));
        }
    }

    fn hosts_on(&self, host: &str, is_wanted: impl Fn(Option<Protocol>) -> bool) -> Hosts {
        let gateway: &Gateway<'_> = self.scope.gateway;
        let listeners = self
            .listeners
            .iter()
            .copied()
            .filter(|index| is_wanted(gateway.listeners[*index].protocol));
        route::hosts(gateway, listeners, &[host.to_owned()])
    }

    fn https_hosts(&self, host: &str) -> Hosts {
        self.hosts_on(host, |protocol| protocol == Some(Protocol::Https))
    }

    /// None, with an Event, if no listener takes it.
    fn hosts(&mut self, host: &str) -> Option<Hosts> {
        let hosts = self.hosts_on(host, |_| host.is_empty() || host::is_pattern(host));
        if hosts.is_empty() {
            let message = format!("no listener of {} serves `{host}`", self.scope.gateway.object.key);
            self.warn("NoMatchingListenerHostname", message);
        }
        (!hosts.is_empty()).then_some(hosts)
    }

    /// The hosts that an entry of `tls` is for.
    fn secured(&self, tls: &'a api::IngressTls) -> Vec<&'a str> {
        let of_rules = self
            .spec
            .rules
            .iter()
            .map(|rule| &rule.host)
            .filter(|_| tls.hosts.is_empty());
        tls.hosts
            .iter()
            .chain(of_rules)
            .map(String::as_str)
            .filter(|host| host::is_pattern(host))
            .collect()
    }

    fn add_certificates(&mut self) {
        const INVALID: &str = "InvalidCertificateRef";
        for tls in self.spec.tls.iter().filter(|tls| !tls.secret_name.is_empty()) {
            let to = Reference {
                name: tls.secret_name.clone(),
                ..Reference::default()
            };
            let (certificate, fault) = self.scope.lookup.certificate(self.object, &to, INVALID);
            fault
                .into_iter()
                .for_each(|fault| self.warn(fault.reason, fault.message));
            let Some(certificate) = certificate else { continue };
            for host in self.secured(tls) {
                let hosts = self.https_hosts(host);
                if hosts.is_empty() {
                    let message = format!(
                        "no HTTPS listener of {} serves `{host}`",
                        self.scope.gateway.object.key
                    );
                    self.warn("NoMatchingListenerHostname", message);
                } else if !certificate.names.iter().any(|name| covers(name, host)) {
                    self.warn(
                        INVALID,
                        format!("the certificate in Secret {} is not for `{host}`", to.name),
                    );
                    continue;
                }
                for (host, ports) in hosts {
                    self.share.cost.text += 4 * ports.len() * (128 + host.len());
                    let entries = ports
                        .into_iter()
                        .map(|port| (port, host.clone(), certificate.clone()));
                    self.share.certificates.extend(entries);
                }
            }
        }
    }

    /// Sends requests over plain HTTP to HTTPS, if the host has TLS or that is forced.
    fn add_redirect(&mut self, name: &str, host: &str, hosts: &Hosts, matched: &Match, path: &str) {
        let annotations = Annotations(self.object);
        let is_listed = |tls| {
            self.secured(tls)
                .iter()
                .any(|secured| host::covers(secured, host))
        };
        let has_tls =
            self.spec.tls.iter().any(is_listed) || annotations.flag("ssl-passthrough") == Some(true);
        let ports: BTreeSet<u16> = self.https_hosts(host).into_values().flatten().collect();
        let is_usual = has_tls && !ports.is_empty() && annotations.flag("ssl-redirect") != Some(false);
        if !(is_usual || annotations.flag("force-ssl-redirect") == Some(true)) || path.starts_with(ACME_PATH)
        {
            return;
        }
        let mut redirect = json!({ "scheme": "https" });
        if let Some(port) = ports.first().filter(|_| !ports.contains(&443)) {
            redirect["port"] = json!(port);
        }
        let mut matched = matched.clone();
        matched.keys.insert("scheme".to_owned(), "http".into());
        let action = Action {
            keys: keys(json!({ "redirect": redirect })),
            ..Action::default()
        };
        self.add(&format!("{name}/https"), hosts, &matched, &action);
    }

    fn cluster(
        &mut self,
        backend: &IngressBackend,
        usage: &Usage,
        needs: &mut Needs,
    ) -> Result<String, String> {
        let service = backend.service.as_ref().ok_or("a backend must be a Service")?;
        let number = Port::Number(service.port.number.unwrap_or(0));
        let port = service
            .port
            .name
            .as_deref()
            .filter(|name| !name.is_empty())
            .map_or(number, Port::Named);
        let name = Name::new(self.object.namespace(), &service.name);
        let mut usage = usage.clone();
        if let Some(Value::String(cookie)) = usage
            .preferred
            .get_mut("sticky")
            .map(|sticky| &mut sticky["cookie"])
        {
            // The cookie is for the whole host, where that of another backend would replace it.
            let number = service
                .port
                .name
                .clone()
                .unwrap_or_else(|| service.port.number.unwrap_or(0).to_string());
            *cookie = format!("{cookie}-{:08x}", digest(&format!("{name}/{number}")) >> 96);
        }
        let cluster = self.scope.cluster(self.object, &name, port, &usage);
        Ok(needs.cluster(cluster.map_err(|fault| fault.message)?))
    }

    fn action(
        &mut self,
        backends: &[(&IngressBackend, u32)],
        rewrite: &Rewrite,
        settings: &Settings,
    ) -> Result<Action, String> {
        let (policy, mut needs) =
            policy::of_rule(&mut self.scope, self.object, None).map_err(|fault| fault.message)?;
        needs.extend(settings.needs.clone());
        let mut weights: BTreeMap<String, u32> = BTreeMap::new();
        for (index, (backend, weight)) in backends.iter().enumerate().filter(|(_, (_, weight))| *weight > 0) {
            match self.cluster(backend, &settings.usage, &mut needs) {
                Ok(name) => *weights.entry(name).or_default() += weight,
                // A canary must not take the main backend down with it.
                Err(problem) if index > 0 && !weights.is_empty() => self.warn("BackendNotFound", problem),
                Err(problem) => return Err(problem),
            }
        }
        let mut action = Action {
            keys: keys(match weights.len() {
                1 => json!({ "cluster": weights.keys().next() }),
                _ => json!({ "weighted_clusters": weights }),
            }),
            policy,
            needs,
            keeps_port: false,
        };
        // They join the keys of policies, where the check knows about files.
        let mut own = settings.route.clone();
        action.keys.extend(own.shift_remove_entry("rewrite"));
        allow::narrow(&mut own, action.policy.get("allow"))?;
        action.policy.extend(own);
        if let Some((key, value)) = rewrite.clone()? {
            set_within(&mut action.keys, "rewrite", key, value);
        }
        Ok(action)
    }

    /// `settings` is none if the Ingress is closed.
    fn add_passthrough(&mut self, host: &str, backend: &IngressBackend, settings: Option<&Settings>) {
        let hosts = self.https_hosts(host);
        if host.is_empty() || hosts.is_empty() {
            return self.warn(
                "UnsupportedValue",
                "`ssl-passthrough` needs a host and an HTTPS listener".to_owned(),
            );
        }
        let target = settings.map(|settings| -> Result<_, String> {
            let usage = Usage {
                is_passthrough: true,
                ..Usage::default()
            };
            let mut needs = Needs::default();
            let mut tcp = keys(json!({ "cluster": self.cluster(backend, &usage, &mut needs)? }));
            tcp.extend(policy::of_stream(&mut self.scope, self.object, None).map_err(|fault| fault.message)?);
            let mut own = settings.route.clone();
            allow::narrow(&mut own, tcp.get("allow"))?;
            if let Some(allow) = own.get("allow") {
                let addresses =
                    allow::addresses(allow).ok_or("a connection that is passed through cannot log in")?;
                tcp.insert("allow".to_owned(), addresses);
            }
            self.scope.lookup.memory.checker.tcp(&tcp, &needs.clusters)?;
            Ok((tcp, needs))
        });
        let reset = |problem| self.warn("Closed", format!("{problem}; connections are reset"));
        let target = target.and_then(|target| target.map_err(reset).ok());
        self.share.add_streams(&hosts, false, target);
    }

    /// The oldest one in the same namespace and class.
    fn canary(&mut self, host: &str, path: &IngressPath) -> Option<Canary<'a>> {
        let lookup = &mut *self.scope.lookup;
        lookup
            .about(Kind::Ingress, &Name::new(self.object.namespace(), host))
            .find_map(|object| {
                let Spec::Ingress(spec) = &object.spec else {
                    return None;
                };
                class_of(object, spec, lookup).filter(|class| class.key == self.class.key)?;
                let mut paths = spec
                    .rules
                    .iter()
                    .filter(|rule| rule.host == host)
                    .flat_map(|rule| &rule.http.paths);
                let same =
                    paths.find(|other| other.path == path.path && other.path_type == path.path_type)?;
                Some(Canary {
                    object,
                    backend: &same.backend,
                })
            })
    }
}

impl<'a> Canary<'a> {
    /// Its own weight, and that of the main backend.
    fn weights(&self) -> Result<(u32, u32), String> {
        let annotations = Annotations(self.object);
        let total = annotations.number("canary-weight-total")?.unwrap_or(100).max(1);
        let own = annotations.number("canary-weight")?.unwrap_or(0).min(total);
        Ok((own, total - own))
    }

    /// The matches that choose a backend by a header, with the ends of their names.
    fn by_header(
        &self,
        matched: &Match,
        main: &'a IngressBackend,
    ) -> Vec<(&'static str, Match, &'a IngressBackend)> {
        let annotations = Annotations(self.object);
        let Some(header) = annotations.get("canary-by-header") else {
            return Vec::new();
        };
        let with = |test: Value| {
            let mut matched = matched.clone();
            set_within(&mut matched.keys, "headers", &header.to_ascii_lowercase(), test);
            matched
        };
        let test = match (
            annotations.get("canary-by-header-value"),
            annotations.get("canary-by-header-pattern"),
        ) {
            (Some(value), _) => json!({ "exact": value }),
            (None, Some(pattern)) => json!({ "regex": format!(".*(?:{pattern}).*") }),
            (None, None) => {
                let always = ("canary", with(json!({ "exact": "always" })), self.backend);
                return vec![always, ("main", with(json!({ "exact": "never" })), main)];
            }
        };
        vec![("canary", with(test), self.backend)]
    }
}

/// Takes the paths that begin as a regex does which cannot be used, so that they do not fall to a wider path.
fn plain_start(path: &str) -> Match {
    let text = path.trim_start_matches('^');
    let (plain, rest) = text.split_at(
        text.find(|sign| "\\$.|?*+()[]{}".contains(sign))
            .unwrap_or(text.len()),
    );
    // These signs make the character before them optional.
    let plain = plain
        .strip_suffix(|_| rest.starts_with(['?', '*']))
        .unwrap_or(plain);
    let mut matched = Match::regex(&format!("(?i){}.*", regex_syntax::escape(plain)));
    // In the place of the regex, unless that would close the whole host.
    let length = if plain.len() > 1 { path.len() } else { plain.len() };
    (matched.rank.class, matched.rank.path) = (Class::Prefix, Reverse(length));
    matched
}

/// A key of `rewrite` and its value, or why `rewrite-target` cannot be honoured.
type Rewrite = Result<Option<(&'static str, Value)>, String>;

fn path_match(path: &IngressPath, annotations: Annotations<'_>) -> (Match, Rewrite) {
    let text = if path.path.is_empty() { "/" } else { &path.path };
    let target = annotations.get("rewrite-target").filter(|target| *target != text);
    let is_regex = target.is_some() || annotations.flag("use-regex") == Some(true);
    // nginx ignores case in these, and anchors them only at the start.
    let pattern = format!("(?i)(?:{}).*", text.trim_start_matches('^'));
    let mut matched = match path.path_type.as_str() {
        "Exact" => Match::exact(text),
        _ if is_regex && text != "/" => Match::regex(&pattern),
        // For nginx `/api` takes `/api.php` too.
        "ImplementationSpecific" if !text.ends_with('/') => {
            Match::regex(&format!("{}.*", regex_syntax::escape(text)))
        }
        _ => Match::prefix(text),
    };
    // The longest path wins, whether it is a regex or not.
    if matched.rank.class == Class::Regex {
        matched.rank.class = Class::Prefix;
        matched.rank.path = Reverse(text.len());
    }
    let is_capture = |after: &str| after.starts_with(|c: char| c.is_ascii_digit());
    let rewrite = match target.map(|target| target.replace('{', "%7B").replace('}', "%7D")) {
        None => Ok(None),
        Some(target) if !target.contains('$') => Ok(Some(("path", target.into()))),
        Some(target) if target.split('$').skip(1).all(is_capture) => Ok(Some((
            "regex",
            json!({ "pattern": pattern, "substitution": target }),
        ))),
        Some(_) => Err("`rewrite-target` has a variable of nginx".to_owned()),
    };
    (matched, rewrite)
}
