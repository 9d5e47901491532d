//! Requests to an ACME authority (RFC 8555): the account, an order with its challenge, and the suggested time of renewal.
//!
//! The caller holds the lock of the folder.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use instant_acme::{
    Account, AccountBuilder, AuthorizationStatus, CertificateIdentifier, ChallengeType, Error, Identifier,
    NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};

use super::storage::{self, StoredAccount};
use super::transport::AcmeTransport;
use bellwether_core::renewal::OrderFailure;
use bellwether_net::tls::{AcmeAuthority, AcmeSettings};

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));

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
    /// Orders a certificate, with one challenge after the other until the name is validated. Returns key and chain as PEM.
    pub(super) async fn order(
        &self,
        name: &str,
        challenges: &[ChallengeType],
        replaces: Option<&CertificateIdentifier<'_>>,
    ) -> Result<String, OrderError> {
        let account = self.account().await?;
        let mut refusals = Vec::new();
        for challenge in challenges {
            let mut order = new_order(&account, name, replaces).await?;
            let file = self.settings.challenge_file(name);
            let validated = validate(&mut order, challenge, &file).await;
            // A file that is left behind holds no secret, and the next order replaces it.
            drop(tokio::task::block_in_place(|| std::fs::remove_file(file)));
            match validated {
                Ok(()) => {
                    let key = order.finalize().await?;
                    let chain = order.poll_certificate(&POLLING).await.map_err(OrderError::from);
                    // A certificate that cannot be fetched may still count against the limits.
                    return Ok(key + &chain.map_err(|error| OrderError::refused(error.text))?);
                }
                Err(error) if error.failure == OrderFailure::Refused => {
                    let kind = if *challenge == ChallengeType::Http01 {
                        "HTTP-01"
                    } else {
                        "TLS-ALPN-01"
                    };
                    refusals.push(format!("{kind}: {}", error.text));
                }
                Err(error) => return Err(error),
            }
        }
        Err(OrderError::refused(refusals.join("; ")))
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
        let file = self.account_file();
        let contact = format!("mailto:{}", self.settings.email);
        let Some(stored) = storage::read::<StoredAccount>(&file)? else {
            return self.register(&contact).await;
        };
        let key = BASE64_STANDARD.decode(&stored.key);
        let key = key.map_err(|_invalid| {
            format!(
                "the key in {} is damaged; restore or remove the file",
                file.display()
            )
        })?;
        let directory = self.authority.directory.clone();
        let account = self
            .builder()
            .from_parts(stored.url, key.into(), directory)
            .await?;
        // This applies a changed address, and shows whether the authority still knows the account.
        match account.update_contacts(&[&contact]).await {
            Err(error) if is_problem(&error, "accountDoesNotExist") => self.register(&contact).await,
            // An authority that allows no changes of an account still issues certificates to it.
            Err(Error::Api(problem)) => {
                tracing::debug!(%problem, "the contact of the ACME account was not updated");
                Ok(account)
            }
            Err(error) => Err(error.into()),
            Ok(()) => Ok(account),
        }
    }

    async fn register(&self, contact: &str) -> Result<Account, OrderError> {
        let new = NewAccount {
            contact: &[contact],
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) = self
            .builder()
            .create(&new, self.authority.directory.clone(), None)
            .await?;
        let stored = StoredAccount {
            url: account.id().to_owned(),
            key: BASE64_STANDARD.encode(credentials.private_key().secret_pkcs8_der()),
        };
        storage::save(&self.account_file(), &stored)?;
        Ok(account)
    }

    fn builder(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.transport.clone()))
    }

    fn account_file(&self) -> PathBuf {
        self.authority.folder.join("account.json")
    }
}

async fn new_order(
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
            Err(error) if !is_problem(&error, "rateLimited") => {
                tracing::debug!(%error, "ordering without `replaces`");
            }
            ordered => return ordered,
        }
    }
    account.new_order(&NewOrder::new(&identifiers)).await
}

/// Puts the response to a challenge into `file`, from which listeners serve it, and waits for the authority's result.
async fn validate(order: &mut Order, kind: &ChallengeType, file: &std::path::Path) -> Result<(), OrderError> {
    if let Some(mut authorization) = order.authorizations().next().await.transpose()?
        && authorization.status != AuthorizationStatus::Valid
    {
        let challenge = authorization.challenge(kind.clone());
        let mut challenge =
            challenge.ok_or_else(|| OrderError::refused("not offered by the authority".to_owned()))?;
        storage::write(file, challenge.key_authorization().as_str())?;
        challenge.set_ready().await?;
    }
    let general = match order.poll_ready(&POLLING).await {
        Ok(OrderStatus::Ready) => return Ok(()),
        Ok(_) => OrderError::refused("the name was not validated".to_owned()),
        Err(error @ Error::Api(_)) => error.into(),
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
