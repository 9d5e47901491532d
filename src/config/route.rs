//! Routes, as written: conditions, actions, and the settings that they share with policies.

use std::sync::Arc;

use bellwether_route::HashKey;
use http::{HeaderName, Method};

use super::policy::Policy;
use super::replicate::KeptVersions;
use super::table::{Many, Map, Sp, object, words};
use super::transaction::Transaction;
use super::units::{AddressItem, FilePath, GrpcStatus, HostPatternText, Percent, RegexText, UrlPath};

words! {
    /// Scheme of a request or a redirect.
    Scheme: "scheme", "schemes" { Http = "http", Https = "https" }
}
words! {
    /// Addresses in responses on which a rewrite is reversed.
    RewriteResponses: "choice", "choices" { Auto = "auto", All = "all", Off = "off" }
}

object! {
    /// A route selects requests with `match`, and says what to do with them. Routes are tried in order, and the first match wins. A route has one action: `cluster`, `weighted_clusters`, `redirect`, `direct_response`, `files` or `transaction`. On a listener with `original_destination`, a route without an action forwards the request to where it was addressed.
    Route = "route" {
        /// Identifies the route in metrics and logs, and keeps its state across reloads. Name every route, because the default changes when routes are reordered.
        name: Option<Sp<String>> = none as "`route-N`";
        /// The names of the listeners to which the route applies.
        listeners: Option<Sp<Many<String>>> = none as "all inbound";
        /// Limits the route to proxies whose `runtime.workload` matches, so that different sidecars can share a file. Write `NAMESPACE/ACCOUNT`, where either part can be `*`.
        workloads: Option<Sp<Many<String>>> = none as "all";
        /// The conditions that a request must meet to use this route.
        matches @ "match": Sp<RouteMatch> = "{}" as "everything";
        /// The name of the cluster to which requests are forwarded.
        cluster: Option<Sp<String>> = none;
        /// Splits requests between several clusters, for example for a canary release. Each entry maps a cluster's name to its relative weight.
        weighted_clusters: Option<Sp<Map<WeightedCluster>>> = none;
        /// A request attribute, such as `cookie:NAME`. Requests that have the same value go to the same one of the `weighted_clusters`.
        split_key: Option<Sp<Many<HashKey>>> = none as "random";
        /// Responds with a redirect to another URL.
        redirect: Option<Sp<Arc<Redirect>>> = none;
        /// Sends a fixed response without contacting any service.
        direct_response: Option<Sp<Arc<DirectResponse>>> = none;
        /// Serves static files from a directory. If the route also has a cluster, that gets the requests for which no file exists.
        files: Option<Sp<Arc<super::content::Files>>> = none;
        /// Runs a distributed transaction (a saga), whose requests to several services are either all completed or all undone.
        transaction: Option<Sp<Arc<Transaction>>> = none;
        /// Whether a read returns `all` the values of [conflicting writes](replication.md#conflicts) or only the `latest`. It applies to clusters with `replicate.versions: all`.
        conflicts: Option<Sp<KeptVersions>> = none as "all";
        /// Changes the path or host of a request before it is forwarded.
        rewrite: Option<Sp<Arc<Rewrite>>> = none;
        /// Sends a copy of each request to other clusters, whose responses and failures are ignored.
        mirror: Option<Sp<Many<Mirror>>> = none;
        /// The name of an entry in `policies` whose settings the route inherits.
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
    /// One share of a [traffic split](rewriting.md#traffic-splitting-and-mirroring). As a shorthand, you can give just the value of `weight`.
    WeightedCluster = "route.weighted_cluster", short weight {
        /// This entry's share of the requests, relative to the weights of the other entries.
        weight: Sp<u32> = req;
        /// Header edits for the requests in this share, which are applied after the route's own.
        request_headers: Option<Sp<Option<Arc<HeaderEdits>>>> = none;
        /// Header edits for this cluster's responses, which are applied after the route's own.
        response_headers: Option<Sp<Option<Arc<HeaderEdits>>>> = none;
        /// Answers this share with an error status instead of forwarding it. The entry's name is then only a label, and not a cluster.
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
    /// A request must meet all the conditions that you set. If a condition lists several values, any one of them is enough. [Path matching](paths.md) explains how paths are normalised first.
    RouteMatch = "route.match" {
        /// Matches the request's host, either exactly or with a wildcard such as `"*.example.com"` or `shop.*`. The port is ignored.
        host: Option<Sp<Many<HostPatternText>>> = none as "any";
        /// Matches exactly this path. Use at most one of `path`, `path_prefix` and `path_regex`.
        path: Option<Sp<Many<UrlPath>>> = none for tenants;
        /// Matches this path and everything below it, by whole segments: `/api` matches `/api` and `/api/x`, but not `/apix`.
        path_prefix: Option<Sp<Many<UrlPath>>> = none for tenants;
        /// A regex that must match the whole path.
        path_regex: Option<Sp<RegexText>> = none for tenants;
        /// Matches the scheme of the client's connection, or the scheme that one of the `trusted_proxies` reports.
        scheme: Option<Sp<Scheme>> = none as "any";
        /// Matches the request's HTTP method.
        method: Option<Sp<Many<Method>>> = none as "any" for tenants;
        /// Conditions on request headers, by header name. The names are case-insensitive.
        headers: Option<Sp<Map<ValueMatch>>> = none for tenants;
        /// Conditions on query parameters, by parameter name.
        query: Option<Sp<Map<ValueMatch>>> = none for tenants;
        /// Matches gRPC calls (content type `application/grpc`) by service and method.
        grpc: Option<Sp<GrpcMatch>> = none for tenants;
        /// Matches the client's IP address. Behind `trusted_proxies`, this is the address that they report.
        client_ip: Option<Sp<Many<AddressItem>>> = none;
        /// Matches the SPIFFE ID in the client's verified certificate, with a pattern such as `spiffe://prod/ns/shop/sa/*`.
        peer: Option<Sp<Many<String>>> = none;
        /// Matches the port to which the client connected. For a captured connection, this is the original destination port.
        port: Option<Sp<Many<u32>>> = none as "any";
        /// Matches outbound calls in a mesh to this Kubernetes Service, given as `NAME.NAMESPACE`. It goes by the destination address, whatever the `Host` header says.
        service: Option<Sp<Many<String>>> = none as "any";
    }
}

object! {
    /// A condition on a header or query parameter. Set exactly one of these keys. As a shorthand, you can give just the value of `exact`.
    ValueMatch = "value_match", short exact {
        /// The value must equal this text.
        exact: Option<Sp<String>> = none for tenants;
        /// The value must start with this text.
        prefix: Option<Sp<String>> = none for tenants;
        /// The value must end with this text.
        suffix: Option<Sp<String>> = none for tenants;
        /// The value must contain this text.
        contains: Option<Sp<String>> = none for tenants;
        /// The whole value must match this regex.
        regex: Option<Sp<RegexText>> = none for tenants;
        /// `true` requires the header or parameter to be present, and `false` requires it to be absent.
        present: Option<Sp<bool>> = none for tenants;
    }
}

object! {
    /// Matches gRPC calls by their service and method.
    GrpcMatch = "match.grpc" {
        /// The full name of the gRPC service, such as `shop.v1.Cart`.
        service: Sp<String> = req for tenants;
        /// The names of the service's methods to match.
        method: Option<Sp<Many<String>>> = none as "any" for tenants;
    }
}

object! {
    /// [Redirects](rewriting.md#redirects) the client. Either replace individual parts of the request's URL, or give the whole target in `url`.
    Redirect = "route.redirect" {
        /// The scheme to redirect to.
        scheme: Option<Sp<Scheme>> = none as "same";
        /// The host to redirect to.
        host: Option<Sp<String>> = none as "same";
        /// The port to redirect to.
        port: Option<Sp<u32>> = none as "default of scheme" in (1, 65_535);
        /// The path to redirect to.
        path: Option<Sp<String>> = none as "same";
        /// Replaces the prefix that the route matched, and keeps the rest of the path.
        path_prefix: Option<Sp<UrlPath>> = none;
        /// The whole target URL, instead of its individual parts. `$1` inserts a capture group of `path_regex`, and `{?query}` keeps the query string.
        url: Option<Sp<String>> = none;
        /// The status of the redirect: 301, 302, 303, 307 or 308.
        status: Sp<u32> = "308";
    }
}

object! {
    /// A response that the proxy sends itself, without contacting any service.
    DirectResponse = "route.direct_response" {
        /// The HTTP status, from 200 to 599. In a `fallback`, the default is the status of the original error.
        status: Sp<u32> = "200" for tenants;
        /// The response body, which may contain templates such as `{request_id}`.
        body: Option<Sp<String>> = none for tenants;
        /// A file to send as the response body. Templates in it are not expanded.
        body_file: Option<Sp<FilePath>> = none;
        /// The headers to send with the response.
        headers: Option<Sp<Map<String>>> = none for tenants;
        /// The gRPC status to send if the request is a gRPC call.
        grpc_status: Option<Sp<GrpcStatus>> = none as "by status" for tenants;
    }
}

object! {
    /// [Rewrites](rewriting.md) the path or host of a request before it is forwarded.
    Rewrite = "route.rewrite" {
        /// Replaces the prefix that the route matched, and keeps the rest of the path.
        path_prefix: Option<Sp<UrlPath>> = none;
        /// Replaces the whole path with a fixed text. For capture groups such as `$1`, use `regex`.
        path: Option<Sp<UrlPath>> = none;
        /// Rewrites the path with a regex and a substitution.
        regex: Option<Sp<RewriteRegex>> = none;
        /// The `Host` header to send to the service. `{endpoint}` stands for the endpoint that was chosen.
        host: Option<Sp<String>> = none as "client's Host";
        /// Which of the service's [redirects and cookie paths](rewriting.md#redirects-and-cookies) are translated back to the prefix that clients use. `auto` changes only those that would not work otherwise.
        responses: Sp<RewriteResponses> = "auto";
        /// Changes `http://` to `https://` in the service's redirects if the client uses HTTPS. Use it for a service that ignores `X-Forwarded-Proto`.
        https_redirects: Sp<bool> = "false";
    }
}

object! {
    /// Rewrites a request's path with a regular expression.
    RewriteRegex = "rewrite.regex" {
        /// A regex that is matched against the whole path.
        pattern: Sp<RegexText> = req;
        /// The new path. `$1` or `\1` inserts a numbered capture group, `$${name}` a named one, and `$$$$` a literal dollar sign.
        substitution: Sp<String> = req;
    }
}

object! {
    /// Traffic mirroring (shadowing) sends copies of requests to another cluster and discards its responses, for example to try a new version with real traffic.
    Mirror = "route.mirror" {
        /// The cluster that receives the copies.
        cluster: Sp<String> = req;
        /// The percentage of requests to mirror.
        percent: Sp<Percent> = "100%";
    }
}

object! {
    /// [Edits the headers](rewriting.md#header-edits) of a request or response. `remove` is applied first, then `set`, and then `add`.
    HeaderEdits = "header_edits" {
        /// Headers to set, replacing any existing values.
        set: Option<Sp<Map<String>>> = none for tenants;
        /// Headers to add, keeping any existing values.
        add: Option<Sp<Map<String>>> = none for tenants;
        /// Headers to remove. A pattern such as `x-auth-*` removes the matching headers that the sender supplied, but not those that the proxy adds.
        remove: Option<Sp<Many<HeaderName>>> = none for tenants;
    }
}
