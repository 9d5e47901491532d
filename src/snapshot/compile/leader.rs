//! Clusters with a leader: how the leader is found, and the rules for requests.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::consistency::Strong;
use bellwether_consistency::group::hold::HoldLimits;
use bellwether_consistency::group::observation::Authority;
use bellwether_consistency::group::position::PositionType;
use bellwether_consistency::group::{EpochKind, GroupSettings};
use bellwether_core::budget;
use bytes::Bytes;
use http::Uri;

use super::{CompileContext, ProbePlan, database, registries, tls};
use crate::route::policy;
use bellwether_cluster::group::elected::ElectionSettings;
use bellwether_cluster::group::login::Login;
use bellwether_cluster::group::presets::{self, Preset};
use bellwether_cluster::group::question::{AnswerCondition, AnswerRules, FactLocation, Question, Test};
use bellwether_cluster::group::refusals::Refusals;
use bellwether_cluster::group::registry::Registry;
use bellwether_cluster::group::sources::LeaderSources;
use bellwether_cluster::group::strong_read::StrongRead;
use bellwether_cluster::group::{FALLBACK_WINDOW, Leadership};
use bellwether_config::cluster::{Cluster, Role};
use bellwether_config::leader::{self as written, Leader, LeaderHttp};
use bellwether_config::units::{self, Pointer, StatusRange};
use bellwether_config::{Many, Sp, Span, advice};
use bellwether_message::grpc;
use bellwether_net::tls::Alpn;
use bellwether_route::PatternInput;

/// Leader settings of a cluster; none if it has no leader.
pub(crate) fn leadership(
    name: &Arc<str>,
    cluster: &Cluster,
    check: Option<&ProbePlan>,
    cx: &mut CompileContext<'_>,
) -> Option<Arc<Leadership>> {
    let leader = cluster.leader.value.as_ref()?;
    let preset = cluster.preset().and_then(known);
    let sources = sources(name, cluster, leader, preset, cx);
    let now = cx.registry.now();
    Some(Arc::new(Leadership {
        group: cx.registry.cluster(name).group(now),
        settings: group_settings(leader, preset, &sources),
        strong: strong(leader, preset),
        prefer: policy::preference(cluster.load_balancing.prefer.value),
        strong_read: strong_read(leader, preset, cx),
        local_read: preset.and_then(Preset::local_read),
        hold: leader.hold.value.as_ref().map(hold),
        epoch_header: leader.epoch_header.value.clone(),
        refusals: refusals(cluster, leader, preset, cx),
        aborts: leader.old_leader_requests.value == written::OldLeaderRequests::Abort,
        fallback: leader
            .max_fallback_reads
            .value
            .map(|most| budget::BudgetSettings {
                share: most.fraction(),
                per_second: ALWAYS,
                window: FALLBACK_WINDOW,
            }),
        answers: preset.and_then(Preset::answers),
        sources,
        election: leader.elect.as_ref().map(|elect| ElectionSettings {
            lasts: elect.value,
            is_remote: leader.has_remote_registry(&cx.document.config),
            check: check.map(|plan| Arc::clone(&plan.settings)),
        }),
    }))
}

/// Sources that name the leader.
fn sources(
    name: &Arc<str>,
    cluster: &Cluster,
    leader: &Leader,
    preset: Option<Preset>,
    cx: &mut CompileContext<'_>,
) -> LeaderSources {
    let mut question = question(name, cluster, leader, preset, cx);
    let login = match database::settings(name, cluster, leader, cx) {
        Some(settings) => {
            question.get_or_insert_with(|| settings.engine.question());
            Some(Arc::new(Login::to_database(settings)))
        }
        None => login(leader, preset, cx),
    };
    if let Some(question) = &mut question {
        question.login = login;
    }
    LeaderSources {
        question,
        hears_beats: leader.heartbeat.as_ref().is_some_and(|beats| beats.value),
        fixed: leader
            .fixed
            .as_ref()
            .filter(|fixed| fixed.value)
            .and_then(|_| named(cluster)),
        registries: registries::all(name, leader, cx),
        interval: leader.interval.value,
        timeout: leader.timeout.value,
        max_age: match leader.elect.as_ref().or(leader.max_age.as_ref()) {
            Some(most) => most.value,
            None => preset.map_or(Preset::USUAL_MAX_AGE, Preset::max_age),
        },
    }
}

