//! Answers the poll of a pod: at once if it lacks something that it uses, and otherwise after a wait.
//!
//! Invariant: a pod gets the identity and the files of the pod that its token names, whatever its poll says.

use std::sync::Arc;
use std::time::Duration;

use bellwether_remote::discovery::kubernetes::{EntryKind, Pod};
use bellwether_remote::link::Files;
use bellwether_remote::link::protocol::{Answer, Issued, MAX_WAIT_SECONDS, Own, Poll};
use bellwether_translate::{Name, mesh};
use http::StatusCode;
use tokio::time::{Instant, timeout, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use super::super::serve::{Refusal, Reply, not_ready, refusal};
use super::reports::unsupported_version;
use super::ticket::Holder;
use super::trust::Trust;
use super::{Mesh, Translated, View, now};

/// For how long changes are gathered for a sidecar that does not follow them.
const GATHERING: Duration = Duration::from_secs(5);
/// A pod can poll before its event has arrived.
const POD_PATIENCE: Duration = Duration::from_secs(3);

pub(super) fn texts(files: &mesh::Files) -> Files {
    files
        .iter()
        .map(|(name, file)| (name.clone(), Arc::clone(&file.text)))
        .collect()
}

impl Translated {
    /// With its hash.
    fn own(&self, pod: &Pod, zone: Option<&str>, poll: &Poll) -> (u64, Own) {
        let mut own = Own {
            pod: serde_json::json!(pod),
            zone: zone.map(str::to_owned),
            ..Own::default()
        };
        // An unsupported sidecar gets no root file, so a new pod does not start. One that runs still gets certificates,
        // endpoints and access rules, because withholding them would cause an outage and leave revoked callers admitted.
        let files = match unsupported_version(&poll.report) {
            Some(why) => Err(format!("this pod {why}")),
            None => self.files.of(pod),
        };
        match files {
            Ok(files) => own.files = texts(&files),
            Err(problem) => own.problem = Some(problem),
        }
        own.rules = texts(&self.services.rules_for(pod));
        own.shares = self
            .services
            .shares_for(pod)
            .iter()
            .map(|(service, files)| (service.to_string(), texts(files)))
            .collect();
        (xxh3_64(&serde_json::to_vec(&own).unwrap_or_default()), own)
    }
}

/// A poll that waits.
struct Waiting<'a> {
    poll: &'a Poll,
    name: Name,
    uid: &'a str,
    deadline: Instant,
    /// Digest up to which changes have been looked at.
    seen: u64,
    /// With these, the pod's own files were the ones that it has.
    compared: Option<(Arc<Pod>, Arc<Translated>)>,
}

impl Waiting<'_> {
    fn pod<'v>(&self, view: &'v View) -> Option<&'v Arc<Pod>> {
        view.pods.get(&self.name).filter(|pod| pod.uid() == self.uid)
    }

    /// True if the answer is due now. Other changes only shorten the wait.
    fn is_due(&mut self, view: &View) -> bool {
        let (Some(pod), Some(trust), Some(translated)) = (self.pod(view), &view.trust, &view.translated)
        else {
            return true;
        };
        if self.poll.request.is_some()
            || (trust.signer.hash, trust.roots.0) != (self.poll.signer, self.poll.report.roots)
        {
            return true;
        }
        if self.poll.directory.is_none() {
            return false;
        }
        let seen = std::mem::replace(&mut self.seen, view.directory.entries().digest());
        let Some(keys) = view.directory.since(seen) else {
            return true;
        };
        if keys.len() > 0 {
            self.deadline = self.deadline.min(Instant::now() + GATHERING);
        }
        let before = self.compared.replace((Arc::clone(pod), Arc::clone(translated)));
        let is_compared =
            before.is_some_and(|before| Arc::ptr_eq(&before.0, pod) && Arc::ptr_eq(&before.1, translated));
        keys.filter_map(|key| EntryKind::service_of(key))
            .any(|service| self.poll.followed.contains(service))
            || (!is_compared && translated.own(pod, view.zone_of(pod), self.poll).0 != self.poll.own)
    }
}

impl Mesh {
    pub(in super::super) fn holder_of(&self, ticket: &str) -> Option<Holder> {
        self.tickets.verify(ticket, now())
    }

