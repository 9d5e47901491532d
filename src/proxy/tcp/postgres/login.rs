//! A client's login, from which the proxy learns how to repeat it.
//!
//! Invariant: the server decides. It chooses the method and the salt, and gets a valid proof only if the client has given one.
//! So a wrong password and an unknown role look the same as without the proxy, also in the server's log. Where it asks for
//! nothing, it trusts the proxy and not the client, so the proxy asks.

use std::io;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bellwether_core::password_hash::Hash;
use bellwether_postgres::Report;
use bellwether_postgres::password::{
    self, ClientExchange, Keys, SCRAM, SCRAM_PLUS, Salt, ServerExchange, Verifier,
};
use bytes::Bytes;

use super::credentials::{derive, md5_digits};
use super::server::{ACCEPTED, CLEARTEXT, Login, LoginError, MD5, SASL, SASL_CONTINUE, SASL_FINAL, nonce};
use super::socket::Socket;
use bellwether_cluster::group::database::{Failure, FailureKind};
use bellwether_cluster::postgres::LoginKey;
use bellwether_remote::Password;

const NO_RELAY: Report = Report::fixed(
    "28000",
    "the proxy cannot relay this login with TLS on both sides",
    "Let it read verifiers, name the password in `postgres.users`, or connect with channel_binding=disable.",
);

const FULL: Report = Report::fixed(
    "53300",
    "too many connections for the proxy to read a verifier",
    "Try again. A superuser gets in with channel_binding=disable.",
);

const OTHER_SALT: &str =
    "sends a salt that differs from the stored one, which is typical of a pooler that has its own passwords";

pub(super) enum Secret {
    Password(Password),
    /// As the server stores it; none for an unknown role.
    Stored(Option<String>),
}

impl Secret {
    /// An entry of `users`. None if it is a hash that is of no use for the server's `method`.
    pub(super) fn written(entry: &Password, method: u32) -> Option<Self> {
        match (Hash::of(&entry.0), method) {
            (None, _) => Some(Self::Password(entry.clone())),
            (Some(Hash::Scram), MD5) | (Some(Hash::Md5), SASL) => None,
            (Some(_), _) => Some(Self::Stored(Some(entry.0.to_string()))),
        }
    }

    fn stored_salt(&self) -> Option<Salt> {
        match self {
            Self::Stored(stored) => Salt::of_verifier(stored.as_ref()?),
            Self::Password(_) => None,
        }
    }
}

/// How a login has ended that was not refused.
pub(super) enum Proof {
    Key(LoginKey),
    /// Nobody has asked for a password.
    None,
    /// It cannot be repeated, for this reason.
    Relayed(String),
    /// The client must not get in: it needs a password, which the proxy cannot check for this reason.
    Missing(String),
}

/// Runs the exchange up to the server's consent. `is_trusted` for a client that needs no password if the server asks for none.
pub(super) async fn authenticate(
    (client, is_trusted): (&mut Socket, bool),
    server: &mut Login,
    (role, written): (&str, Option<&Password>),
    stored: impl Future<Output = Result<Option<String>, Failure>>,
) -> Result<Proof, LoginError> {
    client.send(&server.said.split()).await.map_err(gone)?;
    let method = server.request.0;
    let mut no_relay = NO_RELAY;
    let secret = match written.and_then(|entry| Secret::written(entry, method)) {
        _ if method == ACCEPTED && is_trusted => return Ok(Proof::None),
        _ if !matches!(method, ACCEPTED | MD5) && !server.offers(SCRAM) => {
            Err("uses an authentication method that the proxy cannot repeat".to_owned())
        }
        Some(secret) => Ok(secret),
        None => stored.await.map(Secret::Stored).map_err(|failure| {
            if failure.kind == FailureKind::Busy {
                no_relay = FULL;
            }
            failure.what
        }),
    };
    match (method, &secret) {
        (ACCEPTED, Ok(secret)) => return check(client, role, secret).await,
        (ACCEPTED, Err(why)) => return Ok(Proof::Missing(why.clone())),
        (SASL, Ok(secret)) => return scram(client, server, secret).await,
        _ => {}
    }
    let last = relay(client, server, no_relay).await?;
    Ok(match secret {
        _ if method == CLEARTEXT => Proof::Key(LoginKey::Cleartext(last)),
        Ok(Secret::Password(password)) => {
            Proof::Key(LoginKey::Md5(md5_digits(&password, role).unwrap_or_default()))
        }
        Ok(Secret::Stored(stored)) => match stored.as_deref().and_then(|stored| stored.strip_prefix("md5")) {
            Some(digits) => Proof::Key(LoginKey::Md5(digits.to_owned())),
            None => Proof::Relayed(OTHER_SALT.to_owned()),
        },
        Err(why) => Proof::Relayed(why),
    })
}

