//! Routes, as written: conditions, actions, and the settings that they share with policies.

use std::sync::Arc;

use bellwether_route::HashKey;
use http::{HeaderName, Method};

use super::policy::Policy;
use super::replicate::KeptVersions;
use super::table::{Many, Map, Sp, object, words};
use super::transaction::Transaction;
use super::units::{Cidr, FilePath, GrpcStatus, HostPatternText, Percent, RegexText, UrlPath};

words! {
    /// Scheme of a request or a redirect.
    Scheme: "scheme", "schemes" { Http = "http", Https = "https" }
}
words! {
    /// Addresses in responses on which a rewrite is reversed.
    RewriteResponses: "choice", "choices" { Auto = "auto", All = "all", Off = "off" }
}

object! {
    /// A condition for requests, and what to do with them. The first route that matches is used.
    Route = "route" {
        /// stable key for state and metrics: name your routes
        name: Option<Sp<String>> = none as "`route-N`";
        /// names of listeners
        listeners: Option<Sp<Many<String>>> = none as "all inbound";
        /// `NAMESPACE/ACCOUNT`, with `*` for a part: only proxies with such a `runtime.workload` have the route
        workloads: Option<Sp<Many<String>>> = none as "all";
        /// all keys must match; several values in one key = any of them
        matches @ "match": Sp<RouteMatch> = "{}" as "everything";
        /// exactly one of cluster, weighted_clusters, redirect, direct_response, files, transaction; none passes a captured request on to what was called
        cluster: Option<Sp<String>> = none;
        /// name → weight
        weighted_clusters: Option<Sp<Map<WeightedCluster>>> = none;
        /// requests with the same key go to the same cluster
        split_key: Option<Sp<Many<HashKey>>> = none as "random";
        /// redirects to another URL
        redirect: Option<Sp<Arc<Redirect>>> = none;
        /// responds without a service
        direct_response: Option<Sp<Arc<DirectResponse>>> = none;
        /// serves files from a folder; beside a cluster, that gets the requests for which there is no file
        files: Option<Sp<Arc<super::content::Files>>> = none;
        /// sends requests to several services, all or nothing
        transaction: Option<Sp<Arc<Transaction>>> = none;
        /// values that a read of a register with `versions: all` returns after concurrent writes
        conflicts: Option<Sp<KeptVersions>> = none as "all";
        /// change the request before it is sent
        rewrite: Option<Sp<Arc<Rewrite>>> = none;
        /// sends duplicates elsewhere; their responses are ignored, and failures do not count
        mirror: Option<Sp<Many<Mirror>>> = none;
        /// name in `policies`
        policy_name @ "policy": Option<Sp<String>> = none;
        ..policy: Policy;
    }
}

impl Route {
    /// True if it says where requests go, or what the response is.
    #[must_use]
    pub const fn has_action(&self) -> bool {
        let forwards = self.cluster.is_some() || self.weighted_clusters.is_some();
        forwards
            || self.files.is_some()
            || self.redirect.is_some()
            || self.direct_response.is_some()
            || self.transaction.is_some()
    }

    /// Names in `weighted_clusters` that stand for clusters.
    pub fn weighted_names(&self) -> impl Iterator<Item = &Sp<String>> {
        let entries = self.weighted_clusters.iter().flat_map(|map| map.iter());
        entries.filter_map(|(name, entry)| entry.status.is_none().then_some(name))
    }

    /// Names of the clusters to which the action forwards.
    pub fn cluster_names(&self) -> impl Iterator<Item = &Sp<String>> {
        self.cluster.iter().chain(self.weighted_names())
    }

    /// Entries of `mirror`.
    pub fn mirrors(&self) -> impl Iterator<Item = &Sp<Mirror>> {
        self.mirror.iter().flat_map(|all| all.iter())
    }
}

object! {
    /// A share of a route's requests. A bare number is `weight`.
    WeightedCluster = "route.weighted_cluster", short weight {
        /// share, relative to the other entries
        weight: Sp<u32> = req;
        /// changes to the requests of this share, after those of the route
        request_headers: Option<Sp<Option<Arc<HeaderEdits>>>> = none;
        /// changes to the responses of this cluster, after those of the route
        response_headers: Option<Sp<Option<Arc<HeaderEdits>>>> = none;
        /// responds with this status; the name of the entry is then not that of a cluster
        status: Option<Sp<u32>> = none in (400, 599);
    }
}

impl WeightedCluster {
    /// Header edits of both directions.
    pub fn header_edits(&self) -> impl Iterator<Item = &HeaderEdits> {
        let both = self.request_headers.iter().chain(&self.response_headers);
        both.filter_map(|edits| edits.value.as_deref())
    }
}

