//! Requests to an ACME authority (RFC 8555): the account, an order with its challenge, and the suggested time of renewal.
//!
//! The caller holds the lock of the name. The account has its own, because all names use it.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use instant_acme::{
    Account, AccountBuilder, AuthorizationStatus, CertificateIdentifier, ChallengeType, Error,
    ExternalAccountKey, Identifier, KeyAuthorization, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};

use super::dns::DnsChallenge;
use super::storage::{self, StoredAccount};
use super::transport::AcmeTransport;
use bellwether_core::renewal::OrderFailure;
use bellwether_net::tls::{AcmeAuthority, AcmeSettings};

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));
/// Some authorities take minutes to sign.
const POLLING_FOR_CERTIFICATE: RetryPolicy = POLLING.timeout(Duration::from_secs(600));
/// Enough for the three requests of a registration.
const WAIT_FOR_ACCOUNT: Duration = Duration::from_secs(90);

/// Client of one authority.
pub(super) struct AcmeClient<'a> {
    pub(super) settings: &'a AcmeSettings,
    pub(super) authority: &'a AcmeAuthority,
    pub(super) transport: &'a AcmeTransport,
}

/// Reason why an attempt brought no certificate.
#[derive(Debug)]
pub(super) struct OrderError {
    pub(super) failure: OrderFailure,
    pub(super) text: String,
}