/// Rules by which the claims of the sources are judged.
fn group_settings(leader: &Leader, preset: Option<Preset>, sources: &LeaderSources) -> GroupSettings {
    let max_age = sources.max_age;
    let question = sources.question.as_ref();
    let asks_epoch = question.is_some_and(|question| question.reading.epoch.is_some());
    let decides = |registry: &Registry| registry.source().usual_authority() == Authority::Registry;
    GroupSettings {
        durability: match &leader.durability {
            Some(written) => written.value,
            None => preset.map(Preset::durability).unwrap_or_default(),
        },
        registry: sources.fixed.is_some()
            || sources.sentinels().is_some()
            || sources.registries.iter().any(decides),
        registry_has_lease: sources.sentinels().is_none() || !sources.registries.is_empty(),
        registry_grace: max_age,
        // A dead leader keeps its lease for this long, and waiting requests must not spend their retries on it.
        retry_unreachable: leader
            .elect
            .as_ref()
            .map_or(GroupSettings::default().retry_unreachable, |elect| elect.value),
        answers_within: question.map(|_| max_age.min(Preset::USUAL_MAX_AGE)),
        // Requests wait for the next elected leader while the registry is silent, as in any failover.
        claim_ttl: leader
            .elect
            .as_ref()
            .map_or(max_age, |elect| elect.value + longest_wait(leader)),
        // An epoch shows which claim is newer, so there is no need to wait until the old claim expires.
        takeover_delay: (sources.hears_beats || asks_epoch).then_some(Duration::ZERO),
        on_conflict: leader.on_conflict.value,
        ..GroupSettings::default()
    }
}

/// Method by which strong reads are linearizable. A method without extra requests that also works over TCP comes first,
/// as `check` assumes.
fn strong(leader: &Leader, preset: Option<Preset>) -> Option<Strong> {
    let known = preset.and_then(Preset::strong);
    if known == Some(Strong::Native) {
        return known;
    }
    if leader.assume_leader_linearizable.value {
        return Some(Strong::LeaderReads);
    }
    if leader.position_is_confirmed.value {
        return Some(Strong::Barrier);
    }
    known.or(leader.strong_read.as_ref().map(|_| Strong::LeaderReads))
}

/// Changes to a request that make it a strong read.
fn strong_read(leader: &Leader, preset: Option<Preset>, cx: &mut CompileContext<'_>) -> StrongRead {
    let Some(written) = &leader.strong_read else {
        return preset.map(Preset::strong_read).unwrap_or_default();
    };
    let query = written.query.iter().flat_map(|query| query.iter());
    let query = query.map(|(name, value)| (name.value.as_str(), value.value.as_str()));
    let headers = policy::header_map(written.headers.as_ref(), cx);
    let contradict = preset.map(Preset::freshness).unwrap_or_default();
    StrongRead::new(query, headers).instead_of(contradict)
}

/// Number of reads per second that may always fall back to the leader.
const ALWAYS: u32 = 10;

/// None for the presets that are not asked over HTTP.
const fn known(preset: written::Preset) -> Option<Preset> {
    Some(match preset {
        written::Preset::Patroni => Preset::Patroni,
        written::Preset::Etcd => Preset::Etcd,
        written::Preset::Consul => Preset::Consul,
        written::Preset::Vault => Preset::Vault,
        written::Preset::Rqlite => Preset::Rqlite,
        written::Preset::Webdis => Preset::Webdis,
        written::Preset::Orchestrator => Preset::Orchestrator,
        written::Preset::Postgres
        | written::Preset::Redis
        | written::Preset::Sentinel
        | written::Preset::Mysql => return None,
    })
}

/// Endpoint with `role: leader`. The check of the configuration ensures that there is one.
fn named(cluster: &Cluster) -> Option<Arc<str>> {
    let mut endpoints = cluster.endpoints.iter().flat_map(|endpoints| endpoints.iter());
    let leads = endpoints.find(|endpoint| {
        let role = endpoint.role.as_ref();
        role.is_some_and(|role| role.value == Role::Leader)
    })?;
    Some(super::address(&leads.address.value).to_string().into())
}

/// Longest time for which requests wait for a leader.
fn longest_wait(leader: &Leader) -> Duration {
    let hold = leader.hold.value.as_ref();
    hold.map_or(Duration::ZERO, |hold| hold.max_wait.value)
}

