//! The care of one name: reads its files, and orders a certificate if one is due.
//!
//! The files are the only memory, so a restart or another proxy continues with the same schedule. Invariant: the pause
//! after an attempt is stored before the attempt, so neither a crash loop nor a full disk can exhaust the authority's limits.

use std::ops::Range;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use instant_acme::{CertificateIdentifier, ChallengeType};
use tokio::sync::Semaphore;

use super::order::{AcmeClient, OrderError};
use super::storage::{self, OrderSchedule, RenewalSuggestion};
use super::transport::AcmeTransport;
use bellwether_core::renewal::{self, OrderFailure};
use bellwether_net::tls::{AcmeName, AcmeSettings, AcmeTrouble, TlsProblemKind};

/// One name of a listener.
pub(super) struct NameRenewal<'a> {
    pub(super) settings: &'a AcmeSettings,
    pub(super) entry: &'a AcmeName,
    /// Challenges that the listeners can answer, the preferred one first.
    pub(super) challenges: &'a [ChallengeType],
    /// One permit is used up by each turn that contacts the authority.
    pub(super) starts: &'a Semaphore,
}

/// Content of the files of a name.
struct StoredName {
    schedule: OrderSchedule,
    /// Validity of the certificate; none if there is no usable one.
    valid: Option<Range<i64>>,
    id: Option<CertificateIdentifier<'static>>,
}

/// State of a name after [`NameRenewal::run`].
pub(super) enum RenewalState {
    /// The certificate is not due for this many seconds.
    Current(i64),
    /// The certificate is missing or due.
    Due(Option<AcmeTrouble>),
}

impl NameRenewal<'_> {
    /// Does what is due. Errors are those of the storage.
    pub(super) async fn run(&self) -> Result<RenewalState, String> {
        let stored = self.read()?;
        if !stored.needs_order() && !stored.needs_suggestion() {
            return Ok(stored.state());
        }
        let Ok(start) = self.starts.try_acquire() else {
            return Ok(stored.state());
        };
        let Some(_lock) = storage::lock_name(&self.settings.authority, &self.entry.name)? else {
            return Ok(stored.state());
        };
        start.forget();
        // Another proxy may have done the work before it released the lock.
        let mut stored = self.read()?;
        let transport = AcmeTransport::new(self.settings.ca.as_deref())?;
        let client = AcmeClient {
            settings: self.settings,
            authority: &self.settings.authority,
            transport: &transport,
        };
        if stored.needs_suggestion() {
            self.ask_for_suggestion(&client, &mut stored).await?;
        }
        if stored.needs_order() {
            self.attempt(&client, &stored).await?;
        }
        Ok(self.read()?.state())
    }

    fn read(&self) -> Result<StoredName, String> {
        let loaded = tokio::task::block_in_place(|| self.entry.reload());
        let mut schedule: OrderSchedule = storage::read(&self.schedule_file())?.unwrap_or_default();
        let certificate = match loaded {
            Ok(_) => self.entry.certificate(),
            Err(problem) if matches!(problem.kind, TlsProblemKind::Unreadable(_)) => {
                return Err(problem.to_string());
            }
            // A missing or damaged certificate is replaced.
            Err(_) => None,
        };
        let id = certificate
            .as_ref()
            .and_then(|certificate| certificate.issuer_and_serial());
        let id = id.map(|(issuer, serial)| CertificateIdentifier::new(issuer.into(), serial.into()));
        let text = id.as_ref().map(ToString::to_string);
        schedule
            .suggestion
            .take_if(|suggestion| Some(&suggestion.certificate) != text.as_ref());
        Ok(StoredName {
            schedule,
            valid: certificate.map(|certificate| certificate.facts.not_before..certificate.facts.not_after),
            id,
        })
    }

    async fn ask_for_suggestion(
        &self,
        client: &AcmeClient<'_>,
        stored: &mut StoredName,
    ) -> Result<(), String> {
        let Some(id) = &stored.id else { return Ok(()) };
        let mut suggestion = RenewalSuggestion {
            certificate: id.to_string(),
            renew_at: stored.suggested(),
            ask_again: now() + renewal::suggestion_interval(None),
        };
        stored.schedule.suggestion = Some(suggestion.clone());
        storage::save(&self.schedule_file(), &stored.schedule)?;
        match client.renewal_window(id).await {
            Ok(window) => {
                suggestion.renew_at = renewal::within(&window, &suggestion.certificate);
                suggestion.ask_again = now() + renewal::suggestion_interval(client.transport.retry_after());
                stored.schedule.suggestion = Some(suggestion);
                storage::save(&self.schedule_file(), &stored.schedule)?;
            }
            Err(error) => tracing::debug!(
                name = self.entry.name,
                error = error.text,
                "no suggested time of renewal"
            ),
        }
        Ok(())
    }

    async fn attempt(&self, client: &AcmeClient<'_>, stored: &StoredName) -> Result<(), String> {
        let file = self.schedule_file();
        storage::save(&file, &stored.after_failure(OrderFailure::Unavailable, None))?;
        tracing::info!(
            name = self.entry.name,
            from = client.authority.directory,
            "ordering a certificate"
        );
        let schedule = match self.obtain(client, stored).await {
            Ok(valid) => OrderSchedule {
                next_attempt: now() + renewal::pause_after_issue(&valid, now()),
                ..OrderSchedule::default()
            },
            Err(error) => OrderSchedule {
                error: Some(error.text),
                ..stored.after_failure(error.failure, client.transport.retry_after())
            },
        };
        storage::save(&file, &schedule)
    }

    /// Orders and stores a certificate, and returns its validity.
    async fn obtain(&self, client: &AcmeClient<'_>, stored: &StoredName) -> Result<Range<i64>, OrderError> {
        let name = &self.entry.name;
        if let Some(authority) = &self.settings.staging
            && stored.valid.is_none()
            && stored.schedule.refusals > 0
        {
            let staging = AcmeClient { authority, ..*client };
            // An outage of the staging authority says nothing about the name.
            if let Err(error) = staging.order(name, self.challenges, None).await
                && error.failure == OrderFailure::Refused
            {
                return Err(OrderError::refused(format!("staging: {}", error.text)));
            }
        }
        let replaces = stored.suggested().and(stored.id.as_ref());
        let pem = client.order(name, self.challenges, replaces).await?;
        // From here on a failure has used up a certificate, so it gets the long pause.
        let unusable =
            |problem| OrderError::refused(format!("the issued certificate cannot be used: {problem}"));
        let facts = self.entry.verify(&pem).map_err(unusable)?;
        storage::write(&self.entry.file, &pem).map_err(OrderError::refused)?;
        Ok(facts.not_before..facts.not_after)
    }

    fn schedule_file(&self) -> PathBuf {
        self.settings.schedule_file(&self.entry.name)
    }
}

