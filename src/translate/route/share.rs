//! What one route or Ingress adds to the files of one Gateway. Everything in it has been checked.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bellwether_config::route::RouteMatch;
use serde_json::json;

use crate::backend::{Cluster, Scope};
use crate::kind::Name;
use crate::lookup::{Attachment, Certificate};
use crate::output::budget::Cost;
use crate::yaml::{Keys, digest, keys, line, scalar};

/// The ports on which a route takes each host name.
pub(crate) type Hosts = BTreeMap<String, BTreeSet<u16>>;

#[derive(Debug, Default)]
pub(crate) struct Share {
    pub(crate) gateway: Name,
    /// Indexes of the listeners in whose `attachedRoutes` it counts.
    pub(crate) listeners: Vec<usize>,
    /// In the order that decides among equal ranks.
    pub(crate) entries: Vec<Entry>,
    pub(crate) streams: Vec<Stream>,
    /// For a host name on a port.
    pub(crate) certificates: Vec<(u16, String, Certificate)>,
    pub(crate) client_auth: Vec<HostAuth>,
    /// The paths of an Ingress as they are written, each with the index of an entry that stands for it.
    pub(crate) paths: Vec<(String, usize)>,
    pub(crate) needs: Needs,
    /// Without that of its clusters.
    pub(crate) cost: Cost,
}

/// Verification of the clients of one host name.
#[derive(Debug)]
pub(crate) struct HostAuth {
    pub(crate) port: u16,
    pub(crate) host: String,
    /// Keys of `client_auth`.
    pub(crate) keys: Arc<str>,
}

/// One route of the proxy.
#[derive(Debug)]
pub(crate) struct Entry {
    /// As YAML.
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) ports: Vec<u16>,
    pub(crate) rank: Rank,
    /// Keys of `match` beside the host. Equal conditions have equal texts.
    pub(crate) conditions: Arc<str>,
    /// All further keys.
    pub(crate) action: Arc<str>,
    pub(crate) effect: Arc<Effect>,
    /// Host and conditions as the proxy reads them, once they have been needed.
    pub(crate) read: OnceLock<Option<Box<RouteMatch>>>,
}

/// What a route does with its requests, as far as restrictions are concerned.
#[derive(Debug)]
pub(crate) enum Effect {
    /// A redirect, a fixed response or a failure.
    Answers,
    /// A 4xx for the requests with these conditions.
    Refuses(Keys),
    Forwards {
        clusters: Vec<Arc<Cluster>>,
        /// None if the route is open.
        restriction: Option<Restriction>,
    },
}

#[derive(Debug)]
pub(crate) struct Restriction {
    pub(crate) conditions: Keys,
    /// Digest of that setting.
    pub(crate) allow: Option<u128>,
    /// Digest of that setting.
    pub(crate) rate_limit: Option<u128>,
}

/// Connections that are passed on as bytes.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) port: u16,
    pub(crate) host: String,
    pub(crate) is_terminated: bool,
    /// Keys of `tcp`; none if the connections are reset.
    pub(crate) tcp: Option<Arc<str>>,
}

/// What must be defined for a route to compile.
#[derive(Clone, Debug, Default)]
pub(crate) struct Needs {
    pub(crate) clusters: Vec<Arc<Cluster>>,
    pub(crate) files: Vec<Attachment>,
    /// Entries of `policies`: name and keys.
    pub(crate) policies: Vec<(String, String)>,
}

impl Needs {
    pub(crate) fn extend(&mut self, other: Self) {
        for cluster in other.clusters {
            self.cluster(cluster);
        }
        self.files.extend(other.files);
        for policy in other.policies {
            if !self.policies.contains(&policy) {
                self.policies.push(policy);
            }
        }
    }

    /// Returns its name.
    pub(crate) fn cluster(&mut self, cluster: Arc<Cluster>) -> String {
        let name = cluster.name.clone();
        if self.clusters.iter().all(|known| known.name != name) {
            if let Some(sentinels) = cluster.sentinels.clone() {
                self.cluster(sentinels);
            }
            self.clusters.push(cluster);
        }
        name
    }
}