fn hold(written: &written::Hold) -> HoldLimits {
    let usual = HoldLimits::default();
    HoldLimits {
        max_wait: written.max_wait.value,
        max_requests: written.max_requests.value,
        max_bytes: written.max_bytes.0,
        max_body: written.max_body.as_ref().map_or(usual.max_body, |size| size.0),
        refuses_larger: written.max_body.is_some(),
        max_failover: written.max_failover.value,
        min_between: written.min_between.value,
        ..usual
    }
}

/// True if the endpoints are applications, each in front of a database.
pub(crate) fn fronts_databases(cluster: &Cluster, leader: &Leader) -> bool {
    let mut endpoints = cluster.endpoints.iter().flat_map(|endpoints| endpoints.iter());
    leader.database_port.is_some() || endpoints.any(|endpoint| endpoint.database.is_some())
}

/// Responses by which members refuse because they do not lead: the preset's, unless the configuration has others.
fn refusals(
    cluster: &Cluster,
    leader: &Leader,
    preset: Option<Preset>,
    cx: &mut CompileContext<'_>,
) -> Refusals {
    let mut refusals = preset.map(Preset::refusals).unwrap_or_default();
    // An application that writes in a GET fails on its read-only database.
    if fronts_databases(cluster, leader) {
        refusals.behind = vec![500..=599];
    }
    let Some(written) = &leader.from_responses else {
        return refusals;
    };
    if let Some(statuses) = &written.redirect_status {
        refusals.redirects = ranges(statuses);
    }
    if !written.redirect.value {
        refusals.redirects.clear();
    }
    if written.not_leader_status.is_written() {
        refusals.statuses = ranges(&written.not_leader_status);
    }
    refusals.replays = written.fly_replay.value;
    refusals.header = written.header.as_deref().cloned();
    if let Some(statuses) = &written.grpc_status {
        for status in statuses.iter().filter(|status| status.0 == 0) {
            cx.error("E0309", "a successful call cannot be a refusal", status.span, "");
        }
        refusals.grpc_statuses = statuses.iter().map(|status| status.0).collect();
        // The texts of a preset must not narrow these.
        refusals.grpc_texts.clear();
    }
    if let Some(texts) = &written.grpc_contains {
        refusals.grpc_texts = self::texts(texts, cx);
    }
    if let Some(texts) = &written.body_contains {
        refusals.texts = self::texts(texts, cx);
    }
    if let Some(texts) = &written.error_contains {
        refusals.failures = self::texts(texts, cx);
    }
    if let Some(statuses) = &written.behind_status {
        refusals.behind = ranges(statuses);
    }
    refusals
}

fn texts(written: &Many<String>, cx: &mut CompileContext<'_>) -> Vec<Box<str>> {
    let each = written.iter().filter_map(|text| {
        if text.is_empty() {
            cx.error("E0202", "an empty text matches every response", text.span, "");
            return None;
        }
        Some(text.value.as_str().into())
    });
    each.collect()
}

fn ranges(statuses: &Many<StatusRange>) -> Vec<RangeInclusive<u16>> {
    let each = statuses.iter();
    each.map(|statuses| statuses.from..=statuses.to).collect()
}

// ---- the request for the role ----

/// Request that asks each endpoint for its role: from a preset, from the configuration, or a preset with changes.
fn question(
    name: &Arc<str>,
    cluster: &Cluster,
    leader: &Leader,
    preset: Option<Preset>,
    cx: &mut CompileContext<'_>,
) -> Option<Question> {
    let of_cluster = format!("cluster {name} (leader)");
    if let Some(grpc) = &leader.grpc {
        let mut question = call(grpc, cx)?;
        let tls = grpc.tls.as_ref().unwrap_or(&cluster.tls);
        question.tls = tls::client(&of_cluster, tls, &[Alpn::Http2], cx);
        question.port = grpc.port.as_ref().and_then(|port| u16::try_from(port.value).ok());
        read_as(&mut question.reading, &LeaderFacts::called(grpc), cx);
        return Some(question);
    }
    let http = leader.http.as_ref();
    let path = http.and_then(|http| http.path.as_ref());
    let path = match path {
        None => None,
        Some(path) => match path.value.parse::<Uri>() {
            Ok(uri) if path.value.starts_with('/') => Some(uri),
            _ => {
                let message = format!("`{}` is not a path", path.value);
                cx.error("E0316", message, path.span, "a path begins with `/`");
                return None;
            }
        },
    };
    let mut question = match (preset, path) {
        (Some(preset), None) => preset.question(),
        (Some(preset), Some(path)) => Question {
            path,
            ..preset.question()
        },
        (None, Some(path)) => presets::plain(path),
        // The role comes from another source.
        (None, None) => return None,
    };
    let own = http.and_then(|http| http.tls.as_ref());
    question.tls = tls::client(&of_cluster, own.unwrap_or(&cluster.tls), &[Alpn::Http1], cx);
    if let Some(http) = http {
        ask_as(&mut question, http, cx);
        read_as(&mut question.reading, &LeaderFacts::asked(http), cx);
    }
    Some(question)
}

