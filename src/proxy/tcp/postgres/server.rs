//! The proxy's side of a login to a server.

use std::io;

use bellwether_postgres::frame::{self, Message};
use bellwether_postgres::password::{self, Challenge, ClientExchange, Keys, SCRAM_PLUS};
use bellwether_postgres::startup::Startup;
use bellwether_postgres::{Greeting, LoginValues, Report};
use bytes::{Buf as _, Bytes, BytesMut};

use super::credentials::Credentials;
use super::socket::{MAX_LOGIN_MESSAGE, Socket};
use bellwether_net::Io;
use bellwether_remote::Password;

// Codes of `Authentication` messages.
pub(super) const ACCEPTED: u32 = 0;
pub(super) const CLEARTEXT: u32 = 3;
pub(super) const MD5: u32 = 5;
pub(super) const SASL: u32 = 10;
pub(super) const SASL_CONTINUE: u32 = 11;
pub(super) const SASL_FINAL: u32 = 12;

const OTHER_METHOD: Report = Report::fixed(
    "28000",
    "the server asks for another kind of login than the first one did",
    "Give all members the same pg_hba.conf, and connect again.",
);

const OLD_PASSWORD: Report = Report::fixed(
    "28P01",
    "the password of this role has changed since the session began",
    "Connect again.",
);

pub(super) enum LoginError {
    /// The server takes nobody.
    Unavailable(io::Error),
    /// Content of the `ErrorResponse` for this client.
    Refused(Bytes),
    ClientGone,
}

impl From<io::Error> for LoginError {
    fn from(error: io::Error) -> Self {
        Self::Unavailable(error)
    }
}

impl From<Report> for LoginError {
    fn from(report: Report) -> Self {
        let mut message = BytesMut::new();
        report.write_fatal(&mut message);
        Self::Refused(message.freeze().slice(5..))
    }
}

fn unexpected() -> LoginError {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the server has broken the protocol of the login",
    )
    .into()
}

pub(super) fn nonce() -> io::Result<[u8; 18]> {
    let mut nonce = [0; 18];
    aws_lc_rs::rand::fill(&mut nonce).map_err(io::Error::other)?;
    Ok(nonce)
}

/// A login that has begun.
pub(super) struct Login {
    pub(super) socket: Socket,
    /// Code and data of the last `Authentication` message.
    pub(super) request: (u32, Bytes),
    /// All other messages, which the client gets from its first server.
    pub(super) said: BytesMut,
    pub(super) greeting: Greeting,
}

impl Login {
    pub(super) async fn begin(io: Io, startup: &Startup) -> Result<Self, LoginError> {
        let mut login = Self {
            socket: Socket::new(io),
            request: Default::default(),
            said: BytesMut::new(),
            greeting: Greeting::default(),
        };
        login.socket.send(startup.packet()).await?;
        login.read_until(b'R').await?;
        Ok(login)
    }

    /// Cancel safe.
    pub(super) async fn read_until(&mut self, wanted: u8) -> Result<(), LoginError> {
        loop {
            let (kind, mut content) = self.socket.next().await?;
            match kind {
                // It starts, stops or has crashed.
                b'E' if matches!(frame::field(&content, b'C'), b"57P01" | b"57P02" | b"57P03") => {
                    return Err(
                        io::Error::other(String::from_utf8_lossy(frame::field(&content, b'M'))).into(),
                    );
                }
                b'E' => return Err(LoginError::Refused(content)),
                b'R' if kind == wanted && content.len() >= 4 => self.request = (content.get_u32(), content),
                b'v' | b'N' | b'S' | b'K' | b'Z' if self.said.len() < MAX_LOGIN_MESSAGE => {
                    let start = self.said.len();
                    frame::write(&mut self.said, kind, &[&content]);
                    if let Ok(Some(message)) = Message::first(&self.said[start..], MAX_LOGIN_MESSAGE) {
                        self.greeting.note(message);
                    }
                }
                _ => return Err(unexpected()),
            }
            if kind == wanted {
                return Ok(());
            }
        }
    }

    async fn answer(&mut self, parts: &[&[u8]]) -> Result<(), LoginError> {
        self.socket.say(b'p', parts).await?;
        self.read_until(b'R').await
    }

    pub(super) fn offers(&self, mechanism: &[u8]) -> bool {
        self.request.0 == SASL
            && self
                .request
                .1
                .split(|byte| *byte == 0)
                .any(|offered| offered == mechanism)
    }

    /// Begins SCRAM, with an exchange of its own unless it is given one.
    pub(super) async fn challenge(&mut self, given: Option<ClientExchange>) -> Result<Challenge, LoginError> {
        let exchange = match given {
            Some(exchange) => exchange,
            None => ClientExchange::new(
                &nonce()?,
                self.socket.binding.clone().filter(|_| self.offers(SCRAM_PLUS)),
            ),
        };
        self.answer(&[&exchange.first()]).await?;
        exchange
            .challenge(&self.request.1)
            .filter(|_| self.request.0 == SASL_CONTINUE)
            .ok_or_else(unexpected)
    }

    pub(super) async fn prove(&mut self, challenge: &Challenge, keys: &Keys) -> Result<(), LoginError> {
        let (proof, signature) = challenge.prove(keys);
        self.answer(&[proof.as_bytes()]).await?;
        if self.request != (SASL_FINAL, signature.into()) {
            return Err(unexpected());
        }
        self.read_until(b'R').await
    }

    /// Gives a wrong password, if the server asks for one.
    pub(super) async fn fail(&mut self) -> Result<(), LoginError> {
        match self.request.0 {
            SASL => {
                let challenge = self.challenge(None).await?;
                self.prove(&challenge, &Keys::default()).await
            }
            MD5 => self.answer(&[b"md5\0"]).await,
            _ => Ok(()),
        }
    }

    /// Logs in without the client.
    pub(super) async fn repeat(
        &mut self,
        credentials: &Credentials,
        (role, written): (&str, Option<&Password>),
    ) -> Result<(), LoginError> {
        match self.request.0 {
            ACCEPTED => {}
            SASL if credentials.has_proof() => {
                let challenge = self.challenge(None).await?;
                let keys = credentials
                    .scram(challenge.salt(), written)
                    .await
                    .ok_or(OLD_PASSWORD)?;
                self.prove(&challenge, &keys).await?;
            }
            MD5 if let Some(digits) = credentials.md5(role, written) => {
                self.answer(&[password::md5(digits.as_bytes(), &self.request.1).as_bytes(), &[0]])
                    .await?;
            }
            CLEARTEXT if let Some(password) = credentials.cleartext() => self.answer(&[&password]).await?,
            _ => return Err(OTHER_METHOD.into()),
        }
        self.finish().await
    }

    /// Reads the settings that the finished login has got. A role that may not see them does without.
    pub(super) async fn read_values(&mut self) -> io::Result<()> {
        self.socket
            .say(b'Q', &[LoginValues::QUERY.as_bytes(), &[0]])
            .await?;
        let mut values = Some(LoginValues::default());
        loop {
            match (self.socket.next().await?, &mut values) {
                ((b'D', row), Some(values)) => values.add(&row),
                ((b'E', _), _) => values = None,
                ((b'Z', _), _) => break,
                _ => {}
            }
        }
        self.greeting.login = values.map(Into::into);
        Ok(())
    }

    /// Waits until the server is ready for a query.
    pub(super) async fn finish(&mut self) -> Result<(), LoginError> {
        if self.request.0 != ACCEPTED {
            return Err(unexpected());
        }
        self.read_until(b'Z').await
    }
}