/// Precedence among the matches of one host name. The least wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) class: Class,
    /// Characters of the path, or of the gRPC service.
    pub(crate) path: Reverse<usize>,
    /// 1 with an HTTP method; characters of a gRPC method.
    pub(crate) method: Reverse<usize>,
    pub(crate) headers: Reverse<usize>,
    pub(crate) query: Reverse<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Class {
    /// What an Ingress decides for its whole host, before any path.
    Host,
    Grpc,
    Exact,
    Regex,
    #[default]
    Prefix,
    DefaultBackend,
    /// The 404 that ends the routes of a listener.
    EndOfListener,
}

#[derive(Clone, Debug)]
pub(crate) struct Match {
    pub(crate) keys: Keys,
    pub(crate) rank: Rank,
}

impl Match {
    pub(crate) fn exact(path: &str) -> Self {
        Self::of("path", path, Class::Exact, 0)
    }

    pub(crate) fn prefix(path: &str) -> Self {
        let trimmed = path.trim_end_matches('/');
        let written = if trimmed.is_empty() { "/" } else { trimmed };
        Self::of("path_prefix", written, Class::Prefix, trimmed.len())
    }

    pub(crate) fn regex(pattern: &str) -> Self {
        // The proxy knows that `.*` and its like equal the prefix `/`, and refuses two routes that are equal.
        let written = match pattern.chars().all(|c| "^/.*$".contains(c)) {
            true => format!("(?:{pattern})"),
            false => pattern.to_owned(),
        };
        Self::of("path_regex", &written, Class::Regex, pattern.len())
    }

    fn of(key: &str, path: &str, class: Class, length: usize) -> Self {
        let rank = Rank {
            class,
            path: Reverse(length),
            ..Rank::default()
        };
        Self {
            keys: keys(json!({ key: path })),
            rank,
        }
    }
}

/// What happens to the requests of a rule.
#[derive(Clone, Debug, Default)]
pub(crate) struct Action {
    pub(crate) keys: Keys,
    /// Keys that come from policies. The proxy puts those of the rule on top.
    pub(crate) policy: Keys,
    pub(crate) needs: Needs,
    /// True for a redirect that leads to the port of the listener.
    pub(crate) keeps_port: bool,
}

impl Action {
    /// For a rule that cannot be carried out. Without it, its requests would fall to a wider rule.
    pub(crate) fn failure() -> Self {
        Self::refusal(500)
    }

    pub(crate) fn refusal(status: u16) -> Self {
        Self {
            keys: keys(json!({ "direct_response": { "status": status } })),
            ..Self::default()
        }
    }

    fn effect(&self, matched: &Match) -> Effect {
        if let Some(response) = self.keys.get("direct_response") {
            return match response["status"].as_u64() {
                Some(400..500) => Effect::Refuses(matched.keys.clone()),
                _ => Effect::Answers,
            };
        }
        if self.keys.contains_key("redirect") {
            return Effect::Answers;
        }
        let [allow, rate_limit] = ["allow", "rate_limit"].map(|key| {
            let value = self.keys.get(key).or_else(|| self.policy.get(key))?;
            (*value != "off" && *value != false).then(|| digest(&value.to_string()))
        });
        Effect::Forwards {
            clusters: self.needs.clusters.clone(),
            restriction: allow.or(rate_limit).is_some().then(|| Restriction {
                conditions: matched.keys.clone(),
                allow,
                rate_limit,
            }),
        }
    }

    fn on_port(&self, port: u16) -> Keys {
        let mut keys = self.keys.clone();
        if self.keeps_port {
            crate::yaml::set_within(&mut keys, "redirect", "port", port);
        }
        keys
    }