/// Checks the password without the server.
pub(super) async fn check(client: &mut Socket, role: &str, secret: &Secret) -> Result<Proof, LoginError> {
    let wrong = || {
        let message = format!("password authentication failed for user \"{role}\"");
        Report::new(
            "28P01",
            &message,
            "The proxy has checked it, because the server asks for none.",
        )
    };
    let salt = match (secret, secret.stored_salt()) {
        (_, Some(salt)) => salt,
        (Secret::Password(_), _) => Salt::new(&nonce()?),
        (Secret::Stored(Some(stored)), _) if let Some(digits) = stored.strip_prefix("md5") => {
            let salt = &nonce()?[..4];
            request(client, MD5, salt).await?;
            let expected = password::md5(digits.as_bytes(), salt) + "\0";
            verify_slices_are_equal(&response(client).await?, expected.as_bytes())
                .map_err(|_unequal| wrong())?;
            return Ok(Proof::Key(LoginKey::Md5(digits.to_owned())));
        }
        _ => return Ok(Proof::Missing("has no valid password for this role".to_owned())),
    };
    let initial = begin_scram(client).await?;
    let (keys, signature) = verify(client, &initial, &salt, secret).await?.ok_or_else(wrong)?;
    request(client, SASL_FINAL, signature.as_bytes()).await?;
    Ok(Proof::Key(LoginKey::Scram(salt, keys)))
}

/// Asks for a password that only the server can check.
pub(super) async fn cleartext(client: &mut Socket) -> Result<Proof, LoginError> {
    request(client, CLEARTEXT, &[]).await?;
    Ok(Proof::Key(LoginKey::Cleartext(response(client).await?)))
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn gone(error: io::Error) -> LoginError {
    match error.kind() {
        io::ErrorKind::InvalidData => Report::MALFORMED.into(),
        _ => LoginError::ClientGone,
    }
}

pub(super) async fn request(client: &mut Socket, code: u32, data: &[u8]) -> Result<(), LoginError> {
    client.say(b'R', &[&code.to_be_bytes(), data]).await.map_err(gone)
}

async fn response(client: &mut Socket) -> Result<Bytes, LoginError> {
    match client.next().await.map_err(gone)? {
        (b'p', content) => Ok(content),
        (b'X', _) => Err(LoginError::ClientGone),
        _ => Err(Report::MALFORMED.into()),
    }
}

fn mechanisms(can_bind: bool) -> Vec<u8> {
    [SCRAM_PLUS, SCRAM, b"\0"][usize::from(!can_bind)..].join(&0)
}

async fn begin_scram(client: &mut Socket) -> Result<Bytes, LoginError> {
    request(client, SASL, &mechanisms(client.binding.is_some())).await?;
    response(client).await
}

/// Challenges the client. Returns its keys and the last message for it; none if its proof is wrong.
async fn verify(
    client: &mut Socket,
    initial: &[u8],
    salt: &Salt,
    secret: &Secret,
) -> Result<Option<(Keys, String)>, LoginError> {
    let (exchange, challenge) = ServerExchange::begin(initial, client.binding.as_deref(), salt, &nonce()?)
        .ok_or(Report::MALFORMED)?;
    request(client, SASL_CONTINUE, challenge.as_bytes()).await?;
    let proof = response(client).await?;
    let verifier = match secret {
        Secret::Stored(stored) => stored.as_deref().and_then(Verifier::parse),
        Secret::Password(password) => derive(password, salt, Verifier::of).await,
    };
    Ok(verifier.and_then(|verifier| exchange.verify(&proof, &verifier)))
}

async fn scram(client: &mut Socket, server: &mut Login, secret: &Secret) -> Result<Proof, LoginError> {
    let initial = begin_scram(client).await?;
    // `y` after an offer to bind means that somebody has removed the offer.
    let is_downgraded = client.binding.is_some() && initial.get(SCRAM.len() + 5) == Some(&b'y');
    let following =
        ClientExchange::following(&initial).filter(|_| !server.offers(SCRAM_PLUS) && !is_downgraded);
    let can_relay = following.is_some();
    let challenge = server.challenge(following).await?;
    let (salt, stored) = (challenge.salt().clone(), secret.stored_salt());
    if matches!(secret, Secret::Stored(_)) && stored.as_ref() != Some(&salt) {
        if can_relay {
            relay(client, server, NO_RELAY).await?;
            return Ok(Proof::Relayed(OTHER_SALT.to_owned()));
        } else if stored.is_some() {
            return Err(NO_RELAY.into());
        }
    }
    let Some((keys, signature)) = verify(client, &initial, &salt, secret).await? else {
        server.prove(&challenge, &Keys::default()).await?;
        return Err(Report::MALFORMED.into());
    };
    server.prove(&challenge, &keys).await?;
    request(client, SASL_FINAL, signature.as_bytes()).await?;
    Ok(Proof::Key(LoginKey::Scram(salt, keys)))
}

/// Passes the messages of any method on. Returns the client's last one.
async fn relay(client: &mut Socket, server: &mut Login, no_relay: Report) -> Result<Bytes, LoginError> {
    // The binding would be to another certificate.
    let hides_binding = server.offers(SCRAM_PLUS) && client.binding != server.socket.binding;
    if hides_binding {
        server.request.1 = mechanisms(false).into();
    }
    let mut last = Bytes::new();
    while server.request.0 != ACCEPTED {
        let code = server.request.0;
        request(client, code, &server.request.1).await?;
        // Some requests have no response.
        last = tokio::select! {
            read = server.read_until(b'R') => { read?; continue }
            response = response(client), if code != SASL_FINAL => response?,
        };
        if hides_binding && code == SASL && last.get(SCRAM.len() + 5) == Some(&b'y') {
            return Err(no_relay.into());
        }
        server.socket.say(b'p', &[&last]).await?;
        server.read_until(b'R').await?;
    }
    Ok(last)
}
