//! Settings of a route that add a step or some state to its requests, such as access rules, files and the cache. They are behind
//! one pointer, so that other routes skip them at once.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::spiffe::IdPattern;
use http::{HeaderName, HeaderValue, Uri};
use ipnet::IpNet;

use super::cache::CacheRules;
use super::files::{BufferSpace, FileRules};
use bellwether_message::claims::{ClaimName, ClaimRule};
use bellwether_message::compression::CompressionRules;
use bellwether_message::cors::CorsRules;
use bellwether_message::edits::HeaderEdits;
use bellwether_message::jwt::{Audiences, BearerToken, IssuerKeys};
use bellwether_message::request_field::RequestField;
use bellwether_message::sign_in::SignInPage;
use bellwether_message::users::UserFile;
use bellwether_remote::jwks::JwksSource;
use bellwether_route::addresses::Addresses;

/// Edge settings of a route.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct EdgeRules {
    /// Ways into the route, of which one is enough; none if the route is open.
    pub allow: Option<Arc<[AccessRule]>>,
    /// Limit of request bodies in place of the listener's. The inner none is `off`.
    pub max_body: Option<Option<u64>>,
    /// Settings of CORS.
    pub cors: Option<CorsRules>,
    /// Settings of compression.
    pub compression: Option<CompressionRules>,
    /// True if gRPC-Web calls are translated to gRPC.
    pub grpc_web: bool,
    /// Use of the route's fallback as an error page.
    pub error_page: Option<ErrorPage>,
    /// True if the route can lead to a cluster with a sticky cookie.
    pub is_sticky: bool,
    /// True on the route to a login service. That decides for this proxy, so it is no further hop for proxy authentication.
    pub is_to_login_service: bool,
    /// Folder that is asked before the action. Without a cluster, the action is a direct response that is never sent.
    pub files: Option<Arc<FileRules>>,
    /// Space for requests, if they are buffered.
    pub request_buffer: Option<Arc<BufferSpace>>,
    /// Space for responses, if they are buffered.
    pub response_buffer: Option<Arc<BufferSpace>>,
    /// Fields that the route's templates use.
    pub fields: Vec<RequestField>,
    /// Value of `rewrite.https_redirects`.
    pub has_https_redirects: bool,
    /// Value of `cache`.
    pub cache: Option<Box<CacheRules>>,
}

impl EdgeRules {
    /// True if `allow` neither admits nor refuses this client by its address and certificate alone.
    pub fn asks_for_login(&self, client: IpAddr, peer: Option<&str>) -> bool {
        let entries = self.allow.as_deref().unwrap_or_default();
        let first = entries.iter().find(|entry| entry.admits_connection(client, peer));
        first.is_some_and(AccessRule::needs_request)
    }
}

/// An entry of `allow`. All its conditions must hold.
#[derive(Debug)]
pub struct AccessRule {
    /// Allowed addresses.
    pub networks: AllowedNetworks,
    /// Patterns, one of which must match the SPIFFE ID of the client; none if it needs no ID.
    pub peers: Option<Box<[IdPattern]>>,
    /// Basic authentication.
    pub users: Option<PasswordRule>,
    /// Bearer tokens.
    pub jwt: Option<TokenRule>,
    /// Forward authentication.
    pub login: Option<LoginService>,
}

impl AccessRule {
    /// True if the conditions on the client's address and on its SPIFFE ID hold.
    pub fn admits_connection(&self, client: IpAddr, peer: Option<&str>) -> bool {
        self.networks.admit(client) && self.admits_peer(peer)
    }

    fn admits_peer(&self, peer: Option<&str>) -> bool {
        self.peers
            .as_ref()
            .is_none_or(|peers| IdPattern::any_matches(peers, peer))
    }

    /// True if there is a condition that only a request can meet.
    pub const fn needs_request(&self) -> bool {
        self.users.is_some() || self.jwt.is_some() || self.login.is_some()
    }

    /// Headers in which this entry tells the service who the client is.
    pub fn identity_headers(&self) -> impl Iterator<Item = &HeaderName> {
        let claims = self.jwt.iter().flat_map(|jwt| &jwt.headers).map(|(name, _)| name);
        claims.chain(self.login.iter().flat_map(|login| &login.copy))
    }
}

/// Networks from which clients may come.
#[derive(Debug, PartialEq)]
pub enum AllowedNetworks {
    /// Every client.
    Any,
    /// A short list, as it is written.
    Short(Box<[Addresses]>),
    /// A long list, prepared for binary search.
    Long {
        /// The entries that are files.
        files: Box<[Addresses]>,
        /// The others in ascending order, without those that lie within another.
        blocks: Box<[IpNet]>,
    },
}

impl AllowedNetworks {
    /// Length up to which a list stays as written, because reading it is as quick as a search.
    pub const SHORT: usize = 32;

