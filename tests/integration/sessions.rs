//! Sessions: a client sees what it has written and never an older state than it has seen, whoever answers. Its token is
//! believed by every proxy with the same keys, and one that is not believed is never taken for having seen nothing.

use serde_json::json;
use tokio::sync::watch;

use crate::support::client::{Answer, Client, ask};
use crate::support::eventually_async;
use crate::support::h2::{H2, uri};
use crate::support::proxy::{Proxy, proxy_over};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;

/// What a member has and is.
#[derive(Clone, Copy, Debug, Default)]
struct State {
    leads: bool,
    term: u64,
    /// What it has applied; its answers are this number.
    position: u64,
    /// It closes the connection instead of answering anything but probes.
    is_broken: bool,
    probes: Probes,
}

/// Whether a member answers probes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Probes {
    #[default]
    Answered,
    /// Until it has served a client.
    AboutToStall,
    Stalled,
}

/// A replica of a counter: writes add one, reads say how far it has come.
pub(crate) struct Member {
    pub(crate) upstream: Upstream,
    state: watch::Sender<State>,
}

impl Member {
    /// `says` is whether answers name the position behind them.
    pub(crate) fn new(says: bool) -> Self {
        let state = watch::Sender::new(State::default());
        let states = state.clone();
        let upstream = Upstream::each(move |mut peer| {
            let states = states.clone();
            async move {
                while let Some(request) = peer.request().await? {
                    if request.method == "POST" {
                        states.send_modify(|state| state.position += 1);
                    }
                    if request.target == "/status" {
                        let mut changes = states.subscribe();
                        _ = changes.wait_for(|state| state.probes != Probes::Stalled).await;
                    } else if states.borrow().probes == Probes::AboutToStall {
                        states.send_modify(|state| state.probes = Probes::Stalled);
                    }
                    let state = *states.borrow();
                    if request.target == "/status" {
                        let status =
                            json!({ "leads": state.leads, "term": state.term, "position": state.position });
                        peer.answer(&request, 200, "", status.to_string().as_bytes())
                            .await?;
                        continue;
                    }
                    if state.is_broken {
                        break;
                    }
                    let field = match says {
                        true => format!("x-position: {}\r\n", state.position),
                        false => String::new(),
                    };
                    let body = state.position.to_string();
                    peer.answer(&request, 200, &field, body.as_bytes()).await?;
                }
                Ok(())
            }
        });
        Self { upstream, state }
    }

    pub(crate) fn leads(&self, term: u64) {
        self.state
            .send_modify(|state| (state.leads, state.term) = (true, term));
    }

    pub(crate) fn follows(&self) {
        self.state.send_modify(|state| state.leads = false);
    }

    pub(crate) fn joins(&self, term: u64) {
        self.state.send_modify(|state| state.term = term);
    }

    fn treats_probes(&self, probes: Probes) {
        self.state.send_modify(|state| state.probes = probes);
    }

    fn breaks(&self) {
        self.state.send_modify(|state| state.is_broken = true);
    }

    pub(crate) fn reaches(&self, position: u64) {
        self.state.send_modify(|state| state.position = position);
    }

    pub(crate) fn address(&self) -> String {
        self.upstream.address().to_string()
    }
}

/// Three of them; the first leads.
pub(crate) fn three(says: bool) -> [Member; 3] {
    let members = [(); 3].map(|()| Member::new(says));
    members[0].leads(1);
    members
}

pub(crate) struct Setup {
    pub(crate) consistency: &'static str,
    /// Further keys of the route, indented by four spaces.
    pub(crate) route: &'static str,
    pub(crate) keys: &'static str,
    /// Further keys of `leader`, indented by six spaces.
    pub(crate) leader: &'static str,
    /// The key of `leader.http` that reads a member's term.
    pub(crate) term_is: &'static str,
}

