//! Access rules: addresses, files of users, login services and tokens.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue, Uri};
use ipnet::IpNet;

use crate::access_files::{AccessFile, AccessKind, LiveEntries};
use crate::compile::sharing::once;
use crate::compile::{CompileContext, tls};
use bellwether_config::access_files::AccessText;
use bellwether_config::edge::{AllowEntry, AllowList, ForwardAuth, Jwt};
use bellwether_config::units::{AddressItem, FilePath};
use bellwether_config::{Diagnostic, Document, Many, Sp};
use bellwether_core::spiffe::IdPattern;
use bellwether_message::claims::{ClaimName, ClaimRule};
use bellwether_message::edits::HeaderEdits;
use bellwether_message::jwt::{Audiences, BearerToken, IssuerKeys};
use bellwether_message::path;
use bellwether_message::session::Keyring;
use bellwether_message::sign_in::SignInPage;
use bellwether_message::users::{BadUserLine, UserFile};
use bellwether_net::tls::Alpn;
use bellwether_remote::jwks::JwksSource;
use bellwether_remote::{Server, Url};
use bellwether_route::addresses::{AddressUse, Addresses};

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
    pub(crate) const SHORT: usize = 32;

    /// Admits the clients that one of these entries has.
    pub(crate) fn new(entries: Vec<Addresses>) -> Self {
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

/// Greatest number of bad lines that are reported for one file.
const MAX_REPORTED: usize = 10;
const EXPECTED_KEYS: &str = "save what the issuer's `jwks_uri` returns: JSON with a list `keys`";

/// Clusters of login services, each once. Their routes follow those of the file, in this order.
pub(crate) fn login_clusters(document: &Document) -> Vec<&Sp<String>> {
    let logins = document.effective.logins();
    let by_name: BTreeMap<_, _> = logins
        .map(|login| (&login.cluster.value, &login.cluster))
        .collect();
    by_name.into_values().collect()
}

/// Compiles a list of networks.
pub(crate) fn networks(written: Option<&Many<AddressItem>>, cx: &mut CompileContext<'_>) -> AllowedNetworks {
    written.map_or(AllowedNetworks::Any, |networks| {
        AllowedNetworks::new(cx.access_files.entries(networks, AddressUse::Admits))
    })
}

/// Compiles patterns for SPIFFE IDs.
pub(crate) fn peers(written: &Many<String>) -> Vec<IdPattern> {
    written
        .iter()
        .map(|pattern| IdPattern(pattern.as_str().into()))
        .collect()
}

/// Compiles the entries of `allow`, once for all routes that inherit them.
pub(crate) fn rules(written: &Sp<AllowList<AllowEntry>>, cx: &mut CompileContext<'_>) -> Arc<[AccessRule]> {
    once(
        cx,
        |shared| &mut shared.access_rules,
        written.span,
        |cx| {
            let rules = written.0.iter().filter_map(|entry| rule(entry, cx)).collect();
            cx.shared.running_or(join_addresses(rules).into())
        },
    )
}

/// In a long list, makes one entry of neighbours that differ only in their addresses. Others keep their order, because the first
/// entry that admits a client says who it is.
fn join_addresses(rules: Vec<AccessRule>) -> Vec<AccessRule> {
    if rules.len() <= AllowedNetworks::SHORT {
        return rules;
    }
    let can_join = |rule: &AccessRule| rule.networks.restricts() && !rule.needs_request();
    let mut joined = Vec::new();
    let mut rules = rules.into_iter().peekable();
    while let Some(mut rule) = rules.next() {
        if can_join(&rule) {
            let alike =
                std::iter::from_fn(|| rules.next_if(|next| can_join(next) && next.peers == rule.peers));
            let mut networks = rule.networks.listed().unwrap_or_default();
            for next in alike {
                networks.extend(next.networks.listed().unwrap_or_default());
            }
            rule.networks = AllowedNetworks::new(networks);
        }
        joined.push(rule);
    }
    joined
}

/// Compiles an entry; none if any of its conditions has an error.
fn rule(written: &AllowEntry, cx: &mut CompileContext<'_>) -> Option<AccessRule> {
    let users = written.users.as_ref().map(|file| users(file, cx).ok_or(()));
    let jwt = written.jwt.as_ref().map(|jwt| token(jwt, cx).ok_or(()));
    let login = written
        .forward_auth
        .as_ref()
        .map(|auth| login(auth, cx).ok_or(()));
    Some(AccessRule {
        networks: networks(written.client_ip.as_deref(), cx),
        peers: written.peers.as_ref().map(|written| peers(written).into()),
        users: users.transpose().ok()?,
        jwt: jwt.transpose().ok()?,
        login: login.transpose().ok()?,
    })
}

fn users(written: &Sp<FilePath>, cx: &mut CompileContext<'_>) -> Option<PasswordRule> {
    let file = match cx.access_files.get(AccessKind::Users, &written.path) {
        Some(file) => file,
        None => {
            let text = read(written, "use `forward_auth` for this many users", check_users, cx)?;
            let secret = Keyring::secret().ok()?;
            let new = || AccessFile::of_users(&written.path, &written.written, &text, &secret);
            cx.access_files.add(AccessKind::Users, &written.path, new)
        }
    };
    let LiveEntries::Users(users) = file.live() else {
        return None;
    };
    Some(PasswordRule {
        name: written.written.clone(),
        file: Arc::clone(users),
    })
}

/// Reports the mistakes in a file of users; none if there is an error.
fn check_users(written: &Sp<FilePath>, text: &str, cx: &mut CompileContext<'_>) -> Option<()> {
    let (file, bad_lines) = UserFile::parse_usable(text, &[]);
    if !bad_lines.is_empty() {
        for bad in bad_lines.iter().take(MAX_REPORTED) {
            cx.out.push(bad_line(written, bad));
        }
        return None;
    }
    if let Some(user) = file.with_md5().next() {
        let message = format!(
            "`{}` has MD5 hashes (apr1), which are quick to crack",
            written.written
        );
        let warning = Diagnostic::warning("W0632", message).at(written.span, "");
        cx.out.push(warning.help(set_again(written, user)));
    }
    Some(())
}

/// Text of an access file; none if it cannot be read, or fails `check`. `if_large` is the advice for one that is too large.
fn read(
    written: &Sp<FilePath>,
    if_large: &str,
    check: fn(&Sp<FilePath>, &str, &mut CompileContext<'_>) -> Option<()>,
    cx: &mut CompileContext<'_>,
) -> Option<AccessText> {
    let recording = &cx.document.recording;
    let content = recording.access_content(&written.path);
    let text = content.text();
    if let Ok(bytes) = content.bytes() {
        recording.note(&written.path, bytes);
    }
    let why = match &text {
        Ok(plain) => return check(written, plain, cx).map(|()| text),
        Err(why)
            if content
                .bytes()
                .is_err_and(|error| error.kind() == ErrorKind::FileTooLarge) =>
        {
            format!("{why}; {if_large}")
        }
        Err(why) => why.clone(),
    };
    let message = format!("the file `{}` cannot be used", written.written);
    cx.error("E0601", message, written.span, &why);
    None
}

fn set_again(file: &FilePath, user: &str) -> String {
    format!(
        "set the password again: htpasswd -B {} {}",
        shell_word(&file.path.to_string_lossy()),
        shell_word(user)
    )
}

fn bad_line(file: &Sp<FilePath>, bad: &BadUserLine) -> Diagnostic {
    let help = match &bad.user {
        Some(user) => set_again(file, user),
        None => "remove that line from the file".to_owned(),
    };
    Diagnostic::error(
        "E0631",
        format!("line {} of `{}` {}", bad.line, file.written, bad.why),
    )
    .at(file.span, "")
    .help(help)
}

/// Quotes a word of a command that an operator may paste into a shell.
fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_alphanumeric() || "/._-@".contains(c)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace(char::is_control, "?").replace('\'', "'\\''"))
}