impl AcmeClient<'_> {
    /// Orders a certificate, and returns key and chain as PEM. `by_listeners` are the challenges that listeners can answer.
    pub(super) async fn order(
        &self,
        name: &str,
        by_listeners: &[ChallengeType],
        replaces: Option<&CertificateIdentifier<'_>>,
    ) -> Result<String, OrderError> {
        let validated = self.validated_order(name, by_listeners, replaces).await;
        let mut order = validated.map_err(|error| match self.transport.is_told_to_wait() {
            // The authority has said when to come back, and has no objection to the name.
            true => error.text.into(),
            false => error,
        })?;
        let key = order.finalize().await?;
        let chain = order
            .poll_certificate(&POLLING_FOR_CERTIFICATE)
            .await
            .map_err(OrderError::from);
        // A certificate that cannot be fetched may still count against the limits.
        Ok(key + &chain.map_err(|error| OrderError::refused(error.text))?)
    }

    /// Tries one challenge after the other, each with a new order.
    async fn validated_order(
        &self,
        name: &str,
        by_listeners: &[ChallengeType],
        replaces: Option<&CertificateIdentifier<'_>>,
    ) -> Result<Order, OrderError> {
        let account = self.account().await?;
        let dns = self.settings.dns.as_deref();
        let dns = dns.map(|dns| DnsChallenge::new(dns, &self.settings.authority, name));
        let by_listeners = by_listeners.iter().filter(|_| !name.starts_with('*'));
        let file = self.settings.challenge_file(name);
        let responders = dns.map(Responder::Dns).into_iter();
        let responders = responders.chain(by_listeners.map(|kind| Responder::Listeners(kind, &file)));
        let mut responders: Vec<_> = responders.collect();
        if self.settings.has_wildcard_for(name) {
            // A record below a host that exists only by `*` takes that host out of DNS (RFC 4592 §2.2.1).
            responders.sort_by_key(|responder| matches!(responder, Responder::Dns(_)));
        }
        let mut failure = OrderFailure::Unavailable;
        let mut texts = Vec::new();
        for responder in responders {
            let mut order = self.new_order(&account, name, replaces).await?;
            let validated = self.validate(&mut order, &responder).await;
            responder.withdraw().await;
            let (error, is_last) = match validated {
                Ok(()) => return Ok(order),
                Err(NotValidated::Unpublished(text)) => (text.into(), false),
                Err(NotValidated::Authority(error)) => {
                    let is_last = error.failure != OrderFailure::Refused || self.transport.is_told_to_wait();
                    (error, is_last)
                }
            };
            texts.push(format!("{}: {}", responder.label(), error.text));
            if error.failure == OrderFailure::Refused {
                failure = OrderFailure::Refused;
            }
            if is_last {
                failure = error.failure;
                break;
            }
        }
        let text = texts.join("; ");
        Err(OrderError { failure, text })
    }

    async fn new_order(
        &self,
        account: &Account,
        name: &str,
        replaces: Option<&CertificateIdentifier<'_>>,
    ) -> Result<Order, Error> {
        let identifiers = [Identifier::Dns(name.to_owned())];
        // A replacement is exempt from rate limits. It is refused if an interrupted order has claimed it, or if another account
        // got the certificate.
        if let Some(old) = replaces {
            match account
                .new_order(&NewOrder::new(&identifiers).replaces(old.clone()))
                .await
            {
                Err(error) if !is_problem(&error, "rateLimited") && !self.transport.is_told_to_wait() => {
                    tracing::debug!(%error, "ordering without `replaces`");
                }
                ordered => return ordered,
            }
        }
        account.new_order(&NewOrder::new(&identifiers)).await
    }

    /// Publishes the response to a challenge, and waits for the authority's result.
    async fn validate(&self, order: &mut Order, responder: &Responder<'_>) -> Result<(), NotValidated> {
        if let Some(mut authorization) = order.authorizations().next().await.transpose()?
            && authorization.status != AuthorizationStatus::Valid
        {
            let challenge = authorization.challenge(responder.kind());
            let mut challenge =
                challenge.ok_or_else(|| NotValidated::refused("not offered by the authority"))?;
            let published = responder.publish(&challenge.key_authorization()).await;
            published.map_err(NotValidated::Unpublished)?;
            challenge.set_ready().await?;
        }
        let general = match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => return Ok(()),
            Ok(_) => NotValidated::refused("the name was not validated"),
            Err(error @ Error::Api(_)) if !self.transport.is_told_to_wait() => error.into(),
            Err(error) => return Err(error.into()),
        };
        // The cause is in the challenge; the order often has none.
        if let Some(Ok(authorization)) = order.authorizations().next().await
            && let Some(problem) = authorization
                .challenges
                .iter()
                .find_map(|tried| tried.error.clone())
        {
            return Err(Error::Api(problem).into());
        }
        Err(general)
    }

    /// Window in which the authority suggests to renew a certificate (RFC 9773), in seconds since 1970.
    pub(super) async fn renewal_window(
        &self,
        certificate: &CertificateIdentifier<'_>,
    ) -> Result<Range<i64>, OrderError> {
        let (info, _) = self.account().await?.renewal_info(certificate).await?;
        let window = info.suggested_window;
        Ok(window.start.unix_timestamp()..window.end.unix_timestamp())
    }

    /// Opens the stored account, or creates one.
    async fn account(&self) -> Result<Account, OrderError> {
        let contact = format!("mailto:{}", self.settings.email);
        let Some(stored) = storage::read::<StoredAccount>(&self.account_file())? else {
            return self.register(&contact, None).await;
        };
        let account = self.open(stored).await?;
        // This applies a changed address, and shows whether the authority still knows the account.
        match account.update_contacts(&[&contact]).await {
            Err(error) if is_problem(&error, "accountDoesNotExist") => {
                self.register(&contact, Some(account.id())).await
            }
            // An authority that allows no changes of an account still issues certificates to it.
            Err(Error::Api(problem)) if !self.transport.is_told_to_wait() => {
                tracing::debug!(%problem, "the contact of the ACME account was not updated");
                Ok(account)
            }
            Err(error) => Err(error.into()),
            Ok(()) => Ok(account),
        }
    }

    async fn open(&self, stored: StoredAccount) -> Result<Account, OrderError> {
        let key = BASE64_STANDARD.decode(&stored.key).map_err(|_invalid| {
            format!(
                "the key in {} is damaged; restore or remove the file",
                self.account_file().display()
            )
        })?;
        let directory = self.authority.directory.clone();
        Ok(self
            .builder()
            .from_parts(stored.url, key.into(), directory)
            .await?)
    }

    /// Creates the account, unless the order of another name has just done so. `unknown` is the URL of one that has ended.
    async fn register(&self, contact: &str, unknown: Option<&str>) -> Result<Account, OrderError> {
        let _lock =
            storage::wait_for_lock(&self.authority.folder.join("lock-account"), WAIT_FOR_ACCOUNT).await?;
        if let Some(stored) = storage::read::<StoredAccount>(&self.account_file())?
            && Some(stored.url.as_str()) != unknown
        {
            return self.open(stored).await;
        }
        let new = NewAccount {
            contact: &[contact],
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let binding = self.authority.external_account.as_ref();
        let binding = binding.map(|key| ExternalAccountKey::new(key.id.clone(), &key.secret));
        let directory = self.authority.directory.clone();
        let created = self.builder().create(&new, directory, binding.as_ref()).await;
        // A refused account says nothing about the name, so corrected settings do not have to wait for an hour.
        let (account, credentials) = created.map_err(|error| self.describe_registration(error))?;
        let stored = StoredAccount {
            url: account.id().to_owned(),
            key: BASE64_STANDARD.encode(credentials.private_key().secret_pkcs8_der()),
        };
        storage::save(&self.account_file(), &stored)?;
        Ok(account)
    }

    fn describe_registration(&self, error: Error) -> String {
        let is_demanded = is_problem(&error, "externalAccountRequired");
        let is_about_key =
            is_demanded || is_problem(&error, "unauthorized") || is_problem(&error, "malformed");
        let advice = match &self.authority.external_account {
            None if is_demanded => {
                "; this authority requires external account binding: put the `key_id` and `hmac_key` that it gives you \
                 into `acme.external_account`"
            }
            Some(_) if is_about_key => {
                "; check `key_id` and `hmac_key` in `acme.external_account`, which may be valid only once"
            }
            _ => "",
        };
        OrderError::from(error).text + advice
    }

    fn builder(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.transport.clone()))
    }

    fn account_file(&self) -> PathBuf {
        self.authority.folder.join("account.json")
    }
}