/// Credentials for asking over HTTP. Only etcd has users that must log in; for other systems there is `headers`.
fn login(leader: &Leader, preset: Option<Preset>, cx: &mut CompileContext<'_>) -> Option<Arc<Login>> {
    let (missing, at) = match (&leader.user, &leader.password) {
        (None, None) => return None,
        (Some(user), Some(_)) if preset != Some(Preset::Etcd) => {
            let help = "this applies to `preset: etcd` and the database presets; for other services, \
                send credentials with `http: { headers: … }`, and for a registry, use its own \
                `user`";
            cx.error(
                "E0205",
                "only etcd members and databases are probed with a `user`",
                user.key,
                help,
            );
            return None;
        }
        (Some(user), Some(password)) => {
            return Some(Arc::new(Login::new(&user.value, password.value.reveal())));
        }
        (Some(user), None) => ("password", user.key),
        (None, Some(password)) => ("user", password.key),
    };
    let message = format!("`leader` has no `{missing}`");
    cx.error("E0202", message, at, format!("this needs `{missing}` beside it"));
    None
}

/// gRPC method that is called; by default that of the preset. The check of the configuration ensures that there is only one.
fn call(grpc: &written::LeaderGrpc, cx: &mut CompileContext<'_>) -> Option<Question> {
    if let Some(service) = &grpc.health {
        return Some(presets::serves(&service.value));
    }
    let Some(method) = &grpc.method else {
        return Some(presets::etcd_call());
    };
    let message = match &grpc.request {
        None => Vec::new(),
        Some(request) => {
            let Some(message) = grpc::from_base64(request.value.as_bytes()) else {
                let message = format!("`{}` is not base64", request.value);
                cx.error("E0318", message, request.span, "");
                return None;
            };
            message
        }
    };
    let path = format!("/{}", method.0).parse().ok()?;
    Some(presets::call(path, message.into()))
}

/// Applies the configured path, method and headers to the request.
fn ask_as(question: &mut Question, http: &LeaderHttp, cx: &mut CompileContext<'_>) {
    if let Some(port) = &http.port {
        question.port = u16::try_from(port.value).ok();
    }
    if http.method.is_written() {
        question.method = http.method.value.clone();
    }
    if let Some(body) = &http.body {
        question.body = Bytes::copy_from_slice(body.value.as_bytes());
    }
    if let Some(headers) = &http.headers {
        question.headers = policy::header_map(Some(headers), cx);
    }
}

/// Places of facts in a response, as written. HTTP and gRPC share the keys.
struct LeaderFacts<'a> {
    leader_when: Option<&'a Many<written::Condition>>,
    replica_when: Option<&'a Many<written::Condition>>,
    reserved_when: Option<&'a Many<written::Condition>>,
    idle_when: Option<&'a Many<written::Condition>>,
    settled_when: Option<&'a Sp<written::Condition>>,
    fresh_when: Option<&'a Sp<written::Condition>>,
    epoch: Option<&'a Many<Pointer>>,
    position: Option<&'a Many<Pointer>>,
    cluster_id: Option<&'a Many<Pointer>>,
    timeline: Option<&'a Many<Pointer>>,
    lag_ms: Option<&'a Many<Pointer>>,
    last_contact: Option<&'a Many<Pointer>>,
    alone_when: Option<&'a Many<written::Condition>>,
}