fn token(written: &Sp<Jwt>, cx: &mut CompileContext<'_>) -> Option<TokenRule> {
    let keys = match &written.jwks_file {
        Some(file) => TokenKeys::File(key_file(file, cx)?),
        None => TokenKeys::Fetched(Arc::new(key_source(written, cx)?)),
    };
    let values = |list: &Many<String>| list.iter().map(|value| value.value.clone()).collect();
    let require = written.require.iter().flat_map(|map| map.iter());
    let require = require.map(|(claim, wanted)| ClaimRule {
        claim: ClaimName(claim.value.clone()),
        any_of: wanted.0.any_of.as_deref().map(values),
        all_of: wanted.0.all_of.as_deref().map(values),
    });
    let headers = written.headers.iter().flat_map(|map| map.iter());
    let headers = headers.map(|(name, claim)| Some((name.parse().ok()?, ClaimName(claim.value.clone()))));
    Some(TokenRule {
        keys,
        issuer: written.issuer.value.clone(),
        audiences: Audiences {
            names: written.audience.as_deref().map(names).unwrap_or_default(),
            is_optional: written.audience_optional.value,
        },
        types: written.types.as_deref().map(names),
        require: require.collect(),
        headers: headers.collect::<Option<_>>()?,
    })
}

fn key_file(written: &Sp<FilePath>, cx: &mut CompileContext<'_>) -> Option<Arc<IssuerKeys>> {
    let file = match cx.access_files.get(AccessKind::Keys, &written.path) {
        Some(file) => file,
        None => {
            let text = read(written, EXPECTED_KEYS, check_keys, cx)?;
            let new = || AccessFile::of_keys(&written.path, &written.written, &text);
            cx.access_files.add(AccessKind::Keys, &written.path, new)
        }
    };
    let LiveEntries::Keys(keys) = file.live() else {
        return None;
    };
    Some(Arc::clone(keys))
}

