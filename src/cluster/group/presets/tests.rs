//! Answers of the known systems, old versions and new, and what they say. Each has the fields that the source of its versions
//! writes; where that is, is said beside it.

use std::time::Duration;

use bellwether_consistency::group::observation::{Member, Observation, Role};
use bellwether_consistency::group::{Epoch, Lineage, Position};
use bellwether_core::Moment;
use http::{HeaderName, StatusCode};

use super::super::question::{MemberAnswer, QuestionContext, Unreadable};
use super::*;
use bellwether_headers::Headers;
use bellwether_message::grpc::GrpcCode;
use bellwether_message::protobuf::testing::{number, part};

const ASKED: QuestionContext<'_> = QuestionContext {
    language: Language::Http,
    member: Member(1),
    generation: 3,
    host: "10.0.0.2:8080",
    sent_at: Moment::from_nanos(100_000_000_000),
    received_at: Moment::from_nanos(100_000_000_001),
    ttl: Duration::from_secs(5),
};

fn read(
    preset: Preset,
    status: u16,
    headers: &[(&'static str, &str)],
    body: &str,
) -> Result<Observation, Unreadable> {
    let headers = headers.iter().map(|(name, value)| {
        let value = HeaderValue::from_str(value).unwrap();
        (HeaderName::from_static(name), value)
    });
    let status = StatusCode::from_u16(status).unwrap();
    let answer = MemberAnswer::new(status, headers.collect(), body.as_bytes());
    preset.question().reading.read(&answer, ASKED)
}

/// Role, epoch and position; that is what matters to requests.
type Said = (Role, Option<Epoch>, Option<Position>);

fn said(preset: Preset, status: u16, body: &str) -> Result<Said, Unreadable> {
    let said = read(preset, status, &[], body)?;
    Ok((said.role, said.epoch, said.position))
}

fn raft(role: Role, term: u64, index: u64) -> Result<Said, Unreadable> {
    let epoch = Epoch::new(EpochKind::RaftTerm, term);
    Ok((role, Some(epoch), Some(Position::U64(index))))
}

/// `server/etcdserver/api/v3rpc/maintenance.go`, through the JSON gateway.
const ETCD_3_4: &str = r#"{"header":{"cluster_id":"14841639068965178418","member_id":"10276657743932975437",
    "revision":"7","raft_term":"2"},"version":"3.4.23","dbSize":"20480","leader":"LEADER","raftIndex":"12","raftTerm":"2",
    "raftAppliedIndex":"12","dbSizeInUse":"16384"MORE}"#;
const ETCD_3_6: &str = r#"{"header":{"cluster_id":"14841639068965178418","member_id":"10276657743932975437",
    "revision":"7","raft_term":"2"},"version":"3.6.4","dbSize":"20480","leader":"LEADER","raftIndex":"12","raftTerm":"2",
    "raftAppliedIndex":"12","dbSizeInUse":"16384","storageVersion":"3.6.0","dbSizeQuota":"2147483648",
    "downgradeInfo":{}MORE}"#;

