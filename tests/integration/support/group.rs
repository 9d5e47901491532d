//! A group of members as a proxy sees one: each says whether it leads, in which term and how far it has come, and keeps what
//! is written to it. Tests say who leads.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::client::{Answer, ask};
use super::eventually_async;
use super::proxy::Proxy;
use super::upstream::Upstream;

/// The line of a route whose reads go to replicas.
pub(crate) const EVENTUAL: &str = "    consistency: eventual\n";

/// What a member says and does.
#[derive(Clone, Debug)]
pub(crate) struct Act {
    pub(crate) leads: bool,
    pub(crate) term: u64,
    pub(crate) position: u64,
    pub(crate) cluster: &'static str,
    /// Its status is not answered.
    pub(crate) is_silent: bool,
    /// How it answers writes.
    pub(crate) writes: Writes,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Writes {
    /// It executes them.
    Executes,
    /// It does not lead, it says.
    Refuses,
    /// It sends clients there.
    Redirects(String),
    /// It executes them and the connection breaks.
    Breaks,
    /// It executes them and answers when it acts otherwise.
    Dawdles,
    /// It fails, and has executed nothing.
    Fails,
}

/// A member of a group: a service with a status, which keeps what was written to it.
pub(crate) struct Member {
    pub(crate) upstream: Upstream,
    pub(crate) act: watch::Sender<Act>,
    pub(crate) written: Arc<Mutex<Vec<Write>>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Write {
    pub(crate) body: String,
    pub(crate) epoch: Option<String>,
}

impl Member {
    pub(crate) fn new(name: &'static str) -> Self {
        let act = Act {
            leads: false,
            term: 0,
            position: 0,
            cluster: "one",
            is_silent: false,
            writes: Writes::Executes,
        };
        let act = watch::Sender::new(act);
        let written = Arc::<Mutex<Vec<Write>>>::default();
        let (acts, kept) = (act.clone(), Arc::clone(&written));
        let upstream = Upstream::each(move |mut peer| {
            let (acts, kept) = (acts.clone(), Arc::clone(&kept));
            async move {
                while let Some(request) = peer.request().await? {
                    let act = acts.borrow().clone();
                    if request.target == "/status" {
                        if act.is_silent {
                            let mut acts = acts.subscribe();
                            acts.wait_for(|act| !act.is_silent).await.expect("a sender");
                        }
                        // As it was when it was asked.
                        let status =
                            json!({ "leads": act.leads, "term": act.term, "position": act.position, "cluster": act.cluster })
                                .to_string();
                        let fields = "content-type: application/json\r\n";
                        peer.answer(&request, 200, fields, status.as_bytes()).await?;
                        continue;
                    }
                    if let Some(protocol) = request.fields.get("upgrade") {
                        let key = request.fields.get("sec-websocket-key").unwrap_or("");
                        let accept = derive_accept_key(key.as_bytes());
                        let answer = format!(
                            "HTTP/1.1 101 x\r\nconnection: upgrade\r\nupgrade: {protocol}\r\nx-name: {name}\r\n\
                             sec-websocket-accept: {accept}\r\n\r\n"
                        );
                        peer.send(answer.as_bytes()).await?;
                        // Whatever comes, until the other side ends it.
                        while peer.head().await?.is_some() {}
                        return Ok(());
                    }
                    if request.method == "GET" || request.target == "/read" {
                        peer.answer(&request, 200, "", name.as_bytes()).await?;
                        continue;
                    }
                    match &act.writes {
                        Writes::Refuses => {
                            peer.answer(&request, 421, "", b"not me").await?;
                            continue;
                        }
                        Writes::Redirects(to) => {
                            let location = format!("location: {to}\r\n");
                            peer.answer(&request, 307, &location, b"").await?;
                            continue;
                        }
                        Writes::Fails => {
                            peer.answer(&request, 503, "", b"not now").await?;
                            continue;
                        }
                        Writes::Executes | Writes::Breaks | Writes::Dawdles => {}
                    }
                    kept.lock().push(Write {
                        body: String::from_utf8_lossy(&request.body).into_owned(),
                        epoch: request.fields.get("x-bellwether-epoch").map(str::to_owned),
                    });
                    match act.writes {
                        Writes::Breaks => {
                            peer.reset();
                            return Ok(());
                        }
                        Writes::Dawdles => {
                            let mut acts = acts.subscribe();
                            acts.wait_for(|act| act.writes != Writes::Dawdles)
                                .await
                                .expect("a sender");
                        }
                        _ => {}
                    }
                    peer.answer(&request, 200, "", name.as_bytes()).await?;
                }
                Ok(())
            }
        });
        Self {
            upstream,
            act,
            written,
        }
    }

    pub(crate) fn set(&self, change: impl FnOnce(&mut Act)) {
        self.act.send_modify(change);
    }

    pub(crate) fn leads(&self, term: u64) {
        self.set(|act| (act.leads, act.term) = (true, term));
    }

    pub(crate) fn follows(&self) {
        self.set(|act| act.leads = false);
    }

    pub(crate) fn written(&self) -> Vec<String> {
        self.written
            .lock()
            .iter()
            .map(|write| write.body.clone())
            .collect()
    }
}

/// Three of them, of which none leads.
pub(crate) fn three() -> [Member; 3] {
    ["a", "b", "c"].map(Member::new)
}

/// A proxy in front of them. `route` is indented by four spaces, `leader` by six.
pub(crate) fn config(members: &[Member], route: &str, leader: &str) -> String {
    let endpoints: Vec<String> = members
        .iter()
        .map(|member| member.upstream.address().to_string())
        .collect();
    let known = if leader.contains("hold:") {
        ""
    } else {
        "      hold: 20s\n"
    };
    format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\n    timeout: 30s\n{route}clusters:\n  app:\n    \
         endpoints: [{}]\n    leader:\n      http: {{ path: /status, leader_when: {{ json: /leads, equals: true }}, \
         epoch: /term, position: /position }}\n      interval: 50ms\n      timeout: 250ms\n      max_age: \
         20s\n{known}{leader}",
        endpoints.join(", ")
    )
}

pub(crate) async fn write(proxy: &Proxy, body: &str) -> Answer {
    ask(proxy.listener("web"), "POST", "/x", "", body.as_bytes()).await
}

/// A write that is on its way while the test goes on.
pub(crate) fn write_later(proxy: &Proxy, body: &'static str) -> tokio::task::JoinHandle<Answer> {
    let address = proxy.listener("web");
    tokio::spawn(async move { ask(address, "POST", "/x", "", body.as_bytes()).await })
}

/// What the API says of the group.
pub(crate) async fn group(proxy: &Proxy) -> serde_json::Value {
    proxy.admin_get("/api/v1/leaders/app").await.json()
}

pub(crate) async fn phase_is(proxy: &Proxy, phase: &str) {
    eventually_async(&format!("the phase is {phase}"), || async {
        group(proxy).await["phase"] == phase
    })
    .await;
}

pub(crate) async fn leader_is(proxy: &Proxy, member: &Member) {
    let address = member.upstream.address().to_string();
    eventually_async(&format!("{address} leads"), || async {
        let group = group(proxy).await;
        group["phase"] == "steady" && group["leader"]["endpoint"] == *address
    })
    .await;
}

pub(crate) async fn held(proxy: &Proxy, count: u64) {
    eventually_async(&format!("{count} wait"), || async {
        group(proxy).await["hold"]["waiting"] == count
    })
    .await;
}

pub(crate) fn outcome(answer: &Answer) -> Option<String> {
    answer.fields.get("x-bellwether-outcome").map(str::to_owned)
}