    /// Admits the clients that one of these entries has.
    pub fn new(entries: Vec<Addresses>) -> Self {
        if entries.len() <= Self::SHORT {
            return Self::Short(entries.into());
        }
        let mut files = Vec::new();
        let mut blocks = Vec::new();
        for entry in entries {
            match entry {
                Addresses::Fixed(block) => blocks.push(block),
                Addresses::File(_) if files.contains(&entry) => {}
                Addresses::File(_) => files.push(entry),
            }
        }
        blocks.sort_unstable_by_key(|block| (block.network(), block.prefix_len()));
        blocks.dedup_by(|later, earlier| earlier.contains(&*later));
        Self::Long {
            files: files.into(),
            blocks: blocks.into(),
        }
    }

    /// True unless every client is admitted.
    pub const fn restricts(&self) -> bool {
        !matches!(self, Self::Any)
    }

    /// The entries; none if every client is admitted.
    pub fn listed(&self) -> Option<Vec<Addresses>> {
        match self {
            Self::Any => None,
            Self::Short(entries) => Some(entries.to_vec()),
            Self::Long { files, blocks } => {
                let blocks = blocks.iter().copied().map(Addresses::Fixed);
                Some(files.iter().cloned().chain(blocks).collect())
            }
        }
    }

    /// True if a client may come from this address. IPv4 clients of a dual-stack socket count as IPv4.
    pub fn admit(&self, client: IpAddr) -> bool {
        match self {
            Self::Any => true,
            Self::Short(entries) => entries.iter().any(|entry| entry.contains(client)),
            Self::Long { files, blocks } => {
                let client = client.to_canonical();
                let after = blocks.partition_point(|block| block.network() <= client);
                blocks[..after]
                    .last()
                    .is_some_and(|block| block.contains(&client))
                    || files.iter().any(|file| file.contains(client))
            }
        }
    }
}

/// Settings of basic authentication.
#[derive(Debug)]
pub struct PasswordRule {
    /// Name of the file, as written.
    pub name: String,
    /// Content of the file.
    pub file: Arc<UserFile>,
}

impl PasswordRule {
    /// Value of `WWW-Authenticate`. All routes have one realm, so that a browser asks once for a site.
    pub const CHALLENGE: HeaderValue =
        HeaderValue::from_static("Basic realm=\"restricted\", charset=\"UTF-8\"");
}

/// Settings of bearer tokens.
#[derive(Debug)]
pub struct TokenRule {
    /// Keys of the issuer.
    pub keys: TokenKeys,
    /// Required issuer.
    pub issuer: String,
    /// Accepted audiences.
    pub audiences: Audiences,
    /// Types, of which a token must have one; none for the general ones.
    pub types: Option<Vec<String>>,
    /// Conditions on claims, all of which must hold.
    pub require: Vec<ClaimRule>,
    /// Headers that are set from claims.
    pub headers: Vec<(HeaderName, ClaimName)>,
}

/// Keys of an issuer.
#[derive(Debug)]
pub enum TokenKeys {
    /// Fetched from an address.
    Fetched(Arc<JwksSource>),
    /// Read from a file, and replaced when that changes.
    File(Arc<IssuerKeys>),
}

impl TokenRule {
    /// Checks that a token is valid here, apart from its signature.
    ///
    /// # Errors
    /// A description for the client.
    pub fn check(&self, token: &BearerToken<'_>, since_epoch: Duration) -> Result<(), &'static str> {
        if self.issuer.trim().is_empty() {
            return Err("the token is from another issuer");
        }
        token.check_claims(&self.issuer, &self.audiences, since_epoch.as_secs_f64())?;
        token.check_type(self.types.as_deref())
    }

    /// Checks that a valid token has the required claims.
    ///
    /// # Errors
    /// A description for the client.
    pub fn permits(&self, token: &BearerToken<'_>) -> Result<(), String> {
        self.require.iter().try_for_each(|rule| rule.check(token))
    }
}

/// Settings of forward authentication.
#[derive(Debug)]
pub struct LoginService {
    /// Name of the cluster.
    pub cluster: String,
    /// Index of the route to that cluster, which no listener has.
    pub route: u32,
    /// Path and query of the request.
    pub target: Uri,
    /// Headers of the response that the route's service gets.
    pub copy: Box<[HeaderName]>,
    /// `Host` of the request, in place of the client's.
    pub host: Option<HeaderValue>,
    /// Page to which a 401 sends browsers.
    pub sign_in: Option<SignInPage>,
    /// What is special about the request; none if the service is asked in the usual way.
    pub question: Option<LoginQuestion>,
}

/// `method` and `headers` of `forward_auth`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LoginQuestion {
    /// Method of the question.
    pub method: http::Method,
    /// Changes to its headers.
    pub headers: HeaderEdits,
}

/// Statuses at which the direct response of a fallback replaces the body.
#[derive(Debug, PartialEq)]
pub struct ErrorPage {
    /// Statuses that get the page.
    pub statuses: Box<[RangeInclusive<u16>]>,
    /// True if not only browsers get the page.
    pub is_for_all: bool,
}