impl StoredName {
    fn suggested(&self) -> Option<i64> {
        self.schedule.suggestion.as_ref()?.renew_at
    }

    /// Seconds until the renewal; none if the certificate is missing or due.
    fn time_left(&self) -> Option<i64> {
        let at = renewal::renew_at(self.valid.as_ref()?, self.suggested());
        Some(at.saturating_sub(now())).filter(|left| *left > 0)
    }

    fn needs_order(&self) -> bool {
        self.time_left().is_none() && !renewal::is_paused(self.schedule.next_attempt, now())
    }

    fn needs_suggestion(&self) -> bool {
        let last = self.schedule.suggestion.as_ref();
        self.id.is_some()
            && self.time_left().is_some()
            && last.is_none_or(|last| !renewal::is_paused(last.ask_again, now()))
    }

    fn after_failure(&self, failure: OrderFailure, retry_after: Option<i64>) -> OrderSchedule {
        let mut schedule = self.schedule.clone();
        let count = match failure {
            OrderFailure::Unavailable => &mut schedule.failures,
            OrderFailure::Refused => &mut schedule.refusals,
        };
        schedule.next_attempt = now() + failure.pause(*count, retry_after, self.valid.as_ref());
        *count = count.saturating_add(1);
        schedule
    }

    fn state(self) -> RenewalState {
        match self.time_left() {
            Some(left) => RenewalState::Current(left),
            None => RenewalState::Due(self.schedule.error.map(|error| AcmeTrouble {
                error,
                next_attempt: Some(self.schedule.next_attempt),
            })),
        }
    }
}

pub(super) fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_secs().cast_signed()
}
