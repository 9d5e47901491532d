//! One server for the services of all steps, and a store that outlives proxies.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use crate::support::client::{self, Answer};
use crate::support::proxy::{BEAT, Proxy, proxy};
use crate::support::upstream::{Received, Upstream};
use crate::support::{eventually, eventually_async, soon};

pub(super) const ORDER: &str = include_str!("../../../config/transaction-order.yaml");
pub(super) const TRANSFER: &str = include_str!("../../../config/transaction-transfer.yaml");
pub(super) const ONCE: &str = include_str!("../../../config/transaction-once.yaml");

/// A body that suits all three examples.
pub(super) const BODY: &str = r#"{"total": 19.90, "card": "tok_secret", "from": 1, "to": 2, "amount": 10}"#;
pub(super) const WHOLE_ORDER: &str = "order payment shipment stock";

/// Reaction to a request in place of the usual one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Responds with this status, and does nothing.
    Status(u16),
    /// Waits until the fault is removed.
    Hang,
    /// Does the work, and closes the connection; once.
    LoseResponse,
    /// The same, and then responds with this status.
    LoseResponseThen(u16),
    /// Does the work, and responds with this body.
    Body(String),
}

#[derive(Debug, Default)]
struct Books {
    faults: BTreeMap<String, Fault>,
    /// Last verb that took effect, by transaction and step.
    steps: BTreeMap<(String, String), String>,
}

pub(super) struct Shop {
    pub(super) server: Upstream,
    /// Keys of the block `transactions`.
    pub(super) store: String,
    pub(super) file: PathBuf,
    books: Arc<Mutex<Books>>,
    _folder: tempfile::TempDir,
}

fn step_of(request: &Received) -> &str {
    request.fields.get("x-bellwether-step").expect("a step")
}