#[test]
fn etcd_leads_if_it_names_itself_whatever_alarms_it() {
    for version in [ETCD_3_4, ETCD_3_6] {
        let status = |leader, more| {
            let body = version.replace("LEADER", leader).replace("MORE", more);
            said(Preset::Etcd, 200, &body)
        };
        let itself = "10276657743932975437";
        assert_eq!(status(itself, ""), raft(Role::Leader, 2, 7));
        assert_eq!(status("8211f1d0f64f3269", ""), raft(Role::Follower, 2, 7));
        // `Maintenance.Status` of 3.4 to 3.7 lists the alarms of all members.
        let full = r#","errors":["memberID:8211 alarm:NOSPACE "]"#;
        assert_eq!(status(itself, full), raft(Role::Leader, 2, 7));
        // The gateway leaves out what is 0.
        let lost = version.replace(r#""leader":"LEADER","#, "");
        let lost = lost.replace("MORE", r#","errors":["etcdserver: no leader"]"#);
        assert_eq!(said(Preset::Etcd, 200, &lost), raft(Role::Follower, 2, 7));
        let learns = r#","isLearner":true"#;
        assert_eq!(status("1", learns), raft(Role::Reserved, 2, 7));
    }
    let body = ETCD_3_4.replace("LEADER", "1").replace("MORE", "");
    let whole = read(Preset::Etcd, 200, &[], &body).unwrap();
    assert_eq!(whole.cluster_id.as_deref(), Some("14841639068965178418"));
    assert_eq!(
        (whole.member, whole.generation, whole.sent_at),
        (ASKED.member, ASKED.generation, ASKED.sent_at)
    );
}

/// The same answer as bytes of protobuf.
fn etcd_status(leader: usize, more: &[u8]) -> Vec<u8> {
    let header = [number(1, 99), number(2, 5), number(3, 7), number(4, 2)].concat();
    let fields = [
        part(1, &header),
        part(2, b"3.4.23"),
        number(4, leader),
        number(6, 2),
    ];
    [&fields.concat(), more].concat()
}

fn called(question: &Question, code: u8, message: &[u8]) -> Result<Said, Unreadable> {
    let answer = MemberAnswer::of_call(
        GrpcCode::new(code),
        HeaderMap::new(),
        Bytes::copy_from_slice(message),
    );
    let said = question.reading.read(&answer, ASKED)?;
    Ok((said.role, said.epoch, said.position))
}

#[test]
fn etcd_says_the_same_over_grpc() {
    let question = etcd_call();
    assert_eq!(
        called(&question, 0, &etcd_status(5, b"")),
        raft(Role::Leader, 2, 7)
    );
    assert_eq!(
        called(&question, 0, &etcd_status(6, b"")),
        raft(Role::Follower, 2, 7)
    );
    let full = part(8, b"memberID:8211 alarm:NOSPACE ");
    assert_eq!(
        called(&question, 0, &etcd_status(5, &full)),
        raft(Role::Leader, 2, 7)
    );
    let lost = part(8, b"etcdserver: no leader");
    assert_eq!(
        called(&question, 0, &etcd_status(0, &lost)),
        raft(Role::Follower, 2, 7)
    );
    assert_eq!(
        called(&question, 0, &etcd_status(6, &number(10, 1))),
        raft(Role::Reserved, 2, 7)
    );
    // Half of it, and none of it.
    let whole = etcd_status(5, b"");
    for length in 0..whole.len() {
        let half = called(&question, 0, &whole[..length]);
        assert!(!matches!(half, Ok((Role::Leader, ..))), "{length}: {half:?}");
    }
    assert_eq!(called(&question, 14, b""), Err(Unreadable::Neither(503)));
}

#[test]
fn a_service_of_the_health_protocol_serves_where_the_leader_is() {
    let question = serves("ledger.Leader");
    assert_eq!(&question.body[..], part(1, b"ledger.Leader"));
    let role = |code, message: &[u8]| called(&question, code, message).map(|(role, ..)| role);
    assert_eq!(role(0, &number(1, 1)), Ok(Role::Leader));
    assert_eq!(role(0, &number(1, 2)), Ok(Role::Follower));
    let missing = Unreadable::Missing("/1".into());
    assert_eq!(role(0, b""), Err(missing), "UNKNOWN");
    assert_eq!(role(5, b""), Err(Unreadable::Neither(404)), "no such service");
}

/// `patroni/api.py`, `get_postgresql_status` and `_write_status_response`, of 3.0.2 and 4.1.4.
const PATRONI_PRIMARY: &str = r#"{"state":"STATE","postmaster_start_time":"2025-11-26 01:58:11.352526+00:00",
    "role":"ROLE","server_version":150006,"xlog":{"location":67419584},"timeline":2,"replication":[{"usename":"replicator",
    "application_name":"pg2","client_addr":"10.0.0.3","state":"streaming","sync_state":"async","sync_priority":0}],
    "dcs_last_seen":1764122400,"database_system_identifier":"7268616322854375442",
    "patroni":{"version":"VERSION","scope":"demo","name":"pg1"}}"#;
const PATRONI_REPLICA: &str = r#"{"state":"STATE","postmaster_start_time":"2025-11-26 01:58:31.352526+00:00",
    "role":"replica","server_version":150006,"xlog":{"received_location":67419600,"replayed_location":67419584,
    "replayed_timestamp":null,"paused":false},"timeline":2,"replication_state":"streaming","dcs_last_seen":1764122400,
    "database_system_identifier":"7268616322854375442","patroni":{"version":"VERSION","scope":"demo","name":"pg2"}}"#;