impl<'a> LeaderFacts<'a> {
    fn asked(http: &'a LeaderHttp) -> Self {
        Self {
            leader_when: http.leader_when.as_deref(),
            replica_when: http.replica_when.as_deref(),
            reserved_when: http.reserved_when.as_deref(),
            idle_when: http.idle_when.as_deref(),
            settled_when: http.settled_when.as_ref(),
            fresh_when: http.fresh_when.as_ref(),
            epoch: http.epoch.as_deref(),
            position: http.position.as_deref(),
            cluster_id: http.cluster_id.as_deref(),
            timeline: http.timeline.as_deref(),
            lag_ms: http.lag_ms.as_deref(),
            last_contact: http.last_contact.as_deref(),
            alone_when: http.alone_when.as_deref(),
        }
    }

    fn called(grpc: &'a written::LeaderGrpc) -> Self {
        Self {
            leader_when: grpc.leader_when.as_deref(),
            replica_when: grpc.replica_when.as_deref(),
            reserved_when: grpc.reserved_when.as_deref(),
            idle_when: grpc.idle_when.as_deref(),
            settled_when: grpc.settled_when.as_ref(),
            fresh_when: grpc.fresh_when.as_ref(),
            epoch: grpc.epoch.as_deref(),
            position: grpc.position.as_deref(),
            cluster_id: grpc.cluster_id.as_deref(),
            timeline: grpc.timeline.as_deref(),
            lag_ms: grpc.lag_ms.as_deref(),
            // A gRPC response has no `Date` to compare with.
            last_contact: None,
            alone_when: None,
        }
    }
}

/// Applies the configured rules for reading the response.
fn read_as(reading: &mut AnswerRules, facts: &LeaderFacts<'_>, cx: &mut CompileContext<'_>) {
    if let Some(written) = facts.leader_when {
        reading.leader_when = conditions(written, cx);
    }
    if let Some(written) = facts.replica_when {
        reading.replica_when = Some(match written.is_empty() {
            true => vec![AnswerCondition::status([NO_STATUS])],
            false => conditions(written, cx),
        });
    }
    if let Some(written) = facts.reserved_when {
        reading.reserved_when = conditions(written, cx);
    }
    if let Some(written) = facts.idle_when {
        reading.idle_when = Some(conditions(written, cx));
    }
    if let Some(written) = facts.settled_when {
        reading.settled_when = condition(written, cx);
    }
    if let Some(written) = facts.fresh_when {
        reading.fresh_when = condition(written, cx);
    }
    if let Some(written) = facts.epoch {
        let kind = reading
            .epoch
            .as_ref()
            .map_or(EpochKind::Application, |(kind, _)| *kind);
        reading.epoch = Some((kind, places(written)));
    }
    if let Some(written) = facts.position {
        let kind = reading
            .position
            .as_ref()
            .map_or(PositionType::U64, |(kind, _)| *kind);
        reading.position = Some((kind, places(written)));
    }
    if let Some(written) = facts.cluster_id {
        reading.cluster_id = places(written);
    }
    if let Some(written) = facts.timeline {
        reading.timeline = places(written);
    }
    if let Some(written) = facts.lag_ms {
        reading.lag = places(written);
    }
    if let Some(written) = facts.last_contact {
        reading.seen = places(written);
    }
    if let Some(written) = facts.alone_when {
        reading.alone_when = conditions(written, cx);
    }
}

fn places(written: &Many<Pointer>) -> Vec<FactLocation> {
    written.iter().map(|pointer| place(pointer)).collect()
}

pub(crate) fn place(written: &Pointer) -> FactLocation {
    match written {
        Pointer::Json(pointer) => FactLocation::json(pointer),
        Pointer::Header(name) => FactLocation::Header(name.clone()),
    }
}

fn conditions(written: &Many<written::Condition>, cx: &mut CompileContext<'_>) -> Vec<AnswerCondition> {
    let each = written.iter();
    each.filter_map(|one| condition(one, cx)).collect()
}

/// Status of no response. It stands for a list that is written empty, because an empty one is no condition.
const NO_STATUS: std::ops::RangeInclusive<u16> = u16::MAX..=u16::MAX;