pub(crate) const BY_HEADER: Setup = Setup {
    consistency: "{ policy: read_your_writes, wait_for_replica: off, token: { response_header: x-position, store: header } }",
    route: "",
    keys: "[one]",
    leader: "",
    term_is: "epoch",
};

pub(crate) async fn in_front_of(members: &[Member], setup: &Setup) -> Proxy {
    in_front_over(Version::Http2, members, setup).await
}

async fn in_front_over(version: Version, members: &[Member], setup: &Setup) -> Proxy {
    let Setup {
        consistency,
        route,
        keys,
        leader,
        term_is,
    } = setup;
    let endpoints: Vec<String> = members.iter().map(Member::address).collect();
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\n    timeout: 20s\n    consistency: {consistency}\n{route}clusters:\n  \
         app:\n    endpoints: [{}]\n    load_balancing: round_robin\n    leader:\n      http: {{ path: /status, leader_when: \
         {{ json: /leads, equals: true }}, {term_is}: /term, position: /position }}\n      interval: 50ms\n      hold: \
         10s\n{leader}runtime: {{ session_keys: {keys}, overload: off }}\n",
        endpoints.join(", ")
    );
    let proxy = proxy_over(version, &config).await;
    eventually_async("somebody leads, and all write one history", || async {
        let group = proxy.admin_get("/api/v1/leaders/app").await.json();
        let endpoints = group["endpoints"].as_array().expect("endpoints");
        let history = &endpoints[0]["history"];
        group["phase"] == "steady"
            && history.is_string()
            && endpoints.iter().all(|endpoint| endpoint["history"] == *history)
    })
    .await;
    proxy
}

/// What the proxy knows of a member.
pub(crate) async fn known(proxy: &Proxy, member: &Member, what: &str) -> serde_json::Value {
    let group = proxy.admin_get("/api/v1/leaders/app").await.json();
    let endpoints = group["endpoints"].as_array().expect("endpoints").iter();
    let mut same = endpoints.filter(|endpoint| endpoint["address"] == *member.address());
    same.next().expect("a member")[what].clone()
}

/// A leader dies with what only it had, and the next one goes on without that.
pub(crate) async fn fails_over(proxy: &Proxy, from: &Member, to: &Member) {
    from.upstream.stop();
    to.leads(2);
    eventually_async("the next one leads", || async {
        let group = proxy.admin_get("/api/v1/leaders/app").await.json();
        group["leader"]["endpoint"] == *to.address() && group["forks"][0].is_object()
    })
    .await;
}

/// A client that keeps its token.
#[derive(Clone, Default)]
pub(crate) struct Browser {
    token: Option<String>,
}

impl Browser {
    pub(crate) async fn ask(&mut self, proxy: &Proxy, method: &str) -> Answer {
        let fields = match &self.token {
            Some(token) => format!("x-bellwether-session: {token}\r\n"),
            None => String::new(),
        };
        let answer = ask(proxy.listener("web"), method, "/", &fields, b"").await;
        if let Some(token) = answer.fields.get("x-bellwether-session") {
            self.token = Some(token.to_owned());
        }
        answer
    }

    pub(crate) async fn reads(&mut self, proxy: &Proxy) -> u64 {
        let answer = self.ask(proxy, "GET").await;
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.text().parse().expect("a number")
    }