/// Three seconds after `dcs_last_seen`.
const PATRONI_DATE: [(&str, &str); 1] = [("date", "Wed, 26 Nov 2025 02:00:03 GMT")];

#[test]
fn patroni_says_how_old_its_knowledge_is_by_its_own_clock() {
    for (role, version) in [("master", "3.0.2"), ("primary", "4.1.5")] {
        let body = |state| {
            let body = PATRONI_PRIMARY.replace("ROLE", role).replace("VERSION", version);
            body.replace("STATE", state)
        };
        let said = read(Preset::Patroni, 200, &PATRONI_DATE, &body("running")).unwrap();
        assert_eq!(
            (said.role, said.epoch, said.position, said.lineage, said.age),
            (
                Role::Leader,
                Some(Epoch::new(EpochKind::Timeline, 2)),
                Some(Position::U64(67_419_584)),
                Some(Lineage::of("7268616322854375442", "2")),
                Duration::from_secs(3)
            )
        );
        assert_eq!(
            read(Preset::Patroni, 503, &PATRONI_DATE, &body("starting")),
            Err(Unreadable::Neither(503))
        );
        let replica = PATRONI_REPLICA
            .replace("VERSION", version)
            .replace("STATE", "running");
        let said = read(Preset::Patroni, 200, &PATRONI_DATE, &replica).unwrap();
        assert_eq!(
            (said.role, said.position),
            (Role::Follower, Some(Position::U64(67_419_584))),
            "what it has replayed, not what it has received"
        );
    }
}

