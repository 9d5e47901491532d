//! Answers that say that their endpoint does not lead: in whatever words, nothing was executed, so the request goes to whoever
//! leads, to no stranger, and not for ever. Tests named `leadership_N` are the scenarios of that number in the description
//! of leadership.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::support::client::{Answer, ask, get};
use crate::support::h2::{H2Upstream, read};
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, tls};

/// A member of a group, and what it answers to everything but the question whether it leads.
struct Member {
    upstream: Upstream,
    act: watch::Sender<Act>,
    served: Arc<Mutex<Vec<String>>>,
}

#[derive(Clone, Debug, Default)]
struct Act {
    /// In which term; none if it follows.
    leads: Option<u64>,
    /// Status, fields as whole lines, content.
    refuses: Option<(u16, String, String)>,
    /// Once it has refused it does not say any more that it leads.
    gives_way: bool,
}

impl Member {
    fn new(name: &'static str) -> Self {
        let act = watch::Sender::new(Act::default());
        let served = Arc::<Mutex<Vec<String>>>::default();
        let (acts, kept) = (act.clone(), Arc::clone(&served));
        let upstream = Upstream::each(move |mut peer| {
            let (acts, kept) = (acts.clone(), Arc::clone(&kept));
            async move {
                while let Some(request) = peer.request().await? {
                    let act = acts.borrow().clone();
                    if request.target == "/status" {
                        let term = act.leads.unwrap_or(0);
                        let status = format!(r#"{{"leads":{},"term":{term}}}"#, act.leads.is_some());
                        peer.answer(&request, 200, "", status.as_bytes()).await?;
                        continue;
                    }
                    if request.target == "/ROLE" {
                        let role = match act.leads {
                            Some(_) => r#"{"ROLE":["master",7,[]]}"#,
                            None => r#"{"ROLE":["slave","10.0.0.1",6379,"connected",7]}"#,
                        };
                        peer.answer(&request, 200, "", role.as_bytes()).await?;
                        continue;
                    }
                    match act.refuses {
                        Some((status, fields, content)) => {
                            if act.gives_way {
                                acts.send_modify(|act| act.leads = None);
                            }
                            peer.answer(&request, status, &fields, content.as_bytes()).await?;
                        }
                        None => {
                            kept.lock()
                                .push(String::from_utf8_lossy(&request.body).into_owned());
                            peer.answer(&request, 200, "", name.as_bytes()).await?;
                        }
                    }
                }
                Ok(())
            }
        });
        Self {
            upstream,
            act,
            served,
        }
    }

    fn leads(&self, term: u64) {
        self.act.send_modify(|act| act.leads = Some(term));
    }

    /// From now on it answers this instead of serving.
    fn refuses(&self, status: u16, fields: &str, content: &str) {
        let answer = (status, fields.to_owned(), content.to_owned());
        self.act.send_modify(|act| act.refuses = Some(answer));
    }

    fn served(&self) -> Vec<String> {
        self.served.lock().clone()
    }

    /// Requests but for the question who leads.
    fn asked(&self) -> usize {
        let received = self.upstream.received();
        received
            .iter()
            .filter(|request| !["/status", "/ROLE"].contains(&request.target.as_str()))
            .count()
    }
}

/// A proxy before them. `responses` is what `from_responses` says.
async fn before(members: &[Member], responses: &str) -> Proxy {
    let endpoints: Vec<String> = members
        .iter()
        .map(|member| member.upstream.address().to_string())
        .collect();
    let text = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\n    timeout: 30s\n    consistency: eventual\n\
         clusters:\n  app:\n    \
         endpoints: [{}]\n    leader:\n      http: {{ path: /status, leader_when: {{ json: /leads, equals: true }}, \
         epoch: /term }}\n      interval: 50ms\n      timeout: 250ms\n      max_age: 20s\n      hold: 20s\n      \
         from_responses: {responses}\n",
        endpoints.join(", ")
    );
    proxy(&text).await
}

async fn leader_is(proxy: &Proxy, member: &Member) {
    let address = member.upstream.address().to_string();
    eventually_async(&format!("{address} leads"), || async {
        let group = proxy.admin_get("/api/v1/leaders/app").await.json();
        group["phase"] == "steady" && group["leader"]["endpoint"] == *address
    })
    .await;
}

async fn write(proxy: &Proxy, body: &str) -> Answer {
    ask(proxy.listener("web"), "POST", "/x", "", body.as_bytes()).await
}