    pub(crate) async fn writes(&mut self, proxy: &Proxy) {
        let answer = self.ask(proxy, "POST").await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_reads_its_own_write_wherever_that_is() {
    let members = three(true);
    let proxy = in_front_of(&members, &BY_HEADER).await;
    let mut browser = Browser::default();
    browser.writes(&proxy).await;
    for _ in 0..10 {
        assert_eq!(browser.reads(&proxy).await, 1);
    }
    // Replicas that have it are read from again.
    members[1].reaches(1);
    let before = members[1].upstream.requests();
    eventually_async("the replica is read from", || async {
        let mut same = Browser {
            token: browser.token.clone(),
        };
        assert_eq!(same.reads(&proxy).await, 1);
        let leader = proxy.metrics().await;
        let asked = |member: &Member| {
            let labels = [("cluster", "app"), ("endpoint", &*member.address())];
            leader.sum("bellwether_endpoint_attempts_total", &labels)
        };
        members[1].upstream.requests() > before && asked(&members[1]) > 5.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn positions_that_answers_do_not_name_are_asked_for() {
    let members = three(false);
    let setup = Setup {
        consistency: "{ policy: read_your_writes, wait_for_replica: 10s, token: { store: header } }",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let mut browser = Browser::default();
    browser.writes(&proxy).await;
    assert!(browser.token.is_some());
    // It waits for a replica to have it.
    let (reading, _) = tokio::join!(browser.reads(&proxy), async {
        eventually_async("members are asked all the time", || async {
            members[2].upstream.requests() > 10
        })
        .await;
        members[2].reaches(1);
    });
    assert_eq!(reading, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_goes_back_in_time() {
    let members = three(true);
    members[0].reaches(9);
    members[1].reaches(7);
    let setup = Setup {
        consistency: "{ policy: monotonic, wait_for_replica: off, token: { response_header: x-position, store: header } }",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let mut browser = Browser::default();
    let mut last = 0;
    for _ in 0..30 {
        let now = browser.reads(&proxy).await;
        assert!(now >= last, "{now} after {last}");
        last = now;
    }
    assert!(last >= 7, "{last}");
    assert_eq!(
        Browser::default().reads(&proxy).await,
        9,
        "without a token it may have seen anything"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_keeps_its_token_in_a_cookie_that_no_endpoint_sees() {
    let members = three(true);
    let setup = Setup {
        consistency: "{ policy: read_your_writes, wait_for_replica: off, token: { response_header: x-position } }",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let address = proxy.listener("web");
    let answer = ask(address, "POST", "/", "", b"").await;
    let cookie = answer.fields.get("set-cookie").expect("a token");
    assert!(
        cookie.starts_with("__bellwether_s_app=") && cookie.contains("HttpOnly"),
        "{cookie}"
    );
    let pair = cookie.split(';').next().expect("a pair");
    let fields = format!("cookie: mine=1; {pair}\r\n");
    for _ in 0..6 {
        let answer = ask(address, "GET", "/", &fields, b"").await;
        assert_eq!(answer.text(), "1");
        assert!(
            answer.fields.get("set-cookie").is_none(),
            "it has read only its own write"
        );
    }
    // It reads another client's write, so it must not go back behind that.
    ask(address, "POST", "/", "", b"").await;
    let answer = ask(address, "GET", "/", &fields, b"").await;
    assert_eq!(answer.text(), "2");
    assert!(answer.fields.get("set-cookie").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_22_a_tab_that_puts_back_an_older_cookie_takes_nothing_from_the_others() {
    let members = three(true);
    let setup = Setup {
        consistency: "{ policy: read_your_writes, wait_for_replica: off, token: { response_header: x-position } }",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let address = proxy.listener("web");
    let cookie = |answer: &Answer| {
        let all = answer.fields.get("set-cookie").expect("a token");
        format!("cookie: {}\r\n", all.split(';').next().expect("a pair"))
    };
    let old = cookie(&ask(address, "POST", "/", "", b"").await);
    // The replicas have all that the older cookie tells of.
    let nothing = known(&proxy, &members[1], "position").await;
    for replica in &members[1..] {
        replica.reaches(1);
        eventually_async("that is known", || async {
            known(&proxy, replica, "position").await != nothing
        })
        .await;
    }
    let written = ask(address, "POST", "/", &old, b"").await;
    assert_ne!(cookie(&written), old);
    // Another tab, whose answer came later, has put the old one back.
    for _ in 0..6 {
        let answer = ask(address, "GET", "/", &old, b"").await;
        assert_eq!(answer.text(), "2");
        assert_ne!(cookie(&answer), old);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_keep_nothing_are_known_by_who_they_are() {
    let members = three(true);
    let setup = Setup {
        consistency: "{ policy: read_your_writes, wait_for_replica: off, session: 'header:authorization', token: { response_header: \
                      x-position, store: memory } }",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let address = proxy.listener("web");
    assert_eq!(
        ask(address, "GET", "/", "authorization: b\r\n", b"").await.text(),
        "0"
    );
    ask(address, "POST", "/", "authorization: a\r\n", b"").await;
    for _ in 0..6 {
        assert_eq!(
            ask(address, "GET", "/", "authorization: a\r\n", b"").await.text(),
            "1"
        );
        assert_eq!(
            ask(address, "GET", "/", "authorization: b\r\n", b"").await.text(),
            "0"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_may_be_of_a_thing_instead_of_a_client() {
    let members = three(true);
    let setup = Setup {
        consistency: "{ policy: read_your_writes, wait_for_replica: off, session: path, token: { response_header: x-position, \
                      store: memory } }",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let address = proxy.listener("web");
    assert_eq!(ask(address, "GET", "/orders/2", "", b"").await.text(), "0");
    ask(address, "POST", "/orders/1", "", b"").await;
    for _ in 0..6 {
        assert_eq!(ask(address, "GET", "/orders/1?full", "", b"").await.text(), "1");
        assert_eq!(ask(address, "GET", "/orders/2", "", b"").await.text(), "0");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_14_two_proxies_with_the_same_keys_honour_each_others_tokens() {
    let members = three(true);
    let first = in_front_of(&members, &BY_HEADER).await;
    let other_keys = Setup {
        keys: "[two, one]",
        ..BY_HEADER
    };
    let second = in_front_of(&members, &other_keys).await;
    let mut browser = Browser::default();
    for number in 1..10 {
        browser.writes(&first).await;
        assert_eq!(browser.reads(&second).await, number);
        assert_eq!(browser.reads(&first).await, number);
    }
    let accepted = second
        .metrics()
        .await
        .sum("bellwether_session_tokens_total", &[("result", "accepted")]);
    assert_eq!(accepted, 9.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_connection_stops_believing_a_token_whose_key_was_removed() {
    let members = three(true);
    let proxy = in_front_of(&members, &BY_HEADER).await;
    let mut browser = Browser::default();
    browser.writes(&proxy).await;
    let fields = format!("x-bellwether-session: {}\r\n", browser.token.expect("a token"));
    let mut client = Client::connect(proxy.web()).await;
    for _ in 0..2 {
        assert_eq!(client.ask("GET", "/", &fields, b"").await.text(), "1");
    }
    let config = std::fs::read_to_string(proxy.config()).expect("the file");
    proxy.reload(&config.replace("[one]", "[two]")).await;
    assert_eq!(client.ask("GET", "/", &fields, b"").await.text(), "1");
    let metrics = proxy.metrics().await;
    let count = |result| metrics.sum("bellwether_session_tokens_total", &[("result", result)]);
    assert_eq!((count("accepted"), count("foreign")), (2.0, 1.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_21_tokens_that_are_not_believed_are_counted_and_only_the_leader_answers() {
    let members = three(true);
    members[0].reaches(5);
    let (ours, theirs) = (
        in_front_of(&members, &BY_HEADER).await,
        Setup {
            keys: "[another]",
            ..BY_HEADER
        },
    );
    let theirs = in_front_of(&members, &theirs).await;
    let mut browser = Browser::default();
    browser.writes(&theirs).await;
    let good = browser.token.clone().expect("a token");
    let long = "A".repeat(4096);
    for token in [&good, &good[..20], "", "%%%", &long] {
        let mut forger = Browser {
            token: Some(token.to_owned()),
        };
        assert_eq!(forger.reads(&ours).await, 6, "{token}");
    }
    let metrics = ours.metrics().await;
    let count = |result| metrics.sum("bellwether_session_tokens_total", &[("result", result)]);
    assert_eq!((count("foreign"), count("malformed")), (1.0, 4.0));
    // None of them has moved the epoch.
    let group = ours.admin_get("/api/v1/leaders/app").await.json();
    assert_eq!(group["highest"], json!(["application;1"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_11_what_a_new_leader_does_not_have_is_said_to_be_lost() {
    let members = three(true);
    let [a, b, _] = &members;
    let proxy = in_front_of(&members, &BY_HEADER).await;
    let mut browser = Browser::default();
    b.reaches(1);
    browser.writes(&proxy).await;
    let early = browser.token.clone();
    for _ in 0..5 {
        browser.writes(&proxy).await;
    }
    eventually_async("both positions are known", || async {
        known(&proxy, a, "position").await == "6" && known(&proxy, b, "position").await == "1"
    })
    .await;
    fails_over(&proxy, a, b).await;
    let answer = browser.ask(&proxy, "GET").await;
    assert_eq!((answer.status, answer.text()), (200, "1".to_owned()));
    let label = answer.fields.get("x-bellwether-consistency");
    assert_eq!(label, Some("reset; reason=lineage-lost"));
    // It was told once, and goes on with what there is.
    assert_eq!(
        browser
            .ask(&proxy, "GET")
            .await
            .fields
            .get("x-bellwether-consistency"),
        None
    );
    let mut earlier = Browser { token: early };
    let answer = earlier.ask(&proxy, "GET").await;
    assert_eq!(
        answer.fields.get("x-bellwether-consistency"),
        None,
        "that was not lost"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_wants_to_know_is_refused_once_when_its_past_is_lost() {
    let members = three(true);
    let [a, b, _] = &members;
    let setup = Setup {
        consistency: "{ policy: read_your_writes, on_lost: reject, token: { response_header: x-position, store: header } }",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let mut browser = Browser::default();
    browser.writes(&proxy).await;
    browser.writes(&proxy).await;
    eventually_async("its position is known", || async {
        known(&proxy, a, "position").await == "2"
    })
    .await;
    fails_over(&proxy, a, b).await;
    browser.ask(&proxy, "GET").await.is_refusal(409, "position_lost");
    let answer = browser.ask(&proxy, "GET").await;
    assert_eq!((answer.status, answer.text()), (200, "0".to_owned()));
    assert_eq!(answer.fields.get("x-bellwether-consistency"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_has_not_seen_the_failover_reports_its_doubt_only_once() {
    let strict = Setup {
        consistency: "{ policy: read_your_writes, on_lost: reject, token: { response_header: x-position, store: header } }",
        ..BY_HEADER
    };
    let without_epochs = Setup {
        term_is: "timeline",
        ..strict
    };
    for (setup, first_status) in [(BY_HEADER, 200), (strict, 409), (without_epochs, 409)] {
        let members = three(true);
        let [a, b, c] = &members;
        b.joins(1);
        c.joins(1);
        let before = in_front_of(&members, &setup).await;
        let mut browser = Browser::default();
        browser.writes(&before).await;
        b.reaches(1);
        fails_over(&before, a, b).await;
        c.joins(2);

        let after = in_front_of(&members[1..], &setup).await;
        let answer = browser.ask(&after, "GET").await;
        assert_eq!(answer.status, first_status);
        let label = answer.fields.get("x-bellwether-consistency");
        assert!(first_status == 409 || label.is_some_and(|label| label.starts_with("degraded")));
        for _ in 0..4 {
            let answer = browser.ask(&after, "GET").await;
            assert_eq!((answer.status, answer.text()), (200, "1".to_owned()));
            assert_eq!(answer.fields.get("x-bellwether-consistency"), None);
        }

        // Like any other session, it can be served without a leader.
        c.reaches(1);
        eventually_async("the replica has its data", || async {
            known(&after, c, "position").await == "1"
        })
        .await;
        b.upstream.stop();
        assert_eq!(browser.reads(&after).await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_a_doubtful_refusal_has_all_that_the_leader_had() {
    let setup = Setup {
        consistency: "{ policy: read_your_writes, on_lost: reject, wait_for_replica: off, token: { response_header: x-position, store: header } }",
        ..BY_HEADER
    };
    let members = three(true);
    let [a, b, c] = &members;
    let before = in_front_of(&members, &setup).await;
    let mut browser = Browser::default();
    browser.writes(&before).await;
    for replica in [b, c] {
        replica.reaches(1);
        eventually_async("it has the write", || async {
            known(&before, replica, "position").await == "1"
        })
        .await;
    }
    fails_over(&before, a, b).await;
    let after = in_front_of(&members[1..], &setup).await;
    // The client's other tab writes, but its token is overwritten by that of the refusal.
    b.reaches(2);
    browser.ask(&after, "GET").await.is_refusal(409, "position_lost");
    for _ in 0..6 {
        assert_eq!(browser.reads(&before).await, 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_epochs_a_doubtful_read_counts_at_every_proxy() {
    let setup = Setup {
        consistency: "{ policy: monotonic, wait_for_replica: off, token: { response_header: x-position, store: header } }",
        term_is: "timeline",
        ..BY_HEADER
    };
    let members = three(true);
    let [a, b, c] = &members;
    for member in &members {
        member.joins(1);
        member.reaches(1);
    }
    let before = in_front_of(&members, &setup).await;
    let mut browser = Browser::default();
    assert_eq!(browser.reads(&before).await, 1);
    c.joins(2);
    fails_over(&before, a, b).await;
    let after = in_front_of(&members[1..], &setup).await;
    b.reaches(2);

    let answer = browser.ask(&after, "GET").await;
    let label = answer.fields.get("x-bellwether-consistency");
    assert!(label.is_some_and(|label| label.starts_with("degraded")));
    assert_eq!(answer.text(), "2");
    let answer = browser.ask(&after, "GET").await;
    let label = answer.fields.get("x-bellwether-consistency");
    assert_eq!(label, Some("degraded; reason=lineage-unknown"));
    for _ in 0..4 {
        assert_eq!(browser.reads(&before).await, 2);
    }
    browser.writes(&after).await;
    let answer = browser.ask(&after, "GET").await;
    assert_eq!(answer.fields.get("x-bellwether-consistency"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_doubtful_read_is_labelled_although_its_position_cannot_be_found() {
    let setup = Setup {
        consistency: "{ policy: monotonic, wait_for_replica: off, token: { store: header } }",
        term_is: "timeline",
        ..BY_HEADER
    };
    let members = three(false);
    let [a, b, _] = &members;
    for member in &members {
        member.joins(1);
        member.reaches(1);
    }
    // This proxy sees only the deposed leader.
    let deposed = in_front_of(&members[..1], &setup).await;
    b.leads(2);
    b.reaches(5);
    let present = in_front_of(&members[1..2], &setup).await;
    let mut browser = Browser::default();
    assert_eq!(browser.reads(&present).await, 5);
    assert_eq!(browser.reads(&deposed).await, 1);

    a.treats_probes(Probes::AboutToStall);
    let answer = browser.ask(&deposed, "GET").await;
    let label = answer.fields.get("x-bellwether-consistency");
    assert_eq!(answer.text(), "1");
    assert_eq!(label, Some("degraded; reason=lineage-unknown"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_of_unknown_position_is_doubted_after_a_failover_but_costs_no_refusal() {
    let setup = Setup {
        consistency: "{ policy: read_your_writes, on_lost: reject, token: { store: header } }",
        ..BY_HEADER
    };
    let members = three(false);
    let [a, b, _] = &members;
    let proxy = in_front_of(&members, &setup).await;
    let mut browser = Browser::default();
    a.treats_probes(Probes::AboutToStall);
    browser.writes(&proxy).await;
    fails_over(&proxy, a, b).await;

    for expected in [Some("degraded; reason=lineage-unknown"), None] {
        let answer = browser.ask(&proxy, "GET").await;
        assert_eq!((answer.status, answer.text()), (200, "0".to_owned()));
        assert_eq!(answer.fields.get("x-bellwether-consistency"), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_may_have_broken_the_only_replica_is_not_retried_at_the_leader() {
    let members = three(true);
    let setup = Setup {
        consistency: "{ policy: eventual }",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members[..2], &setup).await;
    members[1].breaks();
    for _ in 0..4 {
        assert_eq!(Browser::default().ask(&proxy, "GET").await.status, 502);
    }
    eventually_async("the replica is ejected", || async {
        Browser::default().ask(&proxy, "GET").await.status == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_23_replicas_that_lag_are_not_the_end_of_their_leader() {
    let members = three(true);
    let setup = Setup {
        leader: "      max_fallback_reads: 1%\n",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let mut browser = Browser::default();
    browser.writes(&proxy).await;
    // Ten reads a second may always go to the leader, and on a busy machine one client alone is no faster.
    let tab = async |mut browser: Browser| {
        let mut answers = Vec::new();
        for _ in 0..8 {
            answers.push(browser.ask(&proxy, "GET").await);
        }
        answers
    };
    let tabs = futures_util::future::join_all((0..50).map(|_| tab(browser.clone()))).await;
    let answers: Vec<_> = tabs.into_iter().flatten().collect();
    // Never an old state; and who is refused is told why.
    let (served, refused): (Vec<_>, Vec<_>) = answers.iter().partition(|answer| answer.status == 200);
    assert!(served.iter().all(|answer| answer.text() == "1"));
    assert!(
        !served.is_empty() && refused.len() > 200,
        "{} {}",
        served.len(),
        refused.len()
    );
    refused[0].is_refusal(503, "behind");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_27_a_write_is_acknowledged_when_replicas_have_it() {
    let members = three(true);
    let setup = Setup {
        route: "    ack: { copies: 1, within: 300ms }\n",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let address = proxy.listener("web");
    let answer = ask(address, "POST", "/", "", b"").await;
    answer.is_refusal(504, "unreplicated");
    let outcome = answer.fields.get("x-bellwether-outcome");
    assert_eq!(outcome, Some("executed-unreplicated"));
    members[2].reaches(100);
    eventually_async("its position is known", || async {
        known(&proxy, &members[2], "position").await == "100"
    })
    .await;
    let answer = ask(address, "POST", "/", "", b"").await;
    assert_eq!((answer.status, answer.text()), (200, "2".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_ask_for_more_than_its_route_promises() {
    let members = three(true);
    members[0].reaches(5);
    let setup = Setup {
        consistency: "eventual",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let address = proxy.listener("web");
    for _ in 0..4 {
        assert_eq!(ask(address, "GET", "/", "", b"").await.text(), "0");
        let fields = "x-bellwether-consistency: leader\r\n";
        assert_eq!(ask(address, "GET", "/", fields, b"").await.text(), "5");
        let answer = ask(address, "GET", "/", "x-bellwether-op: write\r\n", b"").await;
        assert_eq!(answer.text(), "5");
    }
}

over_both!(a_stream_reads_what_another_has_written, flavor = "multi_thread");
async fn a_stream_reads_what_another_has_written(version: Version) {
    let members = three(true);
    let proxy = in_front_over(version, &members, &BY_HEADER).await;
    let mut client = H2::connect(proxy.streams()).await;
    let write = http::Request::post(uri("/")).body(&b"one"[..]);
    let written = client.ask(write.expect("a request")).await;
    let token = written.fields.get("x-bellwether-session").expect("a token");
    for _ in 0..10 {
        let read = http::Request::get(uri("/")).header("x-bellwether-session", token);
        assert_eq!(
            client.ask(read.body(&b""[..]).expect("a request")).await.text(),
            "1"
        );
    }
    assert_eq!(client.get("/").await.text(), "1", "also without the token");
}
