//! TLS of listeners and clusters, as written.

use std::time::Duration;

use super::table::{List, Many, Sp, object, words};
use super::units::{FilePath, NameServer, OutputPath, RegexText, Secret, Url};

words! {
    /// Oldest protocol version that is accepted.
    TlsVersion: "TLS version", "versions" { Tls12 = "1.2", Tls13 = "1.3" }
}

words! {
    /// Requirement of client certificates.
    ClientAuthMode: "mode", "modes" { Require = "require", Optional = "optional", Lenient = "lenient" }
}

object! {
    /// TLS termination for connections from clients.
    ListenerTls = "listener.tls" {
        /// The server certificates. One is chosen by the client's SNI, and the first is the default. The files are reloaded when they change.
        certificates: Option<Sp<List<Certificate>>> = none as "required without `acme` or `spiffe`";
        /// Obtains and renews certificates automatically, from Let's Encrypt by default. By setting this, you accept the certificate authority's terms of service.
        acme: Option<Sp<Acme>> = none;
        /// Requires mutual TLS, and lists the SPIFFE IDs that clients may have. The proxy presents the certificate from `identity`, so this replaces `certificates` and `client_auth`.
        spiffe: Option<Sp<Many<String>>> = none;
        /// The oldest TLS version that clients may use. Put it in quotes, as in `"1.3"`.
        min_version: Sp<TlsVersion> = "1.2";
        /// Verifies client certificates (mutual TLS).
        client_auth: Sp<Option<ClientAuth>> = "off";
    }
}

impl ListenerTls {
    /// Certificates from files.
    #[must_use]
    pub fn files(&self) -> &[Sp<Certificate>] {
        self.certificates.as_ref().map_or(&[], |list| &list.0)
    }
}

object! {
    /// [Automatic certificates](certificates.md) from Let's Encrypt or another certificate authority (CA) that supports ACME. As a shorthand, you can give just the value of `email`.
    Acme = "tls.acme", short email {
        /// The contact address for your account at the CA.
        email: Sp<String> = req;
        /// The DNS names to obtain certificates for, each of which gets its own. A wildcard such as `*.example.com` requires `dns`.
        names: Option<Sp<Many<super::units::HostPatternText>>> = none as "hosts of the listener's routes that `certificates` do not cover";
        /// The directory in which the account and the certificates are kept. Several proxies can share it.
        storage: Sp<OutputPath> = "/var/lib/bellwether/acme";
        /// The ACME directory URL of the CA.
        directory: Sp<Url> = "https://acme-v02.api.letsencrypt.org/directory";
        /// The directory URL of the CA's test server. If a name's first order is refused, the name must pass validation there before it is ordered again, which protects your rate limits.
        staging: Option<Sp<Url>> = none as "that of Let's Encrypt for the default `directory`";
        /// A file with the root certificates that verify the ACME server.
        ca: Option<Sp<FilePath>> = none as "system roots";
        /// Credentials for a CA that requires external account binding (EAB), such as ZeroSSL.
        external_account: Option<Sp<ExternalAccount>> = none;
        /// Proves that you control the names through DNS records (the DNS-01 challenge), which wildcard certificates require.
        dns: Option<Sp<AcmeDns>> = none;
    }
}

object! {
    /// External account binding (EAB) links the proxy's ACME account to your customer account at the certificate authority.
    ExternalAccount = "acme.external_account" {
        /// The key ID (KID) that the certificate authority gave you.
        key_id: Sp<String> = req;
        /// The HMAC key that the certificate authority gave you, in base64url or base64.
        hmac_key: Sp<Secret> = req;
    }
}

object! {
    /// How the proxy publishes the TXT records for the [DNS-01 challenge](certificates.md#wildcards). Set either `rfc2136` or `command`.
    AcmeDns = "acme.dns" {
        /// Publishes the records by sending dynamic updates to your name server.
        rfc2136: Option<Sp<Rfc2136>> = none;
        /// A program that publishes the records. Its arguments are `present` or `cleanup`, the record's name, and the record's value.
        command: Option<Sp<FilePath>> = none;
        /// The DNS resolvers that are used to follow CNAMEs, and to find the zone and its name servers.
        resolvers: Option<Sp<Many<NameServer>>> = none as "those of the system";
        /// Waits until the zone's name servers serve the record before requesting validation.
        wait_for_record: Sp<bool> = "true";
        /// An additional wait before requesting validation, for DNS providers whose changes propagate slowly.
        delay: Sp<Duration> = "0s" in (0, 3_600_000);
        /// The time limit for each run of `command`, and for `wait_for_record`.
        timeout: Sp<Duration> = "2m" in (1, 3_600_000);
    }
}

words! {
    /// Algorithm of a TSIG key.
    TsigAlgorithm: "TSIG algorithm", "algorithms" {
        HmacSha256 = "hmac-sha256", HmacSha384 = "hmac-sha384", HmacSha512 = "hmac-sha512"
    }
}