#[test]
fn patroni_has_more_roles_than_two() {
    let replica = PATRONI_REPLICA.replace("STATE", "running");
    let role = |body: &str| read(Preset::Patroni, 200, &PATRONI_DATE, body).map(|said| said.role);
    let tagged = |tag| replica.replacen('{', &format!(r#"{{"tags":{{"{tag}":true}},"#), 1);
    assert_eq!(role(&tagged("noloadbalance")), Ok(Role::Reserved));
    assert_eq!(role(&tagged("nofailover")), Ok(Role::Follower));
    let standby = replica.replace(r#""role":"replica""#, r#""role":"standby_leader""#);
    assert_eq!(role(&standby), Ok(Role::Follower));
    // The agent's response when it has no answer from its database.
    let short = |state, role| format!(r#"{{"state":"{state}","role":"{role}","dcs_last_seen":1764122400}}"#);
    for idle in [
        short("stopping", "primary"),
        short("unknown", "demoted"),
        short("starting", "replica"),
    ] {
        assert_eq!(role(&idle), Ok(Role::Candidate), "{idle}");
    }
    let unsure = Unreadable::Unknown("/state".into(), "unknown".into());
    assert_eq!(
        role(&short("unknown", "primary")),
        Err(unsure),
        "its last claim runs out"
    );
}

#[test]
fn a_primary_may_go_on_without_its_registry() {
    let body = PATRONI_PRIMARY
        .replace("ROLE", "primary")
        .replace("STATE", "running");
    // An hour after `dcs_last_seen`.
    let date = [("date", "Wed, 26 Nov 2025 03:00:00 GMT")];
    let age = |more: &str| {
        let body = body.replacen('{', &format!("{{{more}"), 1);
        read(Preset::Patroni, 200, &date, &body).unwrap().age
    };
    assert_eq!(age(r#""cluster_unlocked":true,"#), Duration::from_secs(3600));
    assert_eq!(age(r#""failsafe_mode_is_active":true,"#), Duration::ZERO);
    assert_eq!(age(r#""pause":true,"#), Duration::ZERO);
}

#[test]
fn leadership_24_a_claim_from_a_cache_is_as_old_as_the_cache() {
    let body = PATRONI_PRIMARY
        .replace("ROLE", "primary")
        .replace("STATE", "running");
    let at = |date| read(Preset::Patroni, 200, &[("date", date)], &body).unwrap();
    let sent_at = ASKED.sent_at;
    assert!(at("Wed, 26 Nov 2025 02:00:03 GMT").usable_until() > sent_at);
    assert!(
        at("Wed, 26 Nov 2025 02:00:06 GMT").usable_until() <= sent_at,
        "older than its time to live"
    );
    assert_eq!(
        at("Wed, 26 Nov 2025 01:59:00 GMT").age,
        Duration::ZERO,
        "its clock went back"
    );
}

/// `agent/agent.go` and `agent/consul/server.go`, `Stats`; `api.go`, `Stats`, of hashicorp/raft.
const CONSUL: &str = r#"{"Config":{"Datacenter":"dc1","PrimaryDatacenter":"dc1","NodeName":"c1","Server":true,
    "Revision":"5e08e229","Version":"VERSION"},"Stats":{"agent":{"check_monitors":"0"},"consul":{"acl":"disabled",
    "bootstrap":"false","known_datacenters":"1","leader":"LEADS","leader_addr":"10.0.0.1:8300","server":"true"},
    "raft":{"applied_index":"46","commit_index":"46","fsm_pending":"0","last_contact":"0","last_log_index":"46",
    "last_log_term":"4","num_peers":"2","protocol_version":"3","state":"STATE","term":"4"}}}"#;

#[test]
fn consul_says_it_of_its_servers() {
    for version in ["1.2.0", "1.21.4"] {
        let server = |leads, state| {
            let body = CONSUL.replace("VERSION", version).replace("LEADS", leads);
            said(Preset::Consul, 200, &body.replace("STATE", state))
        };
        assert_eq!(server("true", "Leader"), raft(Role::Leader, 4, 46));
        assert_eq!(server("false", "Follower"), raft(Role::Follower, 4, 46));
    }
    let client = r#"{"Config":{"Server":false},"Stats":{"consul":{"known_servers":"3","server":"false"}}}"#;
    let missing = Unreadable::Missing("/Stats/consul/leader".into());
    assert_eq!(said(Preset::Consul, 200, client), Err(missing));
}

#[test]
fn a_server_of_consul_has_what_it_has_applied() {
    let server = |leads, pending| {
        let body = CONSUL.replace("LEADS", leads).replace("STATE", "Follower");
        let pending = format!(r#""fsm_pending":"{pending}""#);
        let body = body.replace(r#""fsm_pending":"0""#, &pending);
        said(Preset::Consul, 200, &body).unwrap().2
    };
    assert_eq!(server("false", 0), Some(Position::U64(46)));
    assert_eq!(server("false", 3), None);
    // More than it has is no wrong measure for the others.
    assert_eq!(server("true", 3), Some(Position::U64(46)));
}

#[test]
fn vault_says_it_by_status() {
    let health = |standby: bool, more: &str| {
        format!(
            r#"{{"initialized":true,"sealed":false,"standby":{standby}{more},"server_time_utc":1764122400,
            "version":"1.15.0","cluster_name":"vault-cluster-1","cluster_id":"87654321-dcba"}}"#
        )
    };
    let enterprise = r#","performance_standby":true,"replication_performance_mode":"primary""#;
    let role = |status, body: &str| said(Preset::Vault, status, body).map(|(role, ..)| role);
    assert_eq!(role(200, &health(false, "")), Ok(Role::Leader));
    assert_eq!(role(429, &health(true, "")), Ok(Role::Follower));
    assert_eq!(role(473, &health(true, enterprise)), Ok(Role::Follower));
    // Of another site, without an active node, never set up, sealed, removed.
    for out in [472, 474, 501, 503, 530] {
        assert_eq!(role(out, &health(true, "")), Err(Unreadable::Neither(out)));
    }
}

#[test]
fn rqlite_says_it_in_its_store() {
    // `store/store.go`, `Stats`. Before version 6 numbers were texts.
    let old = r#"{"store":{"raft":{"applied_index":"8","commit_index":"8","state":"STATE","term":"2"}}}"#;
    let new = r#"{"build":{"version":"v8.36.3"},"store":{"leader":{"addr":"10.0.0.1:4002","node_id":"1"},
        "raft":{"applied_index":8,"commit_index":8,"fsm_pending":0,"last_contact":0,"state":"STATE","term":2,
        "voter":true}}}"#;
    for version in [old, new] {
        let node = |state| said(Preset::Rqlite, 200, &version.replace("STATE", state));
        assert_eq!(node("Leader"), raft(Role::Leader, 2, 8));
        assert_eq!(node("Follower"), raft(Role::Follower, 2, 8));
        // A candidate claims nothing, and its earlier claim ends.
        assert_eq!(
            node("Candidate"),
            Ok((Role::Candidate, raft(Role::Candidate, 2, 8).unwrap().1, None))
        );
        let unknown = Unreadable::Unknown("/store/raft/state".into(), "Witness".into());
        assert_eq!(node("Witness"), Err(unknown));
    }
    // Since 7.21 it says what its database has.
    let behind = r#"{"store":{"fsm_index":6,"raft":{"applied_index":8,"state":"Follower","term":2}}}"#;
    assert_eq!(said(Preset::Rqlite, 200, behind), raft(Role::Follower, 2, 6));
}

#[test]
fn a_read_says_how_fresh_it_must_be_in_words_that_every_version_knows() {
    let strong = |preset: Preset, target: &str| preset.strong_read().ask(target, &mut Headers::new());
    // `http/query_params.go` before 8.32 takes `linearizable` for `weak`.
    for path in ["/db/query", "/db/request"] {
        let asked = strong(Preset::Rqlite, &format!("{path}?level=linearizable"));
        assert_eq!(asked, format!("{path}?level=strong"));
    }
    // `agent/http.go`, `parseConsistency`, refuses two at once.
    for said in ["stale", "cached", "max_stale=5s", "leader"] {
        let asked = strong(Preset::Consul, &format!("/v1/kv/a?{said}"));
        assert_eq!(asked, "/v1/kv/a?consistent");
    }
    assert!(Preset::Vault.strong_read().is_empty() && Preset::Vault.strong().is_none());
    let local = |preset: Preset, target: &str| preset.local_read()?.ask(target);
    assert_eq!(
        local(Preset::Consul, "/v1/kv/a?raw").as_deref(),
        Some("/v1/kv/a?raw&stale")
    );
    assert_eq!(local(Preset::Consul, "/v1/kv/a?consistent"), None);
    assert_eq!(
        local(Preset::Rqlite, "/db/query?q=a").as_deref(),
        Some("/db/query?q=a&level=none")
    );
    assert_eq!(local(Preset::Rqlite, "/db/query?level=weak"), None);
    assert_eq!(local(Preset::Vault, "/v1/secret/a"), None);
}

#[test]
fn redis_says_it_through_webdis() {
    let role = |body: &str| said(Preset::Webdis, 200, body);
    let at = |role, offset| Ok((role, None, Some(Position::U64(offset))));
    assert_eq!(
        role(r#"{"ROLE":["master",3129659,[["127.0.0.1","9001","3129242"]]]}"#),
        at(Role::Leader, 3_129_659)
    );
    assert_eq!(
        role(r#"{"ROLE":["slave","127.0.0.1",9000,"connected",3167038]}"#),
        at(Role::Follower, 3_167_038)
    );
    for state in ["connect", "connecting", "sync"] {
        let body = format!(r#"{{"ROLE":["slave","127.0.0.1",9000,"{state}",-1]}}"#);
        assert_eq!(role(&body), Ok((Role::Candidate, None, None)));
    }
    // Before version 2.8.12.
    assert_eq!(
        role(r#"{"ROLE":[false,"ERR unknown command 'ROLE'"]}"#),
        Ok((Role::Candidate, None, None))
    );
    // The Redis behind it is gone.
    assert_eq!(said(Preset::Webdis, 503, ""), Ok((Role::Candidate, None, None)));
    assert!(said(Preset::Webdis, 500, "").is_err());
}

#[test]
fn orchestrator_says_it_by_status() {
    let role = |status, body| said(Preset::Orchestrator, status, body).map(|(role, ..)| role);
    assert_eq!(role(200, r#""OK""#), Ok(Role::Leader));
    assert_eq!(role(404, r#""Not leader""#), Ok(Role::Follower));
}

#[test]
fn garbage_makes_nobody_a_leader() {
    let etcd = |body: &str| read(Preset::Etcd, 200, &[], body);
    let no_epoch = r#"{"header":{"member_id":"1"},"leader":"1"}"#;
    assert_eq!(etcd(no_epoch), Err(Unreadable::NoEpoch("/raftTerm".into())));
    for absurd in ["-3", "18446744073709551615", "1e9", ""] {
        let body =
            format!(r#"{{"header":{{"member_id":"1","revision":"4"}},"leader":"1","raftTerm":"{absurd}"}}"#);
        assert_eq!(etcd(&body), Err(Unreadable::BadEpoch(absurd.into())));
    }
    let nowhere = r#"{"header":{"member_id":"1","revision":"four"},"leader":"1","raftTerm":"3"}"#;
    assert_eq!(etcd(nowhere), Err(Unreadable::BadPosition("four".into())));
    assert_eq!(etcd("<html>"), Err(Unreadable::Garbled(200)));
    let missing = Unreadable::Missing("/header/member_id".into());
    assert_eq!(etcd("{}"), Err(missing));
    for preset in [
        Preset::Patroni,
        Preset::Etcd,
        Preset::Consul,
        Preset::Vault,
        Preset::Rqlite,
        Preset::Webdis,
        Preset::Orchestrator,
    ] {
        for body in ["", "null", "[]", "\"leader\"", "{}"] {
            let said = read(preset, 500, &[], body);
            assert!(said.is_err(), "{preset:?} {body}: {said:?}");
            // Status alone tells with these two.
            if !matches!(preset, Preset::Vault | Preset::Orchestrator) {
                let said = read(preset, 200, &[], body);
                assert!(said.is_err(), "{preset:?} {body}: {said:?}");
            }
        }
    }
}

#[test]
fn half_an_answer_makes_nobody_a_leader() {
    let body = ETCD_3_6
        .replace("LEADER", "10276657743932975437")
        .replace("MORE", "");
    for length in 0..body.len() {
        let half = said(Preset::Etcd, 200, &body[..length]);
        assert_eq!(half, Err(Unreadable::Garbled(200)), "{length}");
    }
}

#[test]
fn an_etcd_that_wants_to_know_who_asks_is_quoted() {
    let body =
        r#"{"error":"etcdserver: user name is empty","code":3,"message":"etcdserver: user name is empty"}"#;
    let why = Unreadable::Refused(400, "etcdserver: user name is empty".into());
    assert_eq!(said(Preset::Etcd, 400, body), Err(why));
}
