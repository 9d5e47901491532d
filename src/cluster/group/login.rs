//! Authentication at the members of an etcd that has users.
//!
//! With authentication on, etcd 3.4.42, 3.5.28, 3.6 and later report their status only to users. A member is asked without a
//! token until it refuses that, so authentication can be switched on and off at any time. All members accept the same tokens, so
//! one is enough.
//!
//! Invariant: a password is sent only to members, and at most once per [`PAUSE`], because comparing it is slow by design.

use std::fmt;
use std::time::Duration;

use bellwether_core::Moment;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Uri, header};
use parking_lot::Mutex;
use serde_json::json;

use super::database::DatabaseSettings;
use super::question::{FactLocation, Language, MemberAnswer, Question};
pub use super::user::Login;
use bellwether_message::protobuf;

/// Least time between two logins.
pub(crate) const PAUSE: Duration = Duration::from_secs(5);

/// Reaction to a refused question.
#[derive(Debug)]
pub enum LoginReaction {
    /// Repeat the question with this token.
    Again(HeaderValue),
    /// Ask this question, which returns a token.
    LogIn(Box<Question>),
    /// Give up: a login has not helped.
    Nothing,
}

impl Login {
    /// Creates a login for this user.
    pub fn new(name: &str, password: &str) -> Self {
        Self {
            name: name.into(),
            password: password.into(),
            state: Mutex::default(),
            database: None,
        }
    }

    /// Creates the login of a question that goes to databases.
    pub fn to_database(settings: DatabaseSettings) -> Self {
        let named = Self::new(settings.user.as_deref().unwrap_or_default(), "");
        Self {
            database: Some(settings.into()),
            ..named
        }
    }

    /// Token for questions, if there is one.
    pub fn token(&self) -> Option<HeaderValue> {
        self.state.lock().token.clone()
    }

    /// Decides about a question that was refused although it had the token `brought`.
    pub fn next(&self, question: &Question, brought: Option<&HeaderValue>, now: Moment) -> LoginReaction {
        let mut state = self.state.lock();
        if let Some(token) = state.token.clone().filter(|token| brought != Some(token)) {
            return LoginReaction::Again(token);
        }
        if state.last.is_some_and(|last| now < last.plus(PAUSE)) {
            return LoginReaction::Nothing;
        }
        state.last = Some(now);
        LoginReaction::LogIn(Box::new(self.question(question)))
    }

    /// Stores the token from the answer to a login, and returns it.
    pub fn learn(&self, language: Language, answer: &MemberAnswer) -> Option<HeaderValue> {
        let place = match language {
            Language::Http => FactLocation::json("/token"),
            Language::Grpc => FactLocation::json("/2"),
        };
        let token = answer.at(&place).filter(|_| answer.status.is_success())?;
        let mut token = HeaderValue::try_from(token).ok()?;
        token.set_sensitive(true);
        self.state.lock().token = Some(token.clone());
        Some(token)
    }

    /// Creates the question for a token, `Auth.Authenticate`: `AuthenticateRequest { name = 1, password = 2 }`.
    fn question(&self, like: &Question) -> Question {
        let (path, body) = match like.language {
            Language::Http => {
                let who = json!({ "name": &*self.name, "password": &*self.password });
                ("/v3/auth/authenticate", who.to_string().into())
            }
            Language::Grpc => {
                let fields = [protobuf::text(&self.name), protobuf::text_in(2, &self.password)];
                ("/etcdserverpb.Auth/Authenticate", Bytes::from(fields.concat()))
            }
        };
        Question {
            method: Method::POST,
            path: Uri::from_static(path),
            body,
            ..like.clone()
        }
    }
}

/// Header field for the token.
pub const fn field(language: Language) -> HeaderName {
    match language {
        Language::Http => header::AUTHORIZATION,
        Language::Grpc => HeaderName::from_static("token"),
    }
}

/// Shows the name without the password.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.database {
            Some(database) => database.fmt(f),
            None => write!(f, "Login({})", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, StatusCode};

    use super::super::presets::{Preset, etcd_call};
    use super::*;
    use bellwether_message::grpc::GrpcCode;
    use bellwether_message::protobuf::testing::part;

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(100 + seconds))
    }

    fn asked(next: LoginReaction) -> (String, Bytes) {
        match next {
            LoginReaction::LogIn(question) => (question.path.to_string(), question.body),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_token_is_asked_for_once_and_serves_all_members() {
        let login = Login::new("root", "secret");
        let question = Preset::Etcd.question();
        assert_eq!(login.token(), None);
        let (path, body) = asked(login.next(&question, None, at(0)));
        assert_eq!(path, "/v3/auth/authenticate");
        assert_eq!(body, r#"{"name":"root","password":"secret"}"#);
        // Another member refuses at the same moment.
        assert!(matches!(
            login.next(&question, None, at(0)),
            LoginReaction::Nothing
        ));
        let wrong = r#"{"error":"etcdserver: authentication failed","code":3}"#;
        let wrong = MemberAnswer::new(StatusCode::BAD_REQUEST, HeaderMap::new(), wrong.as_bytes());
        assert_eq!(login.learn(Language::Http, &wrong), None);
        let right = r#"{"header":{"revision":"1"},"token":"abc.12"}"#;
        let right = MemberAnswer::new(StatusCode::OK, HeaderMap::new(), right.as_bytes());
        let token = login.learn(Language::Http, &right);
        assert_eq!(token.as_ref().map(HeaderValue::as_bytes), Some(&b"abc.12"[..]));
        assert_eq!(login.token(), token);
        assert!(matches!(
            login.next(&question, None, at(1)),
            LoginReaction::Again(_)
        ));
        // The token has expired.
        assert!(matches!(
            login.next(&question, token.as_ref(), at(1)),
            LoginReaction::Nothing
        ));
        assert!(matches!(
            login.next(&question, token.as_ref(), at(6)),
            LoginReaction::LogIn(_)
        ));
        assert_eq!(format!("{login:?}"), "Login(root)");
    }

    #[test]
    fn the_same_is_said_over_grpc() {
        let login = Login::new("root", "secret");
        let (path, body) = asked(login.next(&etcd_call(), None, at(0)));
        assert_eq!(path, "/etcdserverpb.Auth/Authenticate");
        assert_eq!(body, [part(1, b"root"), part(2, b"secret")].concat());
        let answer = [part(1, b""), part(2, b"abc.12")].concat();
        let answer = MemberAnswer::of_call(GrpcCode::OK, HeaderMap::new(), answer.into());
        assert!(login.learn(Language::Grpc, &answer).is_some());
    }
}