    /// The proxy's checks of an action need to know only this about the match: whether it is a prefix, and for a redirect its groups.
    pub(crate) fn check(&self, matched: &Match, scope: &mut Scope<'_, '_>) -> Result<(), String> {
        let mut route = self.on_port(80);
        if route
            .get("redirect")
            .is_some_and(|redirect| redirect.get("url").is_some())
        {
            route.insert("match".to_owned(), matched.keys.clone().into());
        } else if matched.keys.contains_key("path_prefix") {
            route.insert("match".to_owned(), json!({ "path_prefix": "/a.prefix" }));
        }
        scope
            .lookup
            .memory
            .checker
            .route(&route, &self.policy, &self.needs.clusters)
    }
}

impl Share {
    pub(crate) fn new(gateway: &Name) -> Self {
        Self {
            gateway: gateway.clone(),
            ..Self::default()
        }
    }

    /// Adds a match with its action. If the proxy would refuse the action, the requests get 500; if it would refuse the match,
    /// nothing is added. Either is an error.
    pub(crate) fn add(
        &mut self,
        name: &str,
        hosts: &Hosts,
        matched: &Match,
        action: &Action,
        scope: &mut Scope<'_, '_>,
    ) -> Result<(), String> {
        scope.lookup.memory.checker.conditions(&matched.keys)?;
        let checked = action.check(matched, scope);
        match checked {
            Ok(()) => {
                let mut action = action.clone();
                scope.refuse_nodes(&mut action.keys);
                scope.refuse_nodes(&mut action.policy);
                self.push(name, hosts, matched, &action);
            }
            Err(_) => self.push(name, hosts, matched, &Action::failure()),
        }
        checked
    }

    /// The same for a match and an action that have been checked.
    pub(crate) fn push(&mut self, name: &str, hosts: &Hosts, matched: &Match, action: &Action) {
        let mut needs = action.needs.clone();
        let policy = (!action.policy.is_empty()).then(|| {
            let text = line(&action.policy);
            let name = format!("policy-{:032x}", digest(&text));
            needs.policies.push((name.clone(), text));
            name
        });
        self.needs.extend(needs);
        let text = |port: u16| -> Arc<str> {
            let mut keys = action.on_port(port);
            keys.extend(policy.iter().map(|name| ("policy".to_owned(), json!(name))));
            line(&keys).into()
        };
        let conditions: Arc<str> = line(&matched.keys).into();
        let regexes = Cost::of_regexes(&matched.keys, &action.keys);
        let usual = text(0);
        let effect = Arc::new(action.effect(matched));
        for (host, ports) in hosts {
            // Metrics and breakers go by the name, so it has no more parts than it needs to be unique.
            let name = match hosts.len() {
                1 => name.to_owned(),
                _ => format!("{name}@{host}"),
            };
            let variants = match action.keeps_port {
                true => ports
                    .iter()
                    .map(|port| (format!("{name}:{port}"), vec![*port], text(*port)))
                    .collect(),
                false => vec![(name, ports.iter().copied().collect(), Arc::clone(&usual))],
            };
            for (name, ports, action) in variants {
                let length =
                    64 + name.len() + host.len() + 12 * ports.len() + conditions.len() + action.len();
                self.cost += regexes;
                self.cost.text += length;
                self.entries.push(Entry {
                    name: scalar(&name),
                    host: host.clone(),
                    ports,
                    rank: matched.rank,
                    conditions: Arc::clone(&conditions),
                    action,
                    effect: Arc::clone(&effect),
                    read: OnceLock::new(),
                });
            }
        }
    }

    /// Adds the connections for some names, which go to `tcp` or else are reset.
    pub(crate) fn add_streams(&mut self, hosts: &Hosts, is_terminated: bool, tcp: Option<(Keys, Needs)>) {
        let text: Option<Arc<str>> = tcp.as_ref().map(|(keys, _)| line(keys).into());
        for (host, ports) in hosts {
            // They all stand in the root file, which cannot be split.
            self.cost.text +=
                4 * ports.len() * (64 + host.len() + text.as_ref().map_or(0, |text| text.len()));
            self.streams.extend(ports.iter().map(|port| Stream {
                port: *port,
                host: host.clone(),
                is_terminated,
                tcp: text.clone(),
            }));
        }
        if let Some((_, needs)) = tcp.filter(|_| !hosts.is_empty()) {
            self.needs.extend(needs);
        }
    }
}