fn condition(written: &Sp<written::Condition>, cx: &mut CompileContext<'_>) -> Option<AnswerCondition> {
    let status = written.status.as_ref().map(|status| match status.is_empty() {
        true => vec![NO_STATUS],
        false => ranges(status),
    });
    let place = match (&written.json, &written.header) {
        (Some(json), None) => Some(place(json)),
        (None, Some(name)) => Some(FactLocation::Header(name.value.clone())),
        (None, None) => None,
        (Some(_), Some(header)) => {
            let message = "a condition can test only one value";
            cx.error("E0205", message, header.key, "`json` is also set");
            return None;
        }
    };
    let value = match (place, comparison(written, cx)?) {
        (Some(place), Some((_, test))) => Some((place, test)),
        (Some(place), None) => Some((place, Test::Set)),
        (None, None) => None,
        (None, Some((at, _))) => {
            cx.error(
                "E0202",
                "this condition has nothing to compare",
                at,
                advice!("add " Add("json: /role") " or " Add("header: name")),
            );
            return None;
        }
    };
    if status.is_none() && value.is_none() {
        cx.error(
            "E0202",
            "this condition is empty",
            written.span,
            "add `status` or `json`",
        );
        return None;
    }
    Some(AnswerCondition {
        status: status.unwrap_or_default(),
        value,
    })
}

/// The one way in which a condition compares its value, with the position of its key. The outer option is none after an
/// error.
#[expect(
    clippy::option_option,
    reason = "an error and an absent comparison are two things"
)]
fn comparison(written: &written::Condition, cx: &mut CompileContext<'_>) -> Option<Option<(Span, Test)>> {
    let text = |value: &Sp<units::AnyValue>| value.0.as_str().into();
    let mut tests = Vec::new();
    if let Some(value) = &written.equals {
        tests.push((value.key, Test::OneOf(vec![text(value)])));
    }
    if let Some(values) = &written.one_of {
        tests.push((values.key, Test::OneOf(values.iter().map(text).collect())));
    }
    if let Some(pattern) = &written.matches {
        match cx.shared.pattern(&pattern.0, PatternInput::Text) {
            Ok(regex) => tests.push((pattern.key, Test::Matches(Box::new(regex)))),
            Err(error) => cx.error("E0307", error.to_string(), pattern.span, ""),
        }
    }
    if let Some(other) = &written.equals_json {
        tests.push((other.key, Test::Equals(self::place(other))));
    }
    if let Some(own) = written.equals_self.as_ref().filter(|own| own.value) {
        tests.push((own.key, Test::Own));
    }
    if let Some(unset) = &written.is_unset {
        tests.push((unset.key, if unset.value { Test::Unset } else { Test::Set }));
    }
    let mut tests = tests.into_iter();
    let (test, second) = (tests.next(), tests.next());
    if let Some((at, _)) = second {
        cx.error(
            "E0205",
            "a condition can have only one comparison",
            at,
            "this is a second comparison",
        );
        return None;
    }
    Some(test)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_files_are_checked_by_is_what_a_preset_asks() {
        use written::Preset as Written;
        for preset in [
            Written::Postgres,
            Written::Redis,
            Written::Sentinel,
            Written::Mysql,
        ] {
            let rules = database::engine(preset).unwrap().rules();
            assert_eq!(
                preset.has_epoch(),
                rules.epoch.is_some() || preset == Written::Sentinel
            );
            assert_eq!(preset.has_positions(), rules.position.is_some());
            assert_eq!(preset.has_lag(), !rules.lag.is_empty());
        }
        let known = |preset| known(preset).unwrap();
        let all = [
            Written::Patroni,
            Written::Etcd,
            Written::Consul,
            Written::Vault,
            Written::Rqlite,
            Written::Webdis,
            Written::Orchestrator,
        ];
        assert_eq!(
            all.map(known),
            [
                Preset::Patroni,
                Preset::Etcd,
                Preset::Consul,
                Preset::Vault,
                Preset::Rqlite,
                Preset::Webdis,
                Preset::Orchestrator,
            ]
        );
        for preset in all {
            let reading = known(preset).question().reading;
            let asked = (reading.epoch.is_some(), reading.position.is_some());
            assert_eq!((preset.has_epoch(), preset.has_positions()), asked, "{preset:?}");
            let strong = known(preset).strong();
            assert_eq!(
                preset.reads_linearizably(),
                strong == Some(Strong::Native),
                "{preset:?}"
            );
            assert_eq!(
                preset.has_strong_read(),
                !known(preset).strong_read().is_empty(),
                "{preset:?}"
            );
        }
    }
}
