//! Settings of a route for clients at the edge. They are behind one pointer, so that other routes skip them at once.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::spiffe::IdPattern;
use http::{HeaderName, HeaderValue, Uri};
use ipnet::IpNet;

use bellwether_message::claims::{ClaimName, ClaimRule};
use bellwether_message::compression::CompressionRules;
use bellwether_message::cors::CorsRules;
use bellwether_message::jwt::{Audiences, BearerToken, IssuerKeys};
use bellwether_message::sign_in::SignInPage;
use bellwether_message::users::UserFile;
use bellwether_remote::jwks::JwksSource;
use bellwether_route::live_addresses::{covers, is_reference, referenced};

/// Edge settings of a route.
#[derive(Debug, Default)]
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
}

impl EdgeRules {
    /// True if `allow` neither admits nor refuses this client by its address and certificate alone.
    pub fn asks_for_login(&self, client: IpAddr, peer: Option<&str>) -> bool {
        let entries = self.allow.as_deref().unwrap_or_default();
        let first = entries.iter().find(|entry| entry.admits_indexed(client, peer));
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

    /// The same, and quicker for an entry whose networks are [indexed](AllowedNetworks::indexed).
    pub fn admits_indexed(&self, client: IpAddr, peer: Option<&str>) -> bool {
        self.networks.admit_indexed(client) && self.admits_peer(peer)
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

/// Networks from which clients may come; none for all. Those of a snapshot are [indexed](Self::indexed).
#[derive(Debug, PartialEq)]
pub struct AllowedNetworks(pub Option<Box<[IpNet]>>);

impl AllowedNetworks {
    /// Length up to which a list stays as written, because reading it is as quick as a search.
    pub const SHORT: usize = 32;

    /// Prepares a list for binary search: a long one is sorted, loses the networks that lie within others, and ends with a mark
    /// that admits nobody. [`Self::listed`] leaves the mark out. References to files of addresses come first.
    pub fn indexed(networks: impl IntoIterator<Item = IpNet>) -> Self {
        let mut networks: Vec<_> = networks.into_iter().collect();
        if networks.len() > Self::SHORT {
            networks.sort_unstable_by_key(|network| {
                (!is_reference(network), network.network(), network.prefix_len())
            });
            networks.dedup_by(|later, earlier| earlier.contains(&*later));
        }
        if networks.len() > Self::SHORT {
            networks.push(Self::mark(networks.len()));
        }
        Self(Some(networks.into()))
    }

    /// Tells a sorted list from one that a program has built or extended, for which the released type has no field. No client has
    /// this address, because those that are mapped count as IPv4.
    fn mark(length: usize) -> IpNet {
        IpAddr::from(Ipv4Addr::from_bits(length as u32).to_ipv6_mapped()).into()
    }

    /// The networks, if they are prepared for binary search.
    fn sorted(&self) -> Option<&[IpNet]> {
        let (last, networks) = self.0.as_ref()?.split_last()?;
        (networks.len() > Self::SHORT && *last == Self::mark(networks.len())).then_some(networks)
    }

    /// The networks; none for all.
    pub fn listed(&self) -> Option<&[IpNet]> {
        self.sorted().or(self.0.as_deref())
    }

    /// [`Self::admit`], in logarithmic time if the list is from [`Self::indexed`].
    pub fn admit_indexed(&self, client: IpAddr) -> bool {
        let Some(networks) = self.sorted() else {
            return self.admit(client);
        };
        let client = client.to_canonical();
        let (files, networks) =
            networks.split_at(networks.iter().take_while(|entry| is_reference(entry)).count());
        if files.iter().any(|file| referenced(file, client)) {
            return true;
        }
        let after = networks.partition_point(|network| network.network() <= client);
        networks[..after]
            .last()
            .is_some_and(|network| network.contains(&client))
    }

    /// True if a client may come from this address. IPv4 clients of a dual-stack socket count as IPv4.
    pub fn admit(&self, client: IpAddr) -> bool {
        self.0
            .as_ref()
            .is_none_or(|networks| networks.iter().any(|entry| covers(entry, client)))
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
}

/// Statuses at which the direct response of a fallback replaces the body.
#[derive(Debug, PartialEq)]
pub struct ErrorPage {
    /// Statuses that get the page.
    pub statuses: Box<[RangeInclusive<u16>]>,
    /// True if the page has no status of its own.
    pub keeps_status: bool,
    /// True if the page is an HTML file without a configured type.
    pub is_html: bool,
}