object! {
    /// Dynamic DNS updates (RFC 2136), which are signed with a TSIG key.
    Rfc2136 = "acme.dns.rfc2136" {
        /// The zone's primary name server, such as `ns1.example.com` or `192.0.2.53:5353`.
        server: Sp<NameServer> = req;
        /// The name of the TSIG key.
        key_name: Sp<String> = req;
        /// The secret of the TSIG key, in base64.
        secret: Sp<Secret> = req;
        /// The algorithm of the TSIG key.
        algorithm: Sp<TsigAlgorithm> = "hmac-sha256";
    }
}

object! {
    /// A server certificate and its private key, loaded from files.
    Certificate = "tls.certificate" {
        /// A PEM file with the certificate, followed by any intermediate certificates.
        cert: Sp<FilePath> = req;
        /// A PEM file with the private key.
        key: Sp<FilePath> = req;
        /// The server names for which this certificate is used, either exact or with a wildcard such as `*.example.com`.
        sni: Option<Sp<Many<super::units::HostPatternText>>> = none as "names in the certificate";
    }
}

object! {
    /// The proxy's own [workload identity](identity.md) for mutual TLS. It is a certificate with a SPIFFE ID, which comes either from a SPIFFE agent or from files.
    IdentitySource = "identity" {
        /// The address of the agent's SPIFFE Workload API, such as `unix:/run/spire/sockets/agent.sock` or `tcp://127.0.0.1:8000`.
        spiffe: Option<Sp<String>> = none as "required without `cert`";
        /// A PEM file with the proxy's certificate chain, which must contain a SPIFFE ID. The identity files are reloaded when they change, and need not exist yet when the proxy starts.
        cert: Option<Sp<OutputPath>> = none;
        /// A PEM file with the private key for `cert`.
        key: Option<Sp<OutputPath>> = none as "in the file of `cert`";
        /// A PEM file with the CA certificates of the proxy's trust domain, which verify its peers.
        ca: Option<Sp<OutputPath>> = none as "required with `cert`";
    }
}

object! {
    /// Verification of client certificates (mutual TLS).
    ClientAuth = "tls.client_auth" {
        /// `require` admits only clients with a valid certificate. `optional` also admits clients without one. `lenient` even admits clients with an invalid one, but treats them as anonymous.
        mode: Sp<ClientAuthMode> = "require";
        /// A file with the CA certificates that verify clients. Without `crl`, it may contain the client certificates themselves instead.
        ca: Sp<FilePath> = req;
        /// Admits only certificates with a DNS or URI subject alternative name that matches one of these patterns, such as `spiffe://prod/ns/*/sa/api`.
        allowed_names: Option<Sp<Many<String>>> = none as "any";
        /// PEM files with certificate revocation lists. They are reloaded when they change.
        crl: Option<Sp<Many<FilePath>>> = none;
        /// A regex that must match the certificate's whole subject in RFC 4514 form, such as `CN=ada,O=Shop`.
        subject: Option<Sp<RegexText>> = none as "any";
        /// The maximum number of intermediate certificates between the client's certificate and one in `ca`.
        max_intermediates: Option<Sp<u32>> = none as "6" in (0, 6);
    }
}

object! {
    /// TLS for connections that the proxy opens, whether to a cluster's endpoints or to another server such as Redis or etcd. Set it to `true` to use the defaults.
    ClusterTls = "cluster.tls", short_true true {
        /// The name that is sent as SNI, and that the server's certificate must contain.
        server_name: Option<Sp<String>> = none as "host of the endpoint";
        /// SPIFFE IDs or DNS names, such as `spiffe://prod/ns/pay/sa/*`. The server's certificate must match one of them instead of `server_name`.
        peer_names: Option<Sp<Many<String>>> = none;
        /// A file with the CA certificates that verify the servers, or with the server certificates themselves.
        ca: Option<Sp<FilePath>> = none as "system roots";
        /// A file with the client certificate that the proxy presents for mutual TLS.
        cert: Option<Sp<FilePath>> = none;
        /// A file with the private key for `cert`. It may be the same file.
        key: Option<Sp<FilePath>> = none;
        /// Uses mutual TLS with the certificate from `identity`, and lists the SPIFFE IDs that servers may have. This replaces `ca`, `cert`, `key` and `peer_names`.
        spiffe: Option<Sp<Many<String>>> = none;
        /// The oldest TLS version that servers may use.
        min_version: Sp<TlsVersion> = "1.2";
        /// Accepts any server certificate, so anyone on the network path can impersonate the server. The proxy warns about it at every start.
        insecure_skip_verify: Sp<bool> = "false";
    }
}

impl ClusterTls {
    /// True if it says whom to trust or what to present, which a connection without TLS would ignore.
    #[must_use]
    pub const fn has_settings(&self) -> bool {
        let has_files = self.ca.is_some() || self.cert.is_some();
        let has_names = self.server_name.is_some() || self.peer_names.is_some() || self.spiffe.is_some();
        has_files || has_names || self.insecure_skip_verify.value
    }
}
