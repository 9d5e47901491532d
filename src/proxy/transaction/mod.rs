//! Requests that begin a transaction, or ask for the result of one by its idempotency key.
//!
//! [`bellwether_consistency::transaction`] decides, and a task of this worker performs the steps (`driver`). The request only waits.
//!
//! Invariants: a client gets no result and no 202 that the store does not have; after a 202, or the 504 in its place, the same
//! request begins no other transaction before it has got the result.

mod compose;
mod driver;
mod identity;
mod patience;
mod result;
mod step;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::fence::WriteOutcome;
use bellwether_consistency::transaction::Coordinator;
use bellwether_consistency::transaction::placeholder::REQUEST;
use bellwether_core::backoff::exponential;
use bellwether_core::{Phase, Reason};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use self::driver::TransactionDriver;
use self::identity::{CallerMatch, RequestIdentity};
use self::patience::Patience;
use self::result::PROBLEM;
use self::step::StepSender;
use crate::request::Request;
use crate::request::cx::RequestCx;
use crate::request::enter::Entered;
use crate::worker::Worker;
use bellwether_headers::Headers;
use bellwether_message::deadline;
use bellwether_message::repeatable::IDEMPOTENCY_KEY;
use bellwether_snapshot::transaction::{ConfiguredStore, TransactionRoute};
use bellwether_store::claims::KeyClaim;
use bellwether_store::plan::BodyPlan;
use bellwether_store::record::{StepInputs, TransactionRecord};
use bellwether_store::{OwnedTransaction, keys};

/// Header of a response to a request whose key was known.
const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");
/// Maximum length of an idempotency key.
const MAX_KEY: usize = 255;
/// Time for which a client waits for the store to begin or find its transaction.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for one look at the state of a transaction, and the longest pause between two.
const POLL: Duration = Duration::from_millis(500);

/// Serves a request to a route with a transaction. Boxed and not inlined, so that other requests do not pay for it.
#[cold]
#[inline(never)]
pub(crate) fn serve<'a>(
    request: &'a Request<'a>,
    cx: &'a mut RequestCx,
    transaction: &'a Arc<TransactionRoute>,
    headers: &'a Headers,
) -> Pin<Box<impl Future<Output = Result<Response<Bytes>, Reason>>>> {
    Box::pin(async move {
        let Request { route, entered, .. } = *request;
        let store = cx
            .view
            .snapshot
            .transactions
            .clone()
            .ok_or(Reason::TransactionsUnavailable)?;
        let key = idempotency_key(cx, headers)?;
        cx.wait_for_service(route);
        let body = cx.gather(compose::MAX_BODY).await?;
        let body = body.ok_or_else(|| {
            cx.replay
                .failure()
                .map_or(Reason::BodyTooLarge, |failure| failure.reason())
        })?;
        let source = request.key_source(cx, headers);
        let identity = RequestIdentity::of(
            cx,
            route,
            transaction,
            &store.store,
            &source,
            headers,
            key.as_bytes(),
        );
        // A client with a deadline, such as the step of another transaction, has to get its response in time.
        let asked = deadline::take(&mut headers.clone(), cx.view.hop.trust());
        let spent = cx.worker.tools.wheel.recent().since(cx.started);
        let left = asked
            .within
            .map(|within| within.mul_f32(0.8).saturating_sub(spent));
        let patience = Patience::of(headers);
        let wait = patience.wait(transaction);
        let request = TransactionRequest {
            store: &store,
            transaction,
            headers,
            identity,
            fingerprint: keys::digest(&[cx.method.as_str().as_bytes(), entered.target().as_bytes(), &body]),
            added: HeaderMap::from_iter([(IDEMPOTENCY_KEY, key)]),
            body,
            patience,
            until: Instant::now() + left.map_or(wait, |left| left.min(wait)),
        };
        cx.phase.set(Phase::Headers);
        request.run(cx, entered).await
    })
}

/// Continues a recovered transaction on this worker.
pub fn resume(worker: &Rc<Worker>, owned: OwnedTransaction) {
    let Some(configured) = worker.reader.current().transactions.clone() else {
        return;
    };
    let driver = TransactionDriver {
        store: Arc::clone(&configured.store),
        coordinator: owned
            .record
            .recover(worker.tools.wheel.now(), configured.store.now_ms()),
        owned,
        sender: StepSender {
            worker: Rc::clone(worker),
            route: None,
            passed: HeaderMap::new(),
        },
        client: None,
    };
    tokio::task::spawn_local(driver.run());
}

/// A complete request of a client.
struct TransactionRequest<'a> {
    store: &'a ConfiguredStore,
    transaction: &'a Arc<TransactionRoute>,
    headers: &'a Headers,
    body: Bytes,
    identity: RequestIdentity<'a>,
    fingerprint: String,
    /// Headers for the response.
    added: HeaderMap,
    patience: Patience,
    /// End of the wait for the result.
    until: Instant,
}