object! {
    /// Conditions that a request must meet to take a route.
    RouteMatch = "route.match" {
        /// exact, `"*.example.com"` or `shop.*`; port ignored
        host: Option<Sp<Many<HostPatternText>>> = none as "any";
        /// exact; at most one of path, path_prefix, path_regex
        path: Option<Sp<Many<UrlPath>>> = none;
        /// whole segments: `/api` matches `/api` and `/api/x`, not `/apix`
        path_prefix: Option<Sp<Many<UrlPath>>> = none;
        /// whole path
        path_regex: Option<Sp<RegexText>> = none;
        /// that of the client's connection, or the one that `trusted_proxies` report
        scheme: Option<Sp<Scheme>> = none as "any";
        /// request methods
        method: Option<Sp<Many<Method>>> = none as "any";
        /// names case-insensitive
        headers: Option<Sp<Map<ValueMatch>>> = none;
        /// query parameters
        query: Option<Sp<Map<ValueMatch>>> = none;
        /// content-type application/grpc and this service/method
        grpc: Option<Sp<GrpcMatch>> = none;
        /// the client's address, as determined with `trusted_proxies`
        client_ip: Option<Sp<Many<Cidr>>> = none;
        /// SPIFFE ID in the client's verified certificate, `spiffe://prod/ns/shop/sa/*`
        peer: Option<Sp<Many<String>>> = none;
        /// port that the client has connected to; for a captured connection, that of its original destination
        port: Option<Sp<Many<u32>>> = none as "any";
        /// `NAME.NAMESPACE` of the Service whose address an outbound connection of a mesh has called, whatever the host
        service: Option<Sp<Many<String>>> = none as "any";
    }
}

object! {
    /// A condition on a header or a query parameter. A bare value is `exact`.
    ValueMatch = "value_match", short exact {
        /// exactly one key of this table
        exact: Option<Sp<String>> = none;
        /// starts with
        prefix: Option<Sp<String>> = none;
        /// ends with
        suffix: Option<Sp<String>> = none;
        /// contains
        contains: Option<Sp<String>> = none;
        /// matches as a whole
        regex: Option<Sp<RegexText>> = none;
        /// true = is present, false = is absent
        present: Option<Sp<bool>> = none;
    }
}

object! {
    /// gRPC calls.
    GrpcMatch = "match.grpc" {
        /// `shop.v1.Cart`
        service: Sp<String> = req;
        /// names of calls
        method: Option<Sp<Many<String>>> = none as "any";
    }
}

object! {
    /// Redirects to another URL.
    Redirect = "route.redirect" {
        /// scheme of the target
        scheme: Option<Sp<Scheme>> = none as "same";
        /// host of the target
        host: Option<Sp<String>> = none as "same";
        /// port of the target
        port: Option<Sp<u32>> = none as "default of scheme" in (1, 65_535);
        /// path of the target
        path: Option<Sp<String>> = none as "same";
        /// replaces the matched prefix
        path_prefix: Option<Sp<UrlPath>> = none;
        /// the whole target in place of the keys above, with `$1` for a group of `path_regex`; `{?query}` keeps the query
        url: Option<Sp<String>> = none;
        /// 301 302 303 307 308
        status: Sp<u32> = "308";
    }
}

object! {
    /// Responds without a service.
    DirectResponse = "route.direct_response" {
        /// 200 to 599; in a `fallback`, that of the error unless it is written
        status: Sp<u32> = "200";
        /// text, may contain templates
        body: Option<Sp<String>> = none;
        /// file that is sent
        body_file: Option<Sp<FilePath>> = none;
        /// headers of the answer
        headers: Option<Sp<Map<String>>> = none;
        /// status in gRPC answers
        grpc_status: Option<Sp<GrpcStatus>> = none as "by status";
    }
}

object! {
    /// Changes to the request before it is sent.
    Rewrite = "route.rewrite" {
        /// replaces the matched `path_prefix`
        path_prefix: Option<Sp<UrlPath>> = none;
        /// replaces the path
        path: Option<Sp<UrlPath>> = none;
        /// replaces what a regex finds
        regex: Option<Sp<RewriteRegex>> = none;
        /// literal, or `{endpoint}`
        host: Option<Sp<String>> = none as "client's Host";
        /// redirects and cookies that are [moved back](rewriting.md#redirects-and-cookies) below the matched prefix; auto = those that would not work otherwise
        responses: Sp<RewriteResponses> = "auto";
        /// turns `http://` into `https://` in the service's redirects, for clients that use HTTPS
        https_redirects: Sp<bool> = "false";
    }
}

object! {
    /// Replace by regex.
    RewriteRegex = "rewrite.regex" {
        /// matched against the whole path
        pattern: Sp<RegexText> = req;
        /// `$1` or `\1`, `$${name}`; `$$$$` for a dollar sign
        substitution: Sp<String> = req;
    }
}

object! {
    /// Sends duplicates of requests to another cluster.
    Mirror = "route.mirror" {
        /// the cluster that gets the duplicates
        cluster: Sp<String> = req;
        /// share of the requests
        percent: Sp<Percent> = "100%";
    }
}

object! {
    /// Changes to headers, in this order: remove, set, add.
    HeaderEdits = "header_edits" {
        /// replaces all values of a header
        set: Option<Sp<Map<String>>> = none;
        /// adds one more value
        add: Option<Sp<Map<String>>> = none;
        /// removes headers; `x-auth-*` removes all such that the sender has sent
        remove: Option<Sp<Many<HeaderName>>> = none;
    }
}