/// Reports the mistakes in a file of keys; none if there is an error.
fn check_keys(written: &Sp<FilePath>, text: &str, cx: &mut CompileContext<'_>) -> Option<()> {
    let keys = match text.trim() {
        "" => Some(IssuerKeys::default()),
        json => IssuerKeys::parse(json.as_bytes()),
    };
    let Some(keys) = keys else {
        let message = format!("`{}` is not a key set", written.written);
        cx.error("E0602", message, written.span, EXPECTED_KEYS);
        return None;
    };
    if keys.is_empty() {
        let message = format!("`{}` has no public key for signatures", written.written);
        let warning = Diagnostic::warning("W0631", message).at(written.span, "no token is accepted");
        cx.out.push(
            warning.help("keys of RSA, P-256, P-384, P-521 and Ed25519 can be used; shared secrets cannot"),
        );
    }
    Some(())
}

fn key_source(written: &Jwt, cx: &mut CompileContext<'_>) -> Option<JwksSource> {
    let jwks = written.jwks.as_ref()?;
    let Ok(url) = Url::http(&jwks.0) else {
        let label = "use `https://` or `http://`, a valid host and port, and no password";
        cx.error(
            "E0306",
            "keys cannot be fetched from this address",
            jwks.span,
            label,
        );
        return None;
    };
    let tls = if url.is_tls {
        Some(tls::wanted(
            &format!("jwks {url}"),
            &written.tls,
            jwks.span,
            &[Alpn::Http1],
            cx,
        )?)
    } else if written.tls.is_written() {
        cx.error(
            "E0209",
            "`tls` has no effect on an `http` address",
            written.tls.key,
            "use an `https://` URL for `jwks`",
        );
        return None;
    } else {
        None
    };
    if written.tls.insecure_skip_verify.value {
        cx.out.push(
            Diagnostic::warning("W0508", "the certificate of `jwks` is not verified").at(
                written.tls.insecure_skip_verify.span,
                "any server at this address can supply keys",
            ),
        );
    }
    Some(JwksSource {
        server: Server { url, tls },
        token_file: written.jwks_token_file.as_ref().map(|file| file.path.clone()),
        cache: cx.registry.issuer_keys(&jwks.0),
    })
}

/// Entries of a list that are not blank.
fn names(written: &Many<String>) -> Vec<String> {
    let usable = written.iter().filter(|name| !name.trim().is_empty());
    usable.map(|name| name.value.clone()).collect()
}

/// What is special about the request to a login service; none if it is the usual one.
fn question(login: &ForwardAuth, cx: &mut CompileContext<'_>) -> Option<LoginQuestion> {
    let edits = bellwether_config::route::HeaderEdits {
        set: login.headers.clone(),
        add: None,
        remove: None,
    };
    let question = LoginQuestion {
        method: login.method.value.clone(),
        headers: crate::route::policy::written_edits(&edits, cx),
    };
    (question != LoginQuestion::default()).then_some(question)
}

fn login(written: &ForwardAuth, cx: &mut CompileContext<'_>) -> Option<LoginService> {
    let text = &written.path.value;
    let target = text.parse::<Uri>().ok().filter(|target| {
        text.starts_with('/')
            && text.is_ascii()
            && !text.contains('#')
            && path::normalise(target.path()).is_ok()
    });
    let Some(target) = target else {
        let label = "a path starts with `/` and is percent-encoded; the address belongs in the cluster";
        cx.error(
            "E0316",
            format!("`{text}` is not a path"),
            written.path.span,
            label,
        );
        return None;
    };
    let config = &cx.document.config;
    let position = cx
        .login_clusters
        .iter()
        .position(|name| name.value == written.cluster.value)?;
    let written_routes = match cx.document.partial() {
        Some(layout) => layout.count(bellwether_config::partial::Section::Routes),
        None => config
            .routes
            .iter()
            .filter(|route| cx.workload.has(route))
            .count(),
    };
    let route = u32::try_from(written_routes + position).ok()?;
    let host = written.host.as_ref().map(|host| HeaderValue::from_str(host));
    Some(LoginService {
        host: host.transpose().ok()?,
        sign_in: written
            .sign_in
            .as_ref()
            .map(|page| SignInPage(page.value.clone())),
        question: question(written, cx),
        cluster: written.cluster.value.clone(),
        route,
        target,
        copy: written.copy.iter().map(|name| name.value.clone()).collect(),
    })
}