impl TransactionRequest<'_> {
    async fn run(mut self, cx: &mut RequestCx, entered: &Entered) -> Result<Response<Bytes>, Reason> {
        let mut claim = self.first_claim().await;
        // The transaction that has the key can release it before it is read.
        for _ in 0..4 {
            let attempt = claim.and_then(|claim| Ok((self.prepare(cx)?, claim)));
            let refusal = match attempt {
                Ok((driver, claim)) => match self.begin(cx, driver, claim).await {
                    Ok(Some(record)) => return result::respond(cx, &record, self.patience, self.added),
                    Ok(None) => None,
                    Err(reason) if cx.refusal.outcome.is_some() => return Err(reason),
                    // A full store can still be read.
                    Err(reason) => Some(reason),
                },
                Err(Reason::TransactionsUnavailable) if !self.store.store.is_local() => break,
                Err(reason) if !self.headers.contains_key(IDEMPOTENCY_KEY) => return Err(reason),
                // A known key gets its result, even if a new transaction would be refused.
                Err(reason) => Some(reason),
            };
            let mut second = self.identity.second_keys();
            let Ok(Ok(known)) = timeout(STORE_TIMEOUT, self.store.store.by_keys(&second)).await else {
                break;
            };
            let first = self.identity.keys[0].clone();
            let holder = known.iter().find(|(key, _)| *key == first);
            let holder = holder.map(|(_, record)| record.id.clone());
            let compared = known.into_iter().map(|(_, record)| {
                let relation = self.identity.compare(&record, &self.fingerprint, cx, entered);
                (relation, record)
            });
            let closest =
                compared.min_by_key(|(relation, record)| (*relation, record.fingerprint != self.fingerprint));
            match (closest, refusal) {
                (None | Some((CallerMatch::Other, _)), Some(reason)) => return Err(reason),
                (None | Some((CallerMatch::Other, _)), None) => {}
                // A failure is kept only for the request that polls, and must not block a corrected one.
                (Some((relation, known)), _)
                    if (relation != CallerMatch::Same || known.fingerprint != self.fingerprint)
                        && self.release_key(&known).await =>
                {
                    claim = Ok(KeyClaim::Unused(self.identity.keys.clone()));
                    continue;
                }
                (Some((_, known)), _) if known.fingerprint != self.fingerprint => {
                    return Err(Reason::KeyReused);
                }
                (Some((CallerMatch::Uncertain, known)), _) => {
                    return Ok(result::withheld(cx, &known, self.added));
                }
                (Some((CallerMatch::Same, known)), _) => {
                    let record = self.follow(known).await;
                    self.added.insert(REPLAYED, HeaderValue::from_static("true"));
                    return result::respond(cx, &record, self.patience, self.added);
                }
            }
            claim = Ok(KeyClaim::Beside {
                first,
                second: second.swap_remove(0),
                holder,
            });
        }
        Err(Reason::TransactionsUnavailable)
    }

    /// Claim of a request whose key is probably new. A user whose token is in `caller` keeps the key of the first token.
    async fn first_claim(&mut self) -> Result<KeyClaim, Reason> {
        let keys = &mut self.identity.keys;
        if let Some(alias) = &self.identity.alias {
            let read = timeout(STORE_TIMEOUT, self.store.store.key_of_alias(alias, &keys[0])).await;
            let Ok(Ok(first)) = read else {
                return Err(Reason::TransactionsUnavailable);
            };
            if first != keys[0] {
                keys.insert(0, first);
            }
        }
        Ok(match self.headers.contains_key(IDEMPOTENCY_KEY) {
            true => KeyClaim::Unused(keys.clone()),
            false => KeyClaim::Random(keys[0].clone()),
        })
    }

    /// Creates a transaction that is not stored yet.
    fn prepare(&self, cx: &mut RequestCx) -> Result<TransactionDriver, Reason> {
        let (store, plan) = (&self.store.store, &self.transaction.plan);
        let mut values = BTreeMap::new();
        compose::extract(plan, REQUEST, &self.body, &mut values).map_err(|why| bad_input(cx, &why))?;
        let headers = self.headers.to_map();
        let passed = headers
            .iter()
            .filter(|(name, _)| self.transaction.pass.contains(name));
        let passed: HeaderMap = passed
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let sends_body = plan
            .requests()
            .any(|request| matches!(request.body, BodyPlan::Request));
        let kept = |names: [&str; 2]| compose::store(&headers, |name| names.contains(&name));
        let now = cx.worker.tools.wheel.now();
        let after = |millis| now.plus(Duration::from_millis(millis));
        let mut coordinator = Coordinator::begin(plan.rules(), after(plan.deadline_ms))
            .repeating_until(after(plan.repeat_for_ms));
        // The first effect is the write that `begin` performs.
        coordinator.next(now);
        let record = TransactionRecord {
            id: store.new_id().ok_or(Reason::TransactionsUnavailable)?,
            fingerprint: self.fingerprint.clone(),
            caller: Some(self.identity.caller.clone()),
            began_ms: store.now_ms(),
            plan: Arc::clone(plan),
            progress: coordinator.progress().clone(),
            is_stuck: false,
            inputs: StepInputs {
                client: Some(cx.client_ip),
                trace: kept(["traceparent", "tracestate"]),
                content: sends_body
                    .then(|| (kept(["content-type", "content-encoding"]), self.body[..].into())),
                values,
                passes_headers: !passed.is_empty(),
            },
            replies: BTreeMap::new(),
            history: Vec::new(),
            last_command: None,
        };
        Ok(TransactionDriver {
            store: Arc::clone(store),
            owned: store
                .admit(record, self.store.settings.max_running)
                .ok_or(Reason::Overflow)?,
            coordinator,
            sender: StepSender {
                worker: Rc::clone(&cx.worker),
                route: Some(Arc::clone(self.transaction)),
                passed,
            },
            client: None,
        })
    }

    /// Stores and starts a transaction, and waits for its result. Returns none if another transaction has the key.
    async fn begin(
        &self,
        cx: &mut RequestCx,
        mut driver: TransactionDriver,
        claim: KeyClaim,
    ) -> Result<Option<TransactionRecord>, Reason> {
        let (report, stored) = oneshot::channel();
        let (client, result) = oneshot::channel();
        driver.client = Some(client);
        let first = driver.owned.record.clone();
        tokio::task::spawn_local(async move {
            let stored = driver.store.begin(&driver.owned, &claim).await;
            let is_new = matches!(stored, Ok(true));
            drop(report.send(stored));
            if is_new {
                driver.run().await;
            }
        });
        match timeout(STORE_TIMEOUT, stored).await {
            Ok(Ok(Ok(true))) => {}
            Ok(Ok(Ok(false))) => return Ok(None),
            Ok(Ok(Err(error))) if !error.is_in_doubt => {
                cx.refusal.detail = Some(error.to_string().into());
                return Err(Reason::TransactionsUnavailable);
            }
            // If the record was written all the same, the transaction is recovered. A 503 would deny that.
            _ => {
                cx.refusal.status = Some(StatusCode::GATEWAY_TIMEOUT);
                cx.refusal.outcome = Some(WriteOutcome::Unknown);
                cx.refusal.headers = Some(Box::new(self.added.clone()));
                return Err(Reason::TransactionsUnavailable);
            }
        }
        Ok(Some(match timeout_at(self.until, result).await {
            Ok(Ok(record)) => record,
            Ok(Err(_)) | Err(_) => self.follow(first).await,
        }))
    }

    /// Reads a record again until it has a result or the wait is over. The transaction may run in any process.
    async fn follow(&self, mut record: TransactionRecord) -> TransactionRecord {
        let mut looks = 0;
        while !record.has_result() && (looks == 0 || Instant::now() < self.until) {
            let pause = exponential(Duration::from_millis(10), looks, POLL);
            tokio::time::sleep_until(self.until.min(Instant::now() + pause)).await;
            if let Ok(Ok(Some(newer))) = timeout(POLL, self.store.store.by_id(&record.id)).await {
                record = newer;
            }
            looks += 1;
        }
        if !record.has_result()
            && let Ok(Ok(Some(newer))) = timeout(POLL, self.store.store.mark_polled(&record.id)).await
        {
            record = newer;
        }
        self.release_key(&record).await;
        record
    }

    /// True if the transaction has failed, and its key is now free. After an error, the next request tries again.
    async fn release_key(&self, record: &TransactionRecord) -> bool {
        matches!(
            timeout(POLL, self.store.store.release_key(record)).await,
            Ok(Ok(true))
        )
    }
}

/// Key of the client, or a new one with which it can ask again.
fn idempotency_key(cx: &mut RequestCx, headers: &Headers) -> Result<HeaderValue, Reason> {
    let mut given = headers.get_all(IDEMPOTENCY_KEY);
    match (given.next(), given.next()) {
        (None, _) => keys::random_hex(32)
            .and_then(|key| key.try_into().ok())
            .ok_or(Reason::TransactionsUnavailable),
        (Some(key), None) if (1..=MAX_KEY).contains(&key.as_bytes().len()) => Ok(key.to_value()),
        (Some(_), _) => Err(bad_input(cx, "send one Idempotency-Key of 1 to 255 bytes")),
    }
}

/// Refuses a request. The explanation is about the client's own input, so every client gets it.
fn bad_input(cx: &mut RequestCx, why: &str) -> Reason {
    cx.refusal.detail = Some(why.into());
    cx.refusal.headers = HeaderValue::from_str(why)
        .ok()
        .map(|why| Box::new(HeaderMap::from_iter([(PROBLEM, why)])));
    Reason::ClientProtocol
}