/// A write to a member that refuses it with this answer while another one takes over. What the client gets, and whether the
/// other one has it.
async fn refused_with(responses: &str, status: u16, fields: &str, content: &str) -> (Answer, Vec<String>) {
    answered_with(responses, status, fields, content, true).await
}

/// The same with a member that goes on leading, because the response of a former leader would not be passed on.
async fn passed_with(responses: &str, status: u16, fields: &str, content: &str) -> (Answer, Vec<String>) {
    answered_with(responses, status, fields, content, false).await
}

async fn answered_with(
    responses: &str,
    status: u16,
    fields: &str,
    content: &str,
    gives_way: bool,
) -> (Answer, Vec<String>) {
    let members = [Member::new("old"), Member::new("new")];
    let [old, new] = &members;
    old.leads(1);
    let proxy = before(&members, responses).await;
    leader_is(&proxy, old).await;
    let fields = fields.replace("NEW", &new.upstream.address().to_string());
    old.act.send_modify(|act| act.gives_way = gives_way);
    old.refuses(status, &fields, content);
    let (answer, ()) = tokio::join!(write(&proxy, "1"), async {
        // It leads once the other one has refused, so that the write cannot have gone to it at once.
        eventually_async("it was refused", || async { old.asked() > 0 }).await;
        if gives_way {
            new.leads(2);
        }
    });
    assert!(old.served().is_empty());
    assert!(gives_way || old.asked() == 1, "it was taken for a refusal");
    (answer, new.served())
}

const READONLY: &str = r#"{"SET":[false,"READONLY You can't write against a read only replica."]}"#;

#[tokio::test(flavor = "multi_thread")]
async fn leadership_20_a_refusal_in_the_content_of_a_200_is_one() {
    let responses = r#"{ body_contains: '[false,"READONLY ' }"#;
    let (answer, served) = refused_with(responses, 200, "", READONLY).await;
    assert_eq!((answer.status, answer.text()), (200, "new".to_owned()));
    assert_eq!(served, ["1"]);
    // Who does not look passes it on as a success.
    let (answer, served) = passed_with("{}", 200, "", READONLY).await;
    assert_eq!((answer.text(), served.len()), (READONLY.to_owned(), 0));
}

/// The same error in the other formats of webdis.
const BARE_READONLY: &str = "-READONLY You can't write against a read only replica.";

