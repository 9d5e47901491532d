//! etcd as a registry: a key whose value names the leader, or an election with one key per candidate.
//!
//! Uses the JSON gateway that every member of etcd has in addition to gRPC. A watch tells when something has changed, and a
//! linearizable read returns the content. The same read at every interval shows that the member with the watch still belongs to a
//! quorum; without one, a member would keep a silent watch open.
//!
//! **The epoch of a key is the revision at which its holder last changed**, where the holder is value, lease and creation. The
//! revision of the creation alone is wrong: a key that was taken over without having been deleted keeps it. The last revision
//! alone is wrong too: a holder that rewrites its key as a sign of life would seem to be a new leader. So the history of the key
//! is read from its creation, and every proxy finds the same number, whenever it was started. Where that history was compacted, a
//! key with a lease counts from its creation, any other from the oldest revision that is left.
//!
//! **A watch is optional.** Where it is refused or cut, the same reads at every interval find the leader, only later.
//!
//! In an election the oldest key leads, and the revision of its creation is the epoch.

use std::convert::Infallible;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bellwether_consistency::group::state::tenure::RegistryCount;
use bellwether_consistency::group::{Epoch, EpochKind};
use bellwether_core::Moment;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::Full;
use serde_json::{Value, json};

use super::report::{NamedLeader, RegistryMessage, RegistryReports};
use super::watches::Watches;
use bellwether_cluster::group::registry::{EtcdSettings, LeadershipForm, RegistryTiming};
use bellwether_remote::{Client, PAUSE, Password, RemoteError, ResponseBody, Server, client};

/// gRPC status codes: authentication is off; authentication is required; the token is no longer valid.
const FAILED_PRECONDITION: u64 = 9;
const INVALID_ARGUMENT: u64 = 3;
const UNAUTHENTICATED: u64 = 16;

/// State of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyState {
    pub(super) value: Vec<u8>,
    pub(super) lease: u64,
    created: u64,
    modified: u64,
}

/// Result of a read.
#[derive(Debug)]
struct KeyReading {
    entry: Option<KeyState>,
    /// Revision of the whole store.
    revision: u64,
    sent_at: Moment,
}

/// Holder of a key, with the revision since which it holds the key.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Tenure {
    entry: KeyState,
    since: u64,
}

/// Message of a watch.
#[derive(Debug, PartialEq, Eq)]
enum WatchMessage {
    /// Changes of the key, in order; `None` for a deletion.
    Changes(Vec<Option<KeyState>>),
    /// The requested revisions have been compacted; with the oldest one that is left.
    Compacted(u64),
}

/// Reason why a watch has ended.
enum WatchEnd {
    /// The requested revisions have been compacted; with the oldest one that is left.
    Compacted(u64),
    /// The watch was open but reported no changes, although there were some.
    Mute,
    Broken(String),
}

/// Reason why a request was not answered.
struct EtcdError {
    /// gRPC status code; 0 if the response was not from etcd.
    code: u64,
    why: String,
}

