//! Transactions and their store, as written.

use std::time::Duration;

use bellwether_route::HashKey;
use http::HeaderName;

use super::json::JsonTemplate;
use super::table::{List, Many, Map, Sp, object, words};
use super::tls::ClusterTls;
use super::units::{OutputPath, Secret, Size};

/// Keys of a route that only apply to forwarded requests.
pub(crate) const FORWARDING_KEYS: [&str; 14] = [
    "rewrite",
    "mirror",
    "request_headers",
    "timeout",
    "idle_timeout",
    "max_duration",
    "retry",
    "circuit_breaker",
    "hedge",
    "fallback",
    "operation",
    "consistency",
    "ack",
    "failure_when",
];

words! {
    /// Body of a request without `json`.
    StepContent: "content", "contents" { Request = "request", None = "none" }
}

object! {
    /// The store in which the proxy records [distributed transactions](transactions.md), so that it can finish them after a crash. Switching to another file or database requires a restart.
    Transactions = "transactions" {
        /// Stores transactions in this SQLite file, which must be on a local disk. Set either this or `postgres`.
        file: Option<Sp<OutputPath>> = none;
        /// Stores transactions in a PostgreSQL database, which several proxies can share.
        postgres: Option<Sp<TransactionsPostgres>> = none;
        /// How long a result is kept, so that a request with the same idempotency key gets it instead of running again.
        remember: Sp<Duration> = "24h" in (1_000, u32::MAX);
        /// The maximum total size of the stored results. Beyond it, the oldest are deleted early.
        max_size: Sp<Size> = "1GiB";
        /// The maximum number of transactions that this proxy runs at once, including stuck ones. Further requests get 503 `overflow`.
        max_running: Sp<u32> = "1000" in (1, 100_000);
    }
}

object! {
    /// Stores distributed transactions in PostgreSQL. The proxy creates the tables that it needs. As a shorthand, you can give just the value of `url`.
    TransactionsPostgres = "transactions.postgres", short url {
        /// The connection URL, such as `postgres://user:password@host:5432/database`. If it lists several hosts, the first that accepts writes is used.
        url: Sp<Secret> = req;
        /// TLS settings for the connection to the database.
        tls: Sp<Option<ClusterTls>> = "off";
    }
}

object! {
    /// A [distributed transaction](transactions.md) (a saga) sends requests to several services, and either completes all of them or undoes them.
    Transaction = "route.transaction" {
        /// The 1 to 16 steps of the transaction, in the order in which they run.
        steps: Sp<List<TransactionStep>> = req;
        /// The name of the step whose `do` response is returned to the client.
        answer: Option<Sp<String>> = none as "a summary";
        /// Runs the steps in parallel instead of one after another.
        together: Sp<bool> = "false";
        /// How long the proxy may keep sending or retrying `do` requests, up to 1 hour. `confirm` and `undo` are retried without a deadline.
        deadline: Sp<Duration> = "30s" in (1, u32::MAX);
        /// How long a `do` with an unknown outcome is repeated if its `undo` needs the response. Your services must remember idempotency keys for longer than this.
        repeat_for: Sp<Duration> = "1h" in (1, u32::MAX);
        /// How long a client that sends `Prefer: respond-async` waits for the result before it gets 202. Other clients wait for the result, and get 504 if there is none 30 s after the `deadline`.
        wait: Sp<Duration> = "10s";
        /// The request attributes that identify a client, besides any user that `allow` has verified, so that each client has its own idempotency keys. Do not use a token that gets renewed, or a repeated request can run twice.
        caller: Sp<Many<HashKey>> = "tls_peer";
        /// The client's headers to forward with every `do`, such as `authorization`. They are never stored.
        pass: Option<Sp<Many<HeaderName>>> = none;
    }
}

object! {
    /// One step of a distributed transaction. It needs `do`, `confirm`, or both.
    TransactionStep = "transaction.step" {
        /// The name of the step, which may contain letters, digits, `_` and `-`.
        name: Sp<String> = req;
        /// The cluster that receives this step's requests.
        cluster: Sp<String> = req;
        /// The request that performs or prepares the step's work.
        action @ "do": Option<Sp<StepRequest>> = none;
        /// The request that commits the step. It is sent once every `do` has succeeded, and is retried until it succeeds.
        confirm: Option<Sp<StepRequest>> = none;
        /// The request that compensates for `do` if the transaction fails, or `none` if the effect may stay. Only the last step with a `do` may omit it.
        undo: Option<Sp<StepRequest>> = none;
    }
}

object! {
    /// A request that a transaction step sends. In its path, `json` and `headers`, `{transaction}` inserts the transaction's ID, `{request:/pointer}` a value from the client's JSON body, and `{STEP:/pointer}` a value from that step's response. As a shorthand, you can give just the value of `request`.
    StepRequest = "transaction.request", short request {
        /// The method and path, such as `POST /orders`.
        request: Sp<String> = req;
        /// A JSON body to send, which you write as YAML. Set at most one of `json` and `content`.
        json: Option<Sp<JsonTemplate>> = none;
        /// `request` sends the body of the client's request, and `none` sends no body.
        content: Option<Sp<StepContent>> = none as "request for `do`, otherwise none";
        /// Extra headers to send. Values without placeholders are never stored, so they can contain secrets.
        headers: Option<Sp<Map<Secret>>> = none;
        /// The time limit for receiving the whole response.
        timeout: Sp<Duration> = "5s" in (1, u32::MAX);
        /// Whether a `do` may be sent again when it might already have been executed. Turn it on if the service honours `Idempotency-Key`.
        repeat: Option<Sp<bool>> = none as "true for idempotent methods";
        /// Statuses that the proxy may [treat as final](transactions.md#what-a-response-means). For `do`, a listed 4xx proves that no attempt had any effect. For `confirm` and `undo`, it counts as success. A listed 202, 302 or 303 counts as success even with `Retry-After`.
        settled_by: Option<Sp<Many<u32>>> = none as "404 for an `undo` with DELETE";
    }
}

impl TransactionStep {
    /// The requests `do`, `confirm` and `undo`. `undo: none` is no request.
    #[must_use]
    pub fn requests(&self) -> [Option<&Sp<StepRequest>>; 3] {
        [
            self.action.as_ref(),
            self.confirm.as_ref(),
            self.undo.as_ref().filter(|undo| !undo.is_none()),
        ]
    }
}

impl StepRequest {
    /// True for the word `none` without any part of a request.
    fn is_none(&self) -> bool {
        self.request.value == "none"
            && self.json.is_none()
            && self.content.is_none()
            && self.headers.is_none()
            && self.repeat.is_none()
            && self.settled_by.is_none()
    }

    /// Method and target; none if `request` has another form.
    #[must_use]
    pub fn line(&self) -> Option<(&str, &str)> {
        let (method, target) = self.request.trim().split_once(' ')?;
        let target = target.trim_start();
        let is_method = method.bytes().all(|byte| byte.is_ascii_uppercase()) && method != "CONNECT";
        (is_method && target.starts_with('/')).then_some((method, target))
    }
}