impl Books {
    /// Returns status and body; none if the response is lost.
    fn serve(&mut self, request: &Received) -> Option<(u16, String)> {
        let fault = self.faults.get(step_of(request)).cloned();
        if let Some(Fault::Status(status)) = fault {
            return Some((status, "no".to_owned()));
        }
        let id = request.fields.get("x-bellwether-transaction").expect("an ID");
        let (step, verb) = step_of(request).split_once('.').expect("a verb");
        let state = self.steps.entry((id.to_owned(), step.to_owned())).or_default();
        match (state.as_str(), verb) {
            ("undo", "do" | "confirm") | ("confirm", "undo") => return Some((409, String::new())),
            ("confirm", _) => {}
            _ => verb.clone_into(state),
        }
        match fault {
            Some(Fault::LoseResponse) => self.faults.remove(step_of(request)).and(None),
            Some(Fault::LoseResponseThen(status)) => self
                .faults
                .insert(step_of(request).to_owned(), Fault::Status(status))
                .and(None),
            Some(Fault::Body(body)) => Some((201, body)),
            _ => Some((201, format!(r#"{{"id": "{step}-{id}"}}"#))),
        }
    }
}

impl Shop {
    pub(super) fn new() -> Self {
        let books = Arc::<Mutex<Books>>::default();
        let shared = Arc::clone(&books);
        let server = Upstream::each(move |mut peer| {
            let books = Arc::clone(&shared);
            async move {
                while let Some(request) = peer.request().await? {
                    while books.lock().faults.get(step_of(&request)) == Some(&Fault::Hang) {
                        tokio::time::sleep(BEAT).await;
                    }
                    let Some((status, body)) = books.lock().serve(&request) else {
                        break;
                    };
                    peer.answer(
                        &request,
                        status,
                        "location: /it\r\nset-cookie: sid=cookie_secret\r\n",
                        body.as_bytes(),
                    )
                    .await?;
                }
                Ok(())
            }
        });
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("transactions.db");
        Self {
            server,
            store: format!("file: {}", file.display()),
            file,
            books,
            _folder: folder,
        }
    }

    pub(super) fn with_postgres(url: &str) -> Self {
        Self {
            store: format!("postgres: \"{url}\""),
            ..Self::new()
        }
    }

    /// An example with the addresses and the store of this shop.
    pub(super) fn config(&self, example: &str) -> String {
        let config = example
            .replace("127.0.0.1:8080", "127.0.0.1:0")
            .replace("file: transactions.db", &self.store);
        (9001..=9004).fold(config, |config, port| {
            config.replace(&format!("127.0.0.1:{port}"), &self.server.address().to_string())
        })
    }

    /// Starts a proxy, and waits until it has reached the store: it is ready without that.
    pub(super) async fn proxy(&self, example: &str) -> Proxy {
        let proxy = proxy(&self.config(example)).await;
        eventually_async("the store is reached", || async {
            proxy.admin_get("/v1/transactions/0").await.status != 503
        })
        .await;
        proxy
    }

    pub(super) fn fail(&self, request: &str, fault: Fault) {
        self.books.lock().faults.insert(request.to_owned(), fault);
    }

    pub(super) fn repair(&self, request: &str) {
        self.books.lock().faults.remove(request);
    }

    /// Requests so far, as `STEP.VERB`.
    pub(super) fn requests(&self) -> String {
        self.server
            .received()
            .iter()
            .map(step_of)
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Waits for a request, and returns the last one of its kind.
    pub(super) async fn received(&self, request: &str) -> Received {
        let find = || {
            self.server
                .received()
                .into_iter()
                .rfind(|received| step_of(received) == request)
        };
        eventually(request, || find().is_some()).await;
        find().expect("found")
    }

    /// Steps that are in effect, by transaction and name; confirmed ones with `!`.
    pub(super) fn effects(&self) -> String {
        let books = self.books.lock();
        let effects = books
            .steps
            .iter()
            .filter_map(|((_, step), verb)| match verb.as_str() {
                "do" => Some(step.clone()),
                "confirm" => Some(format!("{step}!")),
                _ => None,
            });
        effects.collect::<Vec<_>>().join(" ")
    }
}

/// An example with a further line in its transaction.
pub(super) fn with(example: &str, line: &str) -> String {
    example.replace("      steps:", &format!("      {line}\n      steps:"))
}

/// Header of a client that takes a 202.
pub(super) const POLLS: &str = "prefer: respond-async\r\n";

/// An example whose polling clients get 202 at once.
pub(super) fn impatient(example: &str) -> String {
    with(example, "wait: 0s")
}

pub(super) async fn post(proxy: SocketAddr, path: &str, key: &str) -> Answer {
    client::ask(
        proxy,
        "POST",
        path,
        &format!("{POLLS}idempotency-key: {key}\r\n"),
        BODY.as_bytes(),
    )
    .await
}

/// Repeats a request while its transaction runs.
pub(super) async fn result(proxy: SocketAddr, path: &str, key: &str) -> Answer {
    soon("a result", async {
        loop {
            let answer = post(proxy, path, key).await;
            if answer.status != 202 && answer.rejected() != Some("transactions_unavailable") {
                return answer;
            }
            tokio::time::sleep(BEAT * 5).await;
        }
    })
    .await
}

#[track_caller]
pub(super) fn id_of(answer: &Answer) -> String {
    let header = answer.fields.get("x-bellwether-transaction");
    header.unwrap_or_else(|| panic!("{answer:?}"))[..32].to_owned()
}

pub(super) fn outcome(answer: &Answer) -> (u16, &str) {
    (
        answer.status,
        answer.fields.get("x-bellwether-outcome").unwrap_or(""),
    )
}

pub(super) async fn view(proxy: &Proxy, id: &str) -> Value {
    proxy
        .admin_get(&format!("/api/v1/transactions/{id}"))
        .await
        .json()
}

pub(super) async fn order(proxy: &Proxy, id: &str, command: &str, body: &str) -> Answer {
    proxy
        .admin_post(&format!("/api/v1/transactions/{id}/{command}"), body)
        .await
}

/// Waits until no transaction is open.
pub(super) async fn settled(proxy: &Proxy) {
    eventually_async("no transaction is open", || async {
        tokio::time::sleep(BEAT * 10).await;
        proxy.admin_get("/api/v1/transactions").await.json()["transactions"] == Value::Array(Vec::new())
    })
    .await;
}