/// Follows the key for ever, at one member after the other.
pub(super) async fn follow(settings: &EtcdSettings, pace: RegistryTiming, report: &RegistryReports) {
    let mut failed = 0;
    let mut watches = Watches::default();
    for server in settings.servers.iter().cycle() {
        let began = report.clock.now();
        let mut session = EtcdSession {
            client: EtcdClient::new(settings, server, pace.timeout),
            pace,
            report,
            watches: &mut watches,
            has_answered: false,
        };
        let Err(why) = session.run().await;
        // A member that answers once and fails again and again is no better than one that does not answer.
        if session.has_answered && report.clock.now().since(began) >= PAUSE {
            failed = 0;
        }
        failed += 1;
        tracing::debug!(%server, %why, "etcd is asked elsewhere");
        if failed >= settings.servers.len() {
            report.silent(format!("{server}: {why}")).await;
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Requests to one member of etcd.
pub(super) struct EtcdClient<'a> {
    pub(super) settings: &'a EtcdSettings,
    pub(super) server: &'a Server,
    /// Time limit for an answer.
    timeout: Duration,
    /// Authentication token, until it expires.
    token: Option<HeaderValue>,
}

/// State of the communication with one member, until it fails.
struct EtcdSession<'a> {
    client: EtcdClient<'a>,
    pace: RegistryTiming,
    report: &'a RegistryReports,
    watches: &'a mut Watches,
    has_answered: bool,
}

impl<'a> EtcdClient<'a> {
    pub(super) const fn new(settings: &'a EtcdSettings, server: &'a Server, timeout: Duration) -> Self {
        Self {
            settings,
            server,
            timeout,
            token: None,
        }
    }

    /// Connects and logs in.
    pub(super) async fn open(&mut self) -> Result<Client, String> {
        let mut questions = self.in_time(self.server.open()).await?;
        self.log_in(&mut questions).await?;
        Ok(questions)
    }

    /// Logs in, if there is a user. Without a token where authentication is off, so that a user can be configured in advance.
    async fn log_in(&mut self, questions: &mut Client) -> Result<(), String> {
        self.token = None;
        let Some((name, Password(password))) = &self.settings.user else {
            return Ok(());
        };
        let who = json!({ "name": &**name, "password": &**password });
        let said = match self.put(questions, "/v3/auth/authenticate", &who).await {
            Err(EtcdError { code, .. }) if code == FAILED_PRECONDITION => return Ok(()),
            said => said.map_err(|refusal| refusal.why)?,
        };
        let token = said["token"].as_str().unwrap_or_default();
        let mut token = HeaderValue::from_str(token).map_err(|_invalid| "its token is none".to_owned())?;
        token.set_sensitive(true);
        self.token = Some(token);
        Ok(())
    }

    /// Sends a request and returns the answer, after another login where the token has expired.
    pub(super) async fn question(
        &mut self,
        questions: &mut Client,
        path: &'static str,
        content: &Value,
    ) -> Result<Value, String> {
        let mut said = self.put(questions, path, content).await;
        // Tokens expire, and authentication may have been switched on.
        if let Err(EtcdError { code, .. }) = said
            && [INVALID_ARGUMENT, UNAUTHENTICATED].contains(&code)
            && self.settings.user.is_some()
        {
            self.log_in(questions).await?;
            said = self.put(questions, path, content).await;
        }
        said.map_err(|refusal| refusal.why)
    }

    async fn put(
        &self,
        questions: &mut Client,
        path: &'static str,
        content: &Value,
    ) -> Result<Value, EtcdError> {
        let answer = self
            .in_time(questions.fetch(self.post(path, content), client::MOST))
            .await;
        let answer = answer.map_err(|why| EtcdError { code: 0, why })?;
        let mut said: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        if said["result"].is_object() {
            // Calls with a stream of answers.
            said = said["result"].take();
        }
        if answer.status() == StatusCode::OK && said["header"].is_object() {
            return Ok(said);
        }
        Err(EtcdError {
            code: number(&said["code"]),
            why: format!(
                "answered {}: {}",
                answer.status(),
                complaint(&said, answer.body())
            ),
        })
    }

    fn post(&self, path: &'static str, content: &Value) -> Request<Full<bytes::Bytes>> {
        let mut request = Request::new(Full::from(content.to_string()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(path);
        if let Some(token) = &self.token {
            request.headers_mut().insert(AUTHORIZATION, token.clone());
        }
        request
    }

    /// Range of the keys to follow, in the format of etcd.
    fn keys(&self) -> Value {
        let key = self.settings.key.as_bytes();
        match self.settings.form {
            LeadershipForm::Key => json!({ "key": base64(key) }),
            LeadershipForm::Election => json!({ "key": base64(key), "range_end": base64(&after_all(key)) }),
        }
    }

    async fn in_time<T>(&self, doing: impl Future<Output = Result<T, RemoteError>>) -> Result<T, String> {
        let done = tokio::time::timeout(self.timeout, doing).await;
        Ok(done.map_err(|_elapsed| format!("no answer within {:?}", self.timeout))??)
    }
}

impl EtcdSession<'_> {
    async fn run(&mut self) -> Result<Infallible, String> {
        let mut questions = self.client.open().await?;
        let mut tenure = None;
        let mut compacted = 0;
        loop {
            let found = self.ask(&mut questions).await?;
            let pause = self.watches.pause(self.report.clock.now());
            if !pause.is_zero() {
                tenure = Tenure::after(tenure, found.entry.clone());
                self.send_report(found, tenure.as_ref()).await;
                tokio::time::sleep(pause.min(self.pace.interval)).await;
                continue;
            }
            let from = self.beginning(&found, compacted, &mut tenure);
            let is_behind = !self.send_report(found, tenure.as_ref()).await;
            let mut opened = None;
            let ended = match self.watch(from).await {
                Ok(mut watch) => {
                    opened = Some(self.report.clock.now());
                    let ended = self.keep_up(&mut questions, &mut watch, &mut tenure, is_behind);
                    ended.await?
                }
                Err(why) => WatchEnd::Broken(why),
            };
            let now = self.report.clock.now();
            let lived = opened.map_or(Duration::ZERO, |opened| now.since(opened));
            match ended {
                WatchEnd::Compacted(oldest) if oldest > compacted => compacted = oldest,
                WatchEnd::Broken(why) => self.watches.ended(lived, now, self.client.server, &why),
                WatchEnd::Compacted(_) | WatchEnd::Mute => {
                    let why = "it does not tell what changes";
                    self.watches.ended(Duration::ZERO, now, self.client.server, why);
                }
            }
        }
    }

    /// Returns the revision from which the watch must start to find the present tenure, or the next one if the tenure is known.
    fn beginning(&self, found: &KeyReading, compacted: u64, tenure: &mut Option<Tenure>) -> u64 {
        let next = found.revision + 1;
        let (Some(entry), LeadershipForm::Key) = (&found.entry, self.client.settings.form) else {
            *tenure = None;
            return next;
        };
        if tenure.as_ref().is_some_and(|tenure| tenure.entry == *entry) {
            return next;
        }
        *tenure = None;
        let oldest = entry.created.max(compacted);
        if entry.created == entry.modified || oldest > entry.modified {
            *tenure = Tenure::after(None, Some(entry.clone()));
            return next;
        }
        oldest
    }

    /// Reports the content after every change and at every interval, until the watch ends.
    async fn keep_up(
        &mut self,
        questions: &mut Client,
        watch: &mut ResponseBody,
        tenure: &mut Option<Tenure>,
        mut was_behind: bool,
    ) -> Result<WatchEnd, String> {
        loop {
            let line = tokio::select! {
                line = watch.next() => Some(line),
                () = tokio::time::sleep(self.pace.interval) => None,
            };
            match line.map(|line| heard(&line?)).transpose() {
                Err(why) => return Ok(WatchEnd::Broken(why)),
                Ok(Some(WatchMessage::Compacted(oldest))) => return Ok(WatchEnd::Compacted(oldest)),
                Ok(Some(WatchMessage::Changes(changes))) if changes.is_empty() => {}
                Ok(Some(WatchMessage::Changes(changes))) => {
                    for change in changes {
                        *tenure = Tenure::after(tenure.take(), change);
                    }
                    let found = self.ask(questions).await?;
                    // If the read is ahead of the watch, the watch will deliver more changes.
                    let _ahead = !self.send_report(found, tenure.as_ref()).await;
                }
                Ok(None) => {
                    let found = self.ask(questions).await?;
                    let is_behind = !self.send_report(found, tenure.as_ref()).await;
                    if is_behind && was_behind {
                        return Ok(WatchEnd::Mute);
                    }
                    was_behind = is_behind;
                }
            }
        }
    }

    /// Reports what was read, if its epoch is known; returns false otherwise.
    async fn send_report(&self, found: KeyReading, tenure: Option<&Tenure>) -> bool {
        let Some(entry) = found.entry else {
            self.report.say(RegistryMessage::Nobody(found.sent_at)).await;
            return true;
        };
        let epoch = match self.client.settings.form {
            LeadershipForm::Election => Epoch::new(EpochKind::EtcdElection, entry.created),
            LeadershipForm::Key => match tenure.filter(|tenure| tenure.entry == entry) {
                Some(tenure) => {
                    let since = Epoch::new(EpochKind::EtcdKey, tenure.since);
                    let count = RegistryCount::Revisions(found.revision);
                    self.report.number(since, count, found.sent_at)
                }
                None => return false,
            },
        };
        let named = NamedLeader {
            names: vec![String::from_utf8_lossy(&entry.value).trim().into()],
            by: self.client.settings.by,
            epoch: Some(epoch),
            sent_at: found.sent_at,
            ttl: self.pace.max_age,
        };
        self.report.say(RegistryMessage::Leads(named)).await;
        true
    }

    /// Reads the present state with a quorum.
    async fn ask(&mut self, questions: &mut Client) -> Result<KeyReading, String> {
        let sent_at = self.report.clock.now();
        let mut question = self.client.keys();
        if self.client.settings.form == LeadershipForm::Election {
            question["sort_order"] = "ASCEND".into();
            question["sort_target"] = "CREATE".into();
            question["limit"] = 1.into();
        }
        let said = self.client.question(questions, "/v3/kv/range", &question).await?;
        self.has_answered = true;
        Ok(KeyReading {
            entry: said["kvs"].get(0).map(entry),
            revision: number(&said["header"]["revision"]),
            sent_at,
        })
    }

    async fn watch(&self, from: u64) -> Result<ResponseBody, String> {
        let mut wanted = self.client.keys();
        wanted["start_revision"] = from.into();
        let request = self
            .client
            .post("/v3/watch", &json!({ "create_request": wanted }));
        let opening = async { self.client.server.open().await?.watch(request).await };
        self.client.in_time(opening).await
    }
}

impl KeyState {
    /// Revision since which the holder has the key, as far as the key itself tells.
    pub(super) fn since(&self) -> u64 {
        Tenure::after(None, Some(self.clone())).map_or(self.created, |tenure| tenure.since)
    }
}

impl Tenure {
    /// Tenure after a change of the key.
    fn after(before: Option<Self>, change: Option<KeyState>) -> Option<Self> {
        let entry = change?;
        let same_key = before.filter(|before| before.entry.created == entry.created);
        let since = match same_key {
            Some(before) if (&before.entry.value, before.entry.lease) == (&entry.value, entry.lease) => {
                before.since
            }
            // The key was rewritten since its creation, and the writer is unknown. A key with a lease ends with its holder, so it
            // was the same one.
            None if entry.lease != 0 => entry.created,
            // Another holder has overwritten the key, or may have.
            Some(_) | None => entry.modified,
        };
        Some(Self { entry, since })
    }
}

/// Parses a line of a watch.
fn heard(line: &[u8]) -> Result<WatchMessage, String> {
    let said: Value = serde_json::from_slice(line).map_err(|error| format!("its watch: {error}"))?;
    let result = &said["result"];
    let compacted = number(&result["compact_revision"]);
    if compacted > 0 {
        return Ok(WatchMessage::Compacted(compacted));
    }
    if !result.is_object() || result["canceled"] == true {
        let why = result["cancel_reason"].as_str().map(str::to_owned);
        return Err(why.unwrap_or_else(|| said.to_string()));
    }
    let events = result["events"].as_array().map_or(&[][..], Vec::as_slice);
    let change = |event: &Value| (event["type"] != "DELETE").then(|| entry(&event["kv"]));
    Ok(WatchMessage::Changes(events.iter().map(change).collect()))
}

/// Error message of etcd: from its gateway, which has it in `error` before 3.6 and in `message` since 3.4, or the plain text of a
/// server in front of it.
fn complaint(said: &Value, content: &[u8]) -> String {
    if let Some(why) = said["message"].as_str().or(said["error"].as_str()) {
        return why.to_owned();
    }
    let text = String::from_utf8_lossy(content);
    let first = text.lines().map(str::trim).find(|line| !line.is_empty());
    match first {
        Some(line) if line.len() <= 200 && !line.starts_with(['<', '{', '[']) => line.to_owned(),
        _ => "this is not etcd's JSON gateway".to_owned(),
    }
}

pub(super) fn entry(written: &Value) -> KeyState {
    KeyState {
        value: from_base64(written["value"].as_str().unwrap_or_default()),
        lease: number(&written["lease"]),
        created: number(&written["create_revision"]),
        modified: number(&written["mod_revision"]),
    }
}

/// Parses a number; Protocol Buffers write 64-bit numbers as text in JSON, and omit zeros.
pub(super) fn number(written: &Value) -> u64 {
    let text = written.as_str().and_then(|text| text.parse().ok());
    text.or_else(|| written.as_u64()).unwrap_or(0)
}

/// First key after all keys with this prefix.
fn after_all(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    // etcd's notation for all keys.
    vec![0]
}

/// Encodes a key or a value for the JSON gateway.
pub(super) fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn from_base64(text: &str) -> Vec<u8> {
    BASE64_STANDARD.decode(text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(value: &str, lease: u64, created: u64, modified: u64) -> KeyState {
        KeyState {
            value: value.into(),
            lease,
            created,
            modified,
        }
    }

    fn since(changes: &[Option<KeyState>]) -> Option<u64> {
        let tenure = changes.iter().cloned().fold(None, Tenure::after);
        tenure.map(|tenure| tenure.since)
    }

    #[test]
    fn a_tenure_begins_with_another_value_lease_or_creation() {
        let first = Some(entry("a", 1, 5, 5));
        assert_eq!(since(std::slice::from_ref(&first)), Some(5));
        for (change, expected) in [
            (entry("a", 1, 5, 9), 5),
            (entry("b", 1, 5, 9), 9),
            (entry("a", 2, 5, 9), 9),
            (entry("a", 1, 9, 9), 9),
        ] {
            assert_eq!(
                since(&[first.clone(), Some(change.clone())]),
                Some(expected),
                "{change:?}"
            );
        }
        assert_eq!(since(&[first, None]), None);
    }

    #[test]
    fn a_forgotten_beginning_is_the_same_for_everybody_where_a_lease_holds_the_key() {
        let written_again = |lease| [30, 35, 40].map(|modified| Some(entry("a", lease, 5, modified)));
        // However much is left of it.
        assert_eq!(since(&written_again(1)), Some(5));
        assert_eq!(since(&written_again(1)[2..]), Some(5));
        // Without a lease the key may have had another holder in between.
        assert_eq!(since(&written_again(0)), Some(30));
        assert_eq!(since(&written_again(0)[2..]), Some(40));
    }

    #[test]
    fn complaints_are_read_as_every_version_writes_them() {
        for (content, expected) in [
            (r#"{"error":"no","message":"no","code":7}"#, "no"),
            (
                r#"{"code":7,"message":"etcdserver: permission denied","details":[]}"#,
                "etcdserver: permission denied",
            ),
            (
                "\netcd received your request, but the Host header was unrecognized.\n\nTo fix",
                "etcd received your request, but the Host header was unrecognized.",
            ),
            ("<html>\n<body>502", "this is not etcd's JSON gateway"),
            ("", "this is not etcd's JSON gateway"),
        ] {
            let said = serde_json::from_str(content).unwrap_or_default();
            assert_eq!(complaint(&said, content.as_bytes()), expected);
        }
    }

    #[test]
    fn lines_of_a_watch_are_read() {
        let created = br#"{"result":{"header":{"revision":"5"},"created":true}}"#;
        assert_eq!(heard(created), Ok(WatchMessage::Changes(Vec::new())));
        let changes = br#"{"result":{"events":[{"kv":{"key":"L2w=","create_revision":"2","mod_revision":"4","version":"3",
            "value":"Yg==","lease":"7587850943239439122"}},{"type":"DELETE","kv":{"key":"L2w=","mod_revision":"5"}}]}}"#;
        let expected = vec![Some(entry("b", 7_587_850_943_239_439_122, 2, 4)), None];
        assert_eq!(heard(changes), Ok(WatchMessage::Changes(expected)));
        let compacted = br#"{"result":{"canceled":true,"compact_revision":"4"}}"#;
        assert_eq!(heard(compacted), Ok(WatchMessage::Compacted(4)));
        for broken in [
            &br#"{"error":{"code":16}}"#[..],
            br#"{"result":{"canceled":true}}"#,
            b"",
            b"{",
        ] {
            assert!(heard(broken).is_err());
        }
    }

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        assert_eq!(after_all(b"ab"), b"ac");
        assert_eq!(after_all(b"a\xff"), b"b");
        assert_eq!(after_all(b"\xff"), b"\0");
    }

    #[test]
    fn values_come_back_from_base64() {
        for text in ["", "a", "ab", "abc", "?>~\u{fe}"] {
            assert_eq!(from_base64(&base64(text.as_bytes())), text.as_bytes());
        }
        assert_eq!(base64(b"?>~a"), "Pz5+YQ==");
    }
}