/// What answers a challenge.
enum Responder<'a> {
    Dns(DnsChallenge<'a>),
    /// They serve the response from this file.
    Listeners(&'a ChallengeType, &'a Path),
}

impl Responder<'_> {
    fn kind(&self) -> ChallengeType {
        match self {
            Self::Dns(_) => ChallengeType::Dns01,
            Self::Listeners(kind, _) => (*kind).clone(),
        }
    }

    const fn label(&self) -> &'static str {
        match self {
            Self::Dns(_) => "DNS-01",
            Self::Listeners(ChallengeType::Http01, _) => "HTTP-01",
            Self::Listeners(..) => "TLS-ALPN-01",
        }
    }

    async fn publish(&self, response: &KeyAuthorization) -> Result<(), String> {
        match self {
            Self::Dns(dns) => Box::pin(dns.publish(response.dns_value())).await,
            Self::Listeners(_, file) => storage::write(file, response.as_str()),
        }
    }

    async fn withdraw(&self) {
        match self {
            Self::Dns(dns) => Box::pin(dns.withdraw()).await,
            // A file that is left behind holds no secret, and the next order replaces it.
            Self::Listeners(_, file) => drop(tokio::task::block_in_place(|| std::fs::remove_file(file))),
        }
    }
}

/// Reason why a challenge has not validated a name.
enum NotValidated {
    /// The authority was not asked, so nothing counts against its limits.
    Unpublished(String),
    Authority(OrderError),
}

impl NotValidated {
    fn refused(text: &str) -> Self {
        Self::Authority(OrderError::refused(text.to_owned()))
    }
}

impl From<Error> for NotValidated {
    fn from(error: Error) -> Self {
        Self::Authority(error.into())
    }
}

fn is_problem(error: &Error, kind: &str) -> bool {
    matches!(error, Error::Api(problem) if problem_kind(problem) == kind)
}

fn problem_kind(problem: &instant_acme::Problem) -> &str {
    let urn = problem.r#type.as_deref().unwrap_or("unknown");
    urn.trim_start_matches("urn:ietf:params:acme:error:")
}

impl OrderError {
    pub(super) const fn refused(text: String) -> Self {
        Self {
            failure: OrderFailure::Refused,
            text,
        }
    }
}

impl From<String> for OrderError {
    fn from(text: String) -> Self {
        Self {
            failure: OrderFailure::Unavailable,
            text,
        }
    }
}

impl From<Error> for OrderError {
    fn from(error: Error) -> Self {
        let Error::Api(problem) = &error else {
            return error.to_string().into();
        };
        let kind = problem_kind(problem);
        let text = format!("{} ({kind})", problem.detail.as_deref().unwrap_or("no details"));
        // The text can quote any web server, and is printed to terminals.
        let text: String = text.replace(char::is_control, " ").chars().take(500).collect();
        if matches!(kind, "badNonce" | "serverInternal") || problem.status.is_some_and(|status| status >= 500)
        {
            return text.into();
        }
        Self::refused(text)
    }
}