/// Sends a command to a webdis that responds with [`BARE_READONLY`], and is a replica from then on if it `gives_way`. Returns
/// the response, and the number of commands that the other member has executed.
async fn with_bare_error(target: &str, gives_way: bool) -> (Answer, usize) {
    let [old, new] = [Member::new("old"), Member::new("new")];
    old.leads(1);
    // No regular probe may overtake the command: its newer claim would outweigh the refusal.
    let proxy = proxy(&format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\nclusters:\n  app:\n    endpoints: [{}, {}]\n    \
         leader: {{ preset: webdis, interval: 1m, max_age: 5m, hold: 20s }}\n",
        old.upstream.address(),
        new.upstream.address()
    ))
    .await;
    leader_is(&proxy, &old).await;
    old.act.send_modify(|act| act.gives_way = gives_way);
    old.refuses(200, "", BARE_READONLY);
    let (answer, ()) = tokio::join!(get(proxy.web(), target), async {
        if gives_way {
            eventually("it has given way", || old.act.borrow().leads.is_none()).await;
            new.leads(2);
        }
    });
    assert_eq!(old.asked(), 1);
    (answer, new.served().len())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_of_webdis_is_one_in_every_format() {
    for target in ["/SET/a/b.txt", "/LPOP/jobs.raw"] {
        let (answer, executed) = with_bare_error(target, true).await;
        assert_eq!((answer.text().as_str(), executed), ("new", 1), "{target}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_value_that_looks_like_a_refusal_never_repeats_a_write() {
    let (answer, executed) = with_bare_error("/LPOP/jobs.txt", false).await;
    assert_eq!((answer.text().as_str(), executed), (BARE_READONLY, 0));
    // From a member that no longer leads it may be either.
    let (answer, executed) = with_bare_error("/LPOP/jobs.txt", true).await;
    answer.is_refusal(502, "leader_changed");
    assert_eq!(
        (answer.fields.get("x-bellwether-outcome"), executed),
        (Some("unknown"), 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_20_trailers_only_that_say_not_leader_are_a_refusal() {
    let fields = "content-type: application/grpc\r\ngrpc-status: 9\r\ngrpc-message: not%20leader\r\n";
    let (answer, served) = refused_with("{ grpc_contains: not leader }", 200, fields, "").await;
    assert_eq!((answer.text(), served), ("new".to_owned(), vec!["1".to_owned()]));
    let (answer, served) = passed_with("{ grpc_contains: no such thing }", 200, fields, "").await;
    assert_eq!(answer.fields.get("grpc-status"), Some("9"));
    assert!(served.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_redirect_is_followed_only_where_that_is_asked_for() {
    let fields = "location: http://NEW/x\r\n";
    let (answer, served) = refused_with("{ redirect_status: [301, 302] }", 301, fields, "").await;
    assert_eq!((answer.text(), served), ("new".to_owned(), vec!["1".to_owned()]));
    let (answer, served) = passed_with("{}", 301, fields, "").await;
    assert_eq!((answer.status, served.len()), (301, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn fly_replay_is_heeded_within_the_group() {
    let (answer, served) = refused_with("{}", 200, "fly-replay: instance=NEW\r\n", "").await;
    assert_eq!((answer.text(), served), ("new".to_owned(), vec!["1".to_owned()]));
    let elsewhere = "fly-replay: app=another\r\n";
    let (answer, served) = passed_with("{}", 200, elsewhere, "").await;
    assert_eq!(answer.fields.get("fly-replay"), Some("app=another"));
    assert!(served.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn content_that_was_looked_into_arrives_whole() {
    let members = [Member::new("a"), Member::new("b")];
    members[0].leads(1);
    let proxy = before(&members, "{ body_contains: [READONLY] }").await;
    leader_is(&proxy, &members[0]).await;
    for length in [1, 4096, 4097, 100_000] {
        let content = "x".repeat(length);
        members[0].refuses(200, "x-kept: 1\r\n", &content);
        let answer = write(&proxy, "1").await;
        assert_eq!(answer.fields.get("content-length"), Some(&*length.to_string()));
        assert!(answer.text() == content, "{length}: {} came", answer.body.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_19_members_that_send_requests_to_each_other_end_in_a_refusal() {
    let members = [Member::new("a"), Member::new("b")];
    let [a, b] = &members;
    a.leads(1);
    let proxy = before(&members, "{}").await;
    leader_is(&proxy, a).await;
    // Each says that the other one leads, and the first goes on to claim that it does.
    a.refuses(
        307,
        &format!("location: http://{}/x\r\n", b.upstream.address()),
        "",
    );
    b.refuses(
        307,
        &format!("location: http://{}/x\r\n", a.upstream.address()),
        "",
    );
    let answer = write(&proxy, "1").await;
    answer.is_refusal(503, "no_leader");
    assert_eq!(answer.fields.get("x-bellwether-outcome"), Some("refused"));
    assert_eq!((a.asked(), b.asked()), (4, 0), "a hint makes no leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_36_a_member_is_found_by_another_of_its_names_and_a_stranger_by_none() {
    let new = |name: &str| format!("location: http://{name}/x\r\n");
    for alias in ["[::ffff:127.0.0.1]:PORT", "127.0.0.1:PORT"] {
        let members = [Member::new("old"), Member::new("new")];
        let [old, next] = &members;
        old.leads(1);
        let proxy = before(&members, "{}").await;
        leader_is(&proxy, old).await;
        let alias = alias.replace("PORT", &next.upstream.address().port().to_string());
        old.act.send_modify(|act| act.gives_way = true);
        old.refuses(307, &new(&alias), "");
        let (answer, ()) = tokio::join!(write(&proxy, "1"), async {
            eventually_async("it was refused", || async { old.asked() > 0 }).await;
            next.leads(2);
        });
        assert_eq!(answer.text(), "new", "{alias}");
    }
    // Another service of the same machine, and one that only looks like a member.
    let stranger = Upstream::named("stranger");
    let port = stranger.address().port();
    for foreign in [format!("127.0.0.1:{port}"), format!("NEW@127.0.0.1:{port}")] {
        let (answer, served) = passed_with("{}", 307, &new(&foreign), "").await;
        assert_eq!((answer.status, served.len()), (307, 0), "{foreign}");
    }
    assert_eq!(stranger.connections(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_a_replica_is_behind_for_goes_to_the_leader() {
    let members = [Member::new("leader"), Member::new("replica")];
    members[0].leads(1);
    members[1].refuses(412, "", "behind");
    let proxy = before(&members, "{ behind_status: 412 }").await;
    leader_is(&proxy, &members[0]).await;
    assert_eq!(get(proxy.listener("web"), "/x").await.text(), "leader");
    assert_eq!(members[1].asked(), 1);
    // Nobody has more than the leader: what it says is the answer.
    members[0].refuses(412, "", "no such index");
    assert_eq!(get(proxy.listener("web"), "/x").await.text(), "no such index");
    let proxy = before(&members, "{}").await;
    leader_is(&proxy, &members[0]).await;
    assert_eq!(get(proxy.listener("web"), "/x").await.text(), "behind");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_a_replica_does_not_answer_goes_to_the_leader() {
    let members = [Member::new("leader"), Member::new("replica")];
    let [leader, replica] = &members;
    leader.leads(1);
    let proxy = before(&members, "{}").await;
    leader_is(&proxy, leader).await;
    let elsewhere = format!("location: http://{}/x\r\n", leader.upstream.address());
    for (status, fields) in [
        (307, &*elsewhere),
        (421, ""),
        (200, "fly-replay: elsewhere=true\r\n"),
    ] {
        replica.refuses(status, fields, "not here");
        let asked = replica.asked();
        let answer = get(proxy.listener("web"), "/x").await;
        assert_eq!(answer.text(), "leader", "{status}");
        assert_eq!(replica.asked(), asked + 1, "{status}: it was asked first");
    }
    leader.act.send_modify(|act| act.leads = None);
    eventually_async("nobody leads", || async {
        let group = proxy.admin_get("/api/v1/leaders/app").await.json();
        group["phase"] == "no_leader"
    })
    .await;
    leader.refuses(421, "", "not here");
    let answer = get(proxy.listener("web"), "/x").await;
    assert_eq!(answer.text(), "not here", "nobody knows better");
}

/// A member that speaks nothing but HTTP/2 over TLS, and says over gRPC in which term it leads; 0 for none. Where `redirects`
/// says something it sends writes there, and leads no more.
fn encrypted(
    tls: &Arc<rustls::ServerConfig>,
    term: &Arc<AtomicU8>,
    redirects: &Arc<Mutex<String>>,
) -> H2Upstream {
    let (term, redirects) = (Arc::clone(term), Arc::clone(redirects));
    H2Upstream::with_tls(Some(Arc::clone(tls)), move |request, mut respond| {
        let location = redirects.lock().clone();
        let is_status = request.uri().path() == "/test.Ledger/Status";
        if !is_status && !location.is_empty() {
            term.store(0, Ordering::SeqCst);
        }
        let term = term.load(Ordering::SeqCst);
        async move {
            // Who sent it may be gone, and then there is nobody to answer.
            drop(read(request.into_body()).await);
            let head = match (is_status, location.is_empty()) {
                (true, _) => Response::builder().header("content-type", "application/grpc"),
                (false, true) => Response::builder().status(204),
                (false, false) => Response::builder().status(307).header("location", location),
            };
            let head = head.body(()).expect("a head");
            let Ok(mut send) = respond.send_response(head, !is_status) else {
                return;
            };
            if is_status {
                let message = [0, 0, 0, 0, 4, 8, u8::from(term > 0), 16, term];
                drop(send.send_data(Bytes::copy_from_slice(&message), false));
                let status = (
                    "grpc-status".parse().expect("a name"),
                    HeaderValue::from_static("0"),
                );
                drop(send.send_trailers(HeaderMap::from_iter([status])));
            }
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_19_a_redirect_to_a_member_in_clear_text_is_followed_over_tls() {
    let mut authority = Authority::new("ca");
    let identity = authority.issue("member", &["ledger.internal"]);
    let tls = tls::server(&identity, None, &["h2"]);
    let terms = [1, 0].map(|term| Arc::new(AtomicU8::new(term)));
    let redirects = [(); 2].map(|()| Arc::<Mutex<String>>::default());
    let old = encrypted(&tls, &terms[0], &redirects[0]);
    let new = encrypted(&tls, &terms[1], &redirects[1]);
    *redirects[0].lock() = format!("http://{}/x", new.address());
    let text = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\n    timeout: 30s\nclusters:\n  app:\n    \
         endpoints: [{}, {}]\n    tls: {{ server_name: ledger.internal, ca: {} }}\n    leader:\n      grpc: {{ method: \
         test.Ledger/Status, leader_when: {{ json: /1, equals: 1 }}, epoch: /2 }}\n      interval: 50ms\n      max_age: \
         20s\n      hold: 20s\n",
        old.address(),
        new.address(),
        authority.ca().display()
    );
    let proxy = proxy(&text).await;
    let (answer, ()) = tokio::join!(write(&proxy, "1"), async {
        eventually("it was refused", || terms[0].load(Ordering::SeqCst) == 0).await;
        terms[1].store(2, Ordering::SeqCst);
    });
    // Nobody answers there in clear text.
    assert_eq!(answer.status, 204, "{answer:?}");
}