    pub(in super::super) async fn answer(&self, holder: &Holder, mut poll: Poll) -> Result<Reply, Refusal> {
        if let Some(traffic) = &mut poll.report.traffic {
            Arc::make_mut(traffic).bound();
        }
        let poll = &poll;
        let wait = if self.health.is_cut_off() {
            0
        } else {
            poll.wait_seconds.min(MAX_WAIT_SECONDS)
        };
        let mut waiting = Waiting {
            poll,
            name: Name::new(&holder.namespace, &holder.pod),
            uid: &holder.uid,
            deadline: Instant::now() + Duration::from_secs(wait),
            seen: poll.directory.unwrap_or_default(),
            compared: None,
        };
        let mut views = self.view.subscribe();
        drop(timeout(POD_PATIENCE, views.wait_for(|view| waiting.pod(view).is_some())).await);
        let led = poll
            .followed
            .iter()
            .filter(|service| views.borrow().leaders_of(service).is_some());
        let elapsed = self
            .reports
            .record(holder, led.cloned().collect(), poll.report.clone());
        if let Some(traffic) = &poll.report.traffic {
            let elapsed = elapsed.unwrap_or(Duration::from_secs(MAX_WAIT_SECONDS));
            self.record_history(&waiting.name, traffic, elapsed);
        }
        while !waiting.is_due(&views.borrow_and_update()) && Instant::now() < waiting.deadline {
            drop(timeout_at(waiting.deadline, views.changed()).await);
        }
        let view = views.borrow();
        let pod = waiting
            .pod(&view)
            .ok_or_else(|| refusal(StatusCode::FORBIDDEN, "the pod of this token does not exist"))?;
        if poll.directory.is_some() && !pod.has_sidecar() {
            return Err(refusal(
                StatusCode::FORBIDDEN,
                "this pod lacks the label `bellwether/mesh: \"true\"`, or a sidecar",
            ));
        }
        self.reply(&view, holder, pod, poll)
    }

    fn reply(&self, view: &View, holder: &Holder, pod: &Pod, poll: &Poll) -> Result<Reply, Refusal> {
        let (trust, translated) = view
            .trust
            .as_ref()
            .zip(view.translated.as_ref())
            .ok_or_else(not_ready)?;
        let mut answer = Answer {
            replica: Some(self.address),
            is_cut_off: self.health.is_cut_off(),
            ..Answer::default()
        };
        // With an old view, this replica must not take back what another one has said.
        if !answer.is_cut_off || trust.signer.hash == poll.signer {
            answer.signer = Some(trust.signer.hash);
            answer.issued = poll
                .request
                .as_ref()
                .map(|request| self.issue(trust, holder, request))
                .transpose()?;
        }
        let mut reply = Reply::default();
        if !answer.is_cut_off {
            answer.roots = (trust.roots.0 != poll.report.roots).then(|| trust.roots.clone());
            if let Some(digest) = poll.directory {
                answer.own =
                    Some(translated.own(pod, view.zone_of(pod), poll)).filter(|(hash, _)| *hash != poll.own);
                let (whole, changes) = view.directory.news(digest);
                answer.is_whole = whole.is_some();
                let whole = whole.unwrap_or_default();
                (answer.lines, answer.directory) =
                    (whole.count + changes.count, view.directory.entries().digest());
                (reply[1], reply[2]) = (whole.text, changes.text);
            }
        }
        reply[0] = (serde_json::to_string(&answer).unwrap_or_default() + "\n").into();
        Ok(reply)
    }

    fn issue(&self, trust: &Trust, holder: &Holder, request: &str) -> Result<Issued, Refusal> {
        let (now, seconds) = (now(), self.options.certificate_lifetime);
        let lifetime = Duration::from_secs(seconds);
        let id = format!(
            "spiffe://{}/ns/{}/sa/{}",
            self.options.trust_domain, holder.namespace, holder.account
        );
        let chain = trust.signer.sign(request, &id, now, lifetime).map_err(|error| {
            (
                StatusCode::BAD_REQUEST,
                format!("cannot sign the request: {error}"),
            )
        })?;
        Ok(Issued {
            chain,
            ticket: self.tickets.issue(holder, now + lifetime),
            // Earlier by up to a tenth, so that pods which began together drift apart.
            renew_seconds: seconds / 3 - xxh3_64(request.as_bytes()) % (seconds / 30),
        })
    }
}
