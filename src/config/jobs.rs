//! Jobs that other proxies do under other names, each with the YAML that does it here.
//!
//! A key is looked up here before it is taken for a misspelling. Keys that only have another name are in `suggest.rs`.
//! A test compiles every example.

/// A job, and the way to do it here.
#[derive(Debug)]
pub struct KnownJob {
    /// Keys of nginx, Traefik, Caddy, HAProxy and Envoy, and keys that are often guessed, separated by spaces.
    pub words: &'static str,
    /// Table of the block in which the job is configured: `route`, `cluster`, `listener` or `root`.
    pub home: &'static str,
    /// One entry of that block which does the job.
    pub example: &'static str,
    /// Translation of the value that was written.
    pub value: JobValue,
}

/// Translation of a value of another proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobValue {
    /// An entry in which `@` stands for the value.
    Into(&'static str),
    /// An entry in which `@` stands for the words of the value, as a list.
    Words(&'static str),
    /// Values, separated by spaces, each with its entry. `*` is any other value, for which `@` stands.
    Choice(&'static [(&'static str, &'static str)]),
    /// The value is `on`, and the example says the same.
    Switch,
    /// The value cannot be translated, so the example must be adapted.
    Sample,
    /// The job is not built, for this reason; the example is the nearest thing.
    NotBuilt(&'static str),
    /// nginx's `location`.
    Location,
    /// nginx's `proxy_pass`.
    Forward,
    /// nginx's `return`.
    Return,
    /// Headers with their values, for the block in which `@` stands.
    Headers(&'static str),
    /// nginx's `limit_req`.
    RateLimit,
    /// nginx's `proxy_next_upstream`.
    RetryCauses,
    /// Number of attempts, including the first.
    Tries,
    /// nginx's `deny`.
    Deny,
    /// nginx's `ssl_certificate` and its key.
    Certificate,
    /// nginx's `http`, `server` and `location` blocks.
    Layout,
}

use JobValue::{
    Certificate, Choice, Deny, Forward, Headers, Into, Layout, Location, NotBuilt, RateLimit, RetryCauses,
    Return, Sample, Switch, Tries, Words,
};

const fn job(home: &'static str, words: &'static str, example: &'static str, value: JobValue) -> KnownJob {
    KnownJob {
        words,
        home,
        example,
        value,
    }
}

/// All jobs.
#[rustfmt::skip]
pub const JOBS: &[KnownJob] = &[
    job("root", "http server servers listen port", "listeners: { web: \":8080\" }", Layout),
    job("root", "location locations", "routes: [{ match: { path_prefix: /api }, cluster: app }]", Layout),
    job("root", "upstream", "clusters: { app: { endpoints: [127.0.0.1:9001] } }", Layout),
    job("root", "worker_processes nbthread concurrency", "runtime: { worker_threads: 4 }", Into("runtime: { worker_threads: @ }")),
    job("root", "access_log", "telemetry: { access_log: { output: access.log } }", Sample),
    job("root", "log_format httplog", "telemetry: { access_log: { format: combined } }", Choice(&[("json", "telemetry: { access_log: { format: json } }")])),
    job("root", "error_log log_level", "telemetry: { log: { level: warn } }", Sample),
    job("root", "stub_status stats prometheus", "telemetry: { metrics: { address: 127.0.0.1:9901 } }", Sample),
    job("route", "path handle", "match: { path_prefix: /api }", Location),
    job("route", "location prefix path_beg path_end path_reg", "match: { path_regex: /api.* }", Location),
    job("route", "path_prefix", "match: { path_prefix: /api }", Into("match: { path_prefix: @ }")),
    job("route", "server_name host hosts hostnames domain domains", "match: { host: shop.example }", Words("match: { host: @ }")),
    job("route", "methods", "match: { method: [GET, HEAD] }", Words("match: { method: @ }")),
    job("route", "proxy_pass reverse_proxy default_backend target url", "cluster: app", Forward),
    job("route", "return respond", "direct_response: { status: 200, body: ok }", Return),
    job("route", "redirect_scheme https_redirect force_https ssl_redirect", "redirect: { scheme: https }", Sample),
    job("route", "redir redirect_regex", "redirect: { url: \"https://www.shop.example{uri}\", status: 301 }", Sample),
    job("route", "strip_prefix strip_path handle_path", "rewrite: { path_prefix: / }", Sample),
    job("route", "prefix_rewrite", "rewrite: { path_prefix: /v2 }", Into("rewrite: { path_prefix: @ }")),
    job("route", "replace_path set_path", "rewrite: { path: /index.html }", Into("rewrite: { path: @ }")),
    job("route", "regex_rewrite replace_path_regex add_prefix", "rewrite: { regex: { pattern: /(.*), substitution: /v2/$1 } }", Sample),
    job("route", "host_rewrite host_rewrite_literal", "rewrite: { host: app.internal }", Into("rewrite: { host: @ }")),
    job("route", "proxy_set_header header_up custom_request_headers set_header", "request_headers: { set: { x-real-ip: \"{client_ip}\" } }", Headers("request_headers: { set: @ }")),
    job("route", "add_header response_headers_to_add", "response_headers: { add: { x-frame-options: DENY } }", Headers("response_headers: { add: @ }")),
    job("route", "header_down custom_response_headers", "response_headers: { set: { x-frame-options: DENY } }", Headers("response_headers: { set: @ }")),
    job("route", "proxy_hide_header response_headers_to_remove", "response_headers: { remove: x-powered-by }", Words("response_headers: { remove: @ }")),
    job("route", "request_headers_to_remove del_header", "request_headers: { remove: cookie }", Words("request_headers: { remove: @ }")),
    job("route", "hsts sts_seconds", "response_headers: { set: { strict-transport-security: max-age=31536000 } }", Sample),
    job("route", "expires", "response_headers: { set: { cache-control: max-age=3600 } }", Sample),
    job("route", "limit_req limit_req_zone local_rate_limit stick_table", "rate_limit: { rate: 10/s, key: client_ip }", RateLimit),
    job("route", "proxy_read_timeout proxy_send_timeout read_timeout timeout_server request_timeout", "timeout: 30s", Into("timeout: @")),
    job("route", "timeout_tunnel stream_idle_timeout", "idle_timeout: 1h", Into("idle_timeout: @")),
    job("route", "proxy_next_upstream", "retry: { retry_on: [connect_failure, 503] }", RetryCauses),
    job("route", "proxy_next_upstream_tries", "retry: { num_retries: 2 }", Tries),
    job("route", "ip_allow_list ip_white_list allowlist whitelist source_range", "allow: 10.0.0.0/8", Words("allow: @")),
    job("route", "deny", "allow: 10.0.0.0/8", Deny),
    job("route", "auth_basic_user_file users_file", "allow: { users: users.htpasswd }", Into("allow: { users: @ }")),
    job("route", "auth_basic basic_auth userlist", "allow: { users: users.htpasswd }", Sample),
    job("route", "auth_request forward_auth ext_authz", "allow: { forward_auth: { cluster: app, path: /verify } }", Sample),
    job("route", "auth_jwt jwt_authn auth_jwt_key_request", "allow: { jwt: { jwks: https://login.example/keys, issuer: https://login.example, audience: shop } }", Sample),
    job("route", "auth_signin auth_url", "allow: { forward_auth: { cluster: app, path: /oauth2/auth, sign_in: \"/oauth2/start?rd={url}\" } }", Sample),
    job("route", "auth_request_set auth_response_headers", "allow: { forward_auth: { cluster: app, path: /verify, copy: x-user } }", Sample),
    job("route", "auth_jwt_key_file local_jwks jwt_verify", "allow: { jwt: { jwks_file: keys.json, issuer: https://login.example, audience: shop } }", Sample),
    job("route", "auth_jwt_claim_set claim_to_headers jwt_payload_query", "allow: { jwt: { jwks: https://login.example/keys, issuer: https://login.example, audience: shop, headers: { x-user: sub } } }", Sample),
    job("route", "auth_jwt_require", "allow: { jwt: { jwks: https://login.example/keys, issuer: https://login.example, audience: shop, require: { groups: admin } } }", Sample),
    job("route", "cors_policy enable_cors allow_origins access_control_allow_origin_list", "cors: https://app.example", Sample),
    job("route", "gzip compress encode compressor", "compression: true", Switch),
    job("route", "grpcWeb grpcweb grpc-web envoy.filters.http.grpc_web", "grpc_web: true", Sample),
    job("route", "gzip_types", "compression: { types: [text/html, application/json] }", Words("compression: { types: @ }")),
    job("route", "client_max_body_size max_request_body_bytes max_request_bytes body_limit", "max_body_size: 10MiB", Into("max_body_size: @")),
    job("route", "error_page errorfile handle_errors", "fallback: { when: proxy_error, direct_response: { body: Sorry } }", Sample),
    job("route", "errors proxy_intercept_errors", "fallback: { when: [5xx], direct_response: { body: Sorry } }", Sample),
    job("route", "root alias", "files: public", Into("files: { root: @ }")),
    job("route", "index try_files file_server", "files: { root: public, index: index.html }", Sample),
    job("route", "gzip_static", "files: { root: public, precompressed: true }", Sample),
    job("route", "internal", "direct_response: { status: 404 }", NotBuilt("clients must not get this location, and X-Accel-Redirect is not built; protect `files` with `allow.forward_auth`")),
    job("route", "limit_except valid_referers secure_link secure_link_md5 secure_link_secret", "direct_response: { status: 403 }", NotBuilt("this restricts access, so do not just remove it; refuse those requests in an earlier route, or with `allow`")),
    job("route", "autoindex browse", "files: public", NotBuilt("`files` serves a folder, but lists none")),
    job("route", "proxy_request_buffering", "buffer: { requests: true }", Choice(&[("on true", "buffer: { requests: true }"), ("off false", "buffer: { requests: false }")])),
    job("route", "proxy_buffering", "buffer: { responses: true }", Choice(&[("on true", "buffer: { responses: true }"), ("off false", "buffer: { responses: false }")])),
    job("route", "buffering request_buffers response_buffers http_buffer_request", "buffer: true", Sample),
    job("route", "log_skip skip_log", "access_log: false", Switch),
    job("route", "proxy_cache proxy_cache_path proxy_cache_lock proxy_cache_revalidate", "cache: true", Sample),
    job("route", "proxy_cache_valid", "cache: { ttl: 1m }", Sample),
    job("route", "proxy_cache_use_stale", "cache: { stale_if_error: 1h }", Sample),
    job("route", "fastcgi_pass php_fastcgi uwsgi_pass", "cluster: app", NotBuilt("FastCGI and uwsgi are not built; run an HTTP server for the application as a cluster")),
    job("route", "proxy_redirect proxy_cookie_path proxy_cookie_domain", "rewrite: { responses: auto }", Choice(&[("off", "rewrite: { responses: off }"), ("http://", "rewrite: { https_redirects: true }")])),
    job("route", "scheme ssl_fc", "match: { scheme: https }", Choice(&[("http false", "match: { scheme: http }"), ("https true", "match: { scheme: https }")])),
    job("cluster", "server", "endpoints: [127.0.0.1:9001]", Into("endpoints: @")),
    job("cluster", "least_conn", "load_balancing: least_request", Switch),
    job("cluster", "ip_hash", "load_balancing: { policy: ring_hash, hash_on: client_ip }", Switch),
    job("cluster", "hash hash_policy", "load_balancing: { policy: ring_hash, hash_on: path }", Sample),
    job("cluster", "sticky sticky_sessions session_affinity stateful_session cookie", "sticky: true", Switch),
    job("cluster", "proxy_connect_timeout connect_timeout timeout_connect dial_timeout", "connect_timeout: 2s", Into("connect_timeout: @")),
    job("cluster", "health_check health_uri httpchk", "health_check: /healthz", Into("health_check: @")),
    job("cluster", "check_ssl", "health_check: { path: /healthz, tls: true }", Sample),
    job("cluster", "check_port health_port", "health_check: { path: /healthz, port: 8008 }", Into("health_check: { port: @ }")),
    job("cluster", "tcp_check redis_check", "health_check: { steps: [{ send: \"PING\\r\\n\", expect: +PONG }] }", Sample),
    job("cluster", "resolver nameserver", "resolvers: 127.0.0.1:8600", Words("resolvers: @")),
    job("cluster", "consul_catalog", "discovery: { consul: web }", Sample),
    job("cluster", "keepalive", "connection_pool: { max_idle_per_endpoint: 32 }", Into("connection_pool: { max_idle_per_endpoint: @ }")),
    job("cluster", "max_fails", "outlier_detection: { consecutive_local_errors: 3 }", Into("outlier_detection: { consecutive_local_errors: @ }")),
    job("cluster", "fail_timeout", "outlier_detection: { base_ejection_time: 10s }", Into("outlier_detection: { base_ejection_time: @ }")),
    job("cluster", "grpc_pass h2c http2_protocol_options", "protocol: http2", Switch),
    job("cluster", "proxy_ssl_trusted_certificate root_cas", "tls: { ca: tls/cert.pem }", Into("tls: { ca: @ }")),
    job("cluster", "send_proxy", "proxy_protocol: v1", Switch),
    job("cluster", "server_template", "discovery: { dns: { name: app.internal:8080 } }", Sample),
    job("listener", "ssl_certificate ssl_certificate_key", "tls: { certificates: [{ cert: tls/cert.pem, key: tls/key.pem }] }", Certificate),
    job("listener", "letsencrypt cert_resolver certificates_resolvers auto_https acme_certificate", "tls: { acme: ops@shop.example }", Sample),
    job("listener", "eab acme_eab external_account_key", "tls: { acme: { email: ops@shop.example, external_account: { key_id: my-key-id, hmac_key: bXktaG1hYy1rZXk } } }", Sample),
    job("listener", "dns_challenge acme_dns", "tls: { acme: { email: ops@shop.example, dns: { rfc2136: { server: 192.0.2.53, key_name: acme-key, secret: bXktdHNpZy1rZXk= } } } }", Sample),
    job("listener", "mode stream tcp_proxy", "tcp: { cluster: app }", Sample),
    job("listener", "ssl_preread req_ssl_sni", "sni: [{ names: db.example, tcp: { cluster: app } }]", Sample),
    job("listener", "set_real_ip_from trusted_ips", "trusted_proxies: 10.0.0.0/8", Words("trusted_proxies: @")),
    job("listener", "real_ip_header client_ip_headers", "client_ip_header: x-real-ip", Choice(&[("proxy_protocol", "proxy_protocol: required"), ("*", "client_ip_header: @")])),
    job("listener", "keepalive_timeout timeout_http_keep_alive", "timeouts: { keep_alive: 75s }", Into("timeouts: { keep_alive: @ }")),
    job("listener", "client_header_timeout timeout_http_request", "timeouts: { headers: 10s }", Into("timeouts: { headers: @ }")),
    job("listener", "client_body_timeout timeout_client", "timeouts: { body_idle: 60s }", Into("timeouts: { body_idle: @ }")),
    job("listener", "client_max_body_size", "limits: { max_body_size: 10MiB }", Into("limits: { max_body_size: @ }")),
    job("listener", "limit_conn", "limits: { max_connections_per_ip: 20 }", Into("limits: { max_connections_per_ip: @ }")),
    job("listener", "tune.h2.fe.glitches-threshold premature_reset_total_stream_count", "limits: { max_cancelled_requests: 1000 }", Sample),
    job("listener", "worker_connections events", "limits: { max_connections: 4096 }", Into("limits: { max_connections: @ }")),
];

/// Keys of other proxies for what needs no setting here, with the reason.
#[rustfmt::skip]
pub const NEEDLESS: &[(&str, &str)] = &[
    ("proxy_http_version", "endpoints get HTTP/1.1 with keep-alive; a cluster with `tls` needs `protocol: http1` for that"),
    ("websocket websockets upgrade_configs", "WebSocket works on every route"),
    ("proxy_buffers proxy_buffer_size", "`buffer` needs no sizes"),
    ("flush_interval", "bodies are streamed unless `buffer` is set"),
    ("forwardfor", "X-Forwarded-For is always set, and is read from `trusted_proxies`"),
    ("pass_host_header preserve_host", "the Host of the client is passed on unless `rewrite.host` is set"),
    ("http2", "listeners accept HTTP/2 unless `protocols` leaves it out"),
    ("sendfile tcp_nopush tcp_nodelay", "socket options need no tuning"),
    ("nodelay", "requests within the burst are never delayed"),
    ("daemon pid", "the proxy runs in the foreground"),
    ("ntlm", "connections with an NTLM or Negotiate login are never shared"),
];

/// Blocks and directives of nginx and HAProxy that `check` only explains, because no change of one line does their job.
///
/// A word such as `http-request_deny` stands for a directive together with its first argument.
#[rustfmt::skip]
pub const EXPLAINED: &[(&str, &str)] = &[
    ("http", "its servers become `listeners` and `routes`, and shared settings go in `defaults`"),
    ("listen bind", "becomes a listener, as in `listeners: { web: \":8080\" }`, with `tls` for `ssl`"),
    ("frontend frontends", "becomes a listener and its routes"),
    ("upstream upstreams backend backends", "becomes a cluster, as in `clusters: { app: { endpoints: [127.0.0.1:9001] } }`"),
    ("stream", "each of its servers becomes a listener with `tcp: { cluster: app }`"),
    ("global events", "settings of the process go in `runtime`, and limits on connections in a listener"),
    ("defaults", "shared settings go in `defaults.route` and `defaults.cluster`"),
    ("if acl", "write the condition in the `match` of a route, above the more general routes"),
    ("map geo set http-request_set-var", "there are no variables; write a route for each case"),
    ("include", "the included file is not read, so migrate its lines too"),
    ("use_backend", "a route with the condition in `match`, and `cluster: app`"),
    ("allow", "in a route, as in `allow: 10.0.0.0/8`, which refuses all other clients"),
    ("allow_all", "not needed, unless the route inherits a restriction, which `allow: off` lifts"),
    ("satisfy", "this decides who has access, so compare it with the rules of `allow` in docs/access.md"),
    ("http-request_deny http-request_tarpit http-request_reject", "a route with `direct_response: { status: 403 }`, above the routes that it protects"),
    ("tcp-request", "to admit only some addresses, set `accept_from` in a listener; to route by server name, set `sni`"),
    ("http-request_auth", "in a route, as in `allow: { users: users.htpasswd }`"),
    ("http-request_return monitor-uri", "in a route, as in `direct_response: { status: 200, body: ok }`"),
    ("redirect http-request_redirect", "in a route, as in `redirect: { scheme: https }` or `redirect: { url: /new }`"),
    ("rewrite http-request_replace-path", "in a route, as in `rewrite: { regex: { pattern: /old/(.*), substitution: /new/$1 } }`, or `redirect` if it redirects"),
    ("http-request_add-header", "in a route, as in `request_headers: { add: { x-env: production } }`"),
    ("http-response_set-header http-after-response_set-header more_set_headers", "in a route, as in `response_headers: { set: { x-frame-options: DENY } }`"),
    ("http-response_add-header http-after-response_add-header", "in a route, as in `response_headers: { add: { x-frame-options: DENY } }`"),
    ("http-response_del-header http-after-response_del-header more_clear_headers", "in a route, as in `response_headers: { remove: x-powered-by }`"),
    ("balance", "in a cluster, as in `load_balancing: round_robin`"),
    ("http-check", "in a cluster, as in `health_check: { path: /healthz, expect_status: 200 }`"),
    ("default-server", "set these options in the cluster, for example in `health_check` and `tls`"),
    ("retries retry-on", "in a route, as in `retry: { num_retries: 2 }`"),
    ("timeout_queue", "in a cluster, as in `limits: { queue_timeout: 5s }`"),
    ("timeout_check", "in a cluster, as in `health_check: { path: /healthz, timeout: 2s }`"),
    ("maxconn", "in a listener, as in `limits: { max_connections: 4096 }`"),
    ("mode_http", "not needed: a listener serves HTTP unless it has `tcp`"),
    ("redispatch", "not needed: a retry goes to another endpoint if there is one"),
    ("http-keep-alive http-reuse", "not needed: connections to endpoints are reused"),
    ("log", "at the top of the file, as in `telemetry: { access_log: { output: access.log } }`"),
    ("stats_socket", "commands use the admin listener, as in `admin: { address: 127.0.0.1:9900 }`"),
    ("stats_auth", "this restricts access; the dashboard is on the admin listener, which `admin.auth` protects"),
    ("user group chroot", "there is no such setting, so let your service manager start the proxy with fewer privileges"),
    ("compression", "in a route, as in `compression: true`"),
    ("gzip_min_length", "in a route, as in `compression: { min_size: 1KiB }`"),
    ("gzip_vary gzip_proxied gzip_comp_level gzip_buffers gzip_http_version gzip_disable", "`compression` has no such option"),
    ("ssl_protocols ssl-default-bind-options", "in the `tls` of a listener, as in `min_version: \"1.3\"`; the default is 1.2"),
    ("ssl_ciphers ssl_prefer_server_ciphers ssl_dhparam ssl_ecdh_curve ssl-default-bind-ciphers ssl-default-bind-ciphersuites", "cipher suites and key exchange cannot be configured"),
    ("ssl_session_cache ssl_session_timeout ssl_session_tickets", "the resumption of TLS sessions cannot be configured"),
    ("ssl_client_certificate ssl_verify_client", "this restricts access; set `client_auth` in the `tls` of a listener"),
    ("ssl_verify_client_off", "not needed: a listener asks for no client certificate unless its `tls` has `client_auth`"),
    ("proxy_ssl_verify", "a cluster with `tls` verifies certificates by default; name a private CA as in `tls: { ca: ca.pem }`"),
    ("proxy_ssl_certificate proxy_ssl_certificate_key", "in a cluster, as in `tls: { cert: client.pem, key: client.key }`"),
    ("cache http-request_cache-use http-response_cache-store", "in a route, as in `cache: true`"),
    ("server_tokens", "not needed: the proxy does not send its version to clients"),
    ("proxy_cache_bypass proxy_no_cache", "nothing is cached unless a route has `cache`, so give such requests a route without it"),
    ("sub_filter sub_filter_once sub_filter_types", "bodies cannot be changed, so configure the public address in the application"),
    ("fastcgi_param fastcgi_index fastcgi_split_path_info uwsgi_param", "FastCGI and uwsgi are not built, so this stays in the server behind the proxy"),
];

/// Keys whose advice can be a fix, because `tests/migrations` compares it with nginx or HAProxy. All others get examples.
pub const COMPARED: &str = "add_header auth_basic auth_basic_user_file balance client_max_body_size default_backend del_header \
    deny httpchk path_beg path_end path_reg proxy_buffering proxy_hide_header proxy_http_version proxy_pass \
    proxy_request_buffering proxy_set_header return sendfile server servers set_header set_path tcp_nodelay tcp_nopush";

/// Keys of other proxies, and how their counterpart here differs.
#[rustfmt::skip]
const DIFFERENCES: &[(&str, &str)] = &[
    ("location locations", "nginx takes the most specific location; here the first route that matches wins"),
    ("path handle path_prefix", "`path_prefix` matches whole segments: `/api` and `/api/x`, not `/apix`"),
    ("proxy_pass", "nginx buffers bodies, as `buffer: true` does, and verifies no certificate of a service"),
    ("proxy_buffering proxy_request_buffering", "as in nginx, the other direction is buffered unless it is switched off too"),
    ("return", "nginx responds before it checks `allow`; here `allow` comes first"),
    ("add_header expires", "errors get the header too, as with nginx's `always`; `files.headers` spares them"),
    ("proxy_set_header", "a header whose fields are empty is still sent"),
    ("limit_req limit_req_zone", "each route counts for itself, no request is delayed, and `burst` includes the first request"),
    ("proxy_read_timeout proxy_send_timeout timeout_server", "`timeout` includes retries and ends with the response head; then `idle_timeout` applies"),
    ("proxy_next_upstream proxy_next_upstream_tries", "failed connections do not count as tries, and `retry_budget` limits retries"),
    ("gzip gzip_types", "text, JSON and scripts are compressed from 1KiB on, also with zstd; `types` does not imply text/html"),
    ("root alias index try_files file_server", "dot files are hidden, no link leaves the folder, and beside `cluster` a file comes first"),
    ("errors proxy_intercept_errors", "only browsers get the page, unless `clients: all` is set"),
    ("ip_hash hash", "clients are assigned to other endpoints than before"),
    ("max_fails fail_timeout", "failures count in a row, for each endpoint of the cluster, and repeated ejections last longer"),
    ("health_uri httpchk", "if every check fails, endpoints are still used, unless `panic: { to: reject }` is set"),
    ("set_real_ip_from", "the client is read from X-Forwarded-For, not X-Real-IP, for all hosts of the listener"),
    ("limit_conn", "idle connections count too, for all hosts of the listener"),
    ("worker_connections", "the limit counts the clients of a listener, not the connections of a worker"),
];

/// Variables of nginx, and the template fields that have the same value.
const SAME_VARIABLES: &[(&str, &str)] = &[
    ("$remote_addr", "{client_ip}"),
    ("$host", "{hostname}"),
    ("$http_host", "{host}"),
    ("$scheme", "{scheme}"),
    ("$request_method", "{method}"),
    ("$request_uri", "{uri}"),
];

/// Variables of nginx and Caddy, and the nearest template fields outside the access log.
const REQUEST_VARIABLES: &[(&str, &str)] = &[
    ("$args $query_string {http.request.uri.query}", "{query}"),
    ("$server_port {http.request.port}", "{port}"),
    ("$server_protocol {proto} {http.request.proto}", "{protocol}"),
    ("$remote_user {http.auth.user.id}", "{user}"),
    ("$ssl_protocol {tls_protocol}", "{tls_version}"),
    ("$ssl_cipher", "{tls_cipher}"),
    ("$ssl_client_escaped_cert", "{tls_client_cert_pem}"),
    ("$ssl_client_s_dn", "{tls_client_subject}"),
    ("$ssl_client_i_dn", "{tls_client_issuer}"),
    ("{http.request.scheme}", "{scheme}"),
    ("{http.request.method}", "{method}"),
    ("{http.request.uri}", "{uri}"),
];

/// Variables of nginx and Caddy, and the nearest template fields, which the access log has too.
const VARIABLES: &[(&str, &str)] = &[
    (
        "$remote_addr $binary_remote_addr {remote_host} {remote_ip} {http.request.remote.host}",
        "{client_ip}",
    ),
    (
        "$host $http_host $server_name {hostport} {http.request.host}",
        "{host}",
    ),
    ("$uri $document_uri {http.request.uri.path}", "{path}"),
    ("$request_id {http.request.uuid}", "{request_id}"),
    ("$upstream_addr $proxy_host {upstream_hostport}", "{endpoint}"),
];

/// Samples and log-format aliases of HAProxy, and the nearest template fields.
const SAMPLES: &[(&str, &str)] = &[
    ("%[src] %ci", "{client_ip}"),
    ("%[dst_port] %fp", "{port}"),
    ("%[method] %HM", "{method}"),
    ("%[path] %HP %HPO", "{path}"),
    ("%[query]", "{query}"),
    ("%[url] %[pathq] %[capture.req.uri] %HU", "{uri}"),
    ("%HV", "{protocol}"),
    ("%[unique-id] %[uuid] %[uuid()] %ID", "{request_id}"),
    ("%[ssl_fc,iif(https,http)]", "{scheme}"),
    ("%[ssl_fc_protocol] %sslv", "{tls_version}"),
    ("%[ssl_fc_cipher] %sslc", "{tls_cipher}"),
    ("%[ssl_c_s_dn]", "{tls_client_subject}"),
    ("%[ssl_c_i_dn]", "{tls_client_issuer}"),
    ("%[ssl_c_der,base64]", "{tls_client_cert}"),
    ("%[http_auth_user]", "{user}"),
    ("%[be_name]", "{cluster}"),
];

/// Aliases of HAProxy that have no field here. None of them can be mistaken for a percent-escape or a format of `strftime`.
const OTHER_ALIASES: &str = "%cp %fi %ft %si %sp %bi %bp %pid %rt %ST %HQ %Ts %Tl %tr";

/// True if a key is one of these words, in any case and with `-`, `_` or nothing between its parts.
pub(crate) fn is_among(key: &str, words: &str) -> bool {
    fn letters(word: &str) -> impl Iterator<Item = u8> {
        word.bytes()
            .filter(|b| !b"_- ".contains(b))
            .map(|b| b.to_ascii_lowercase())
    }
    words.split(' ').any(|word| letters(word).eq(letters(key)))
}

/// The job that a key in a block of this table stands for. A job of that block has priority.
#[must_use]
pub fn find(key: &str, table: &str) -> Option<&'static KnownJob> {
    if !matches!(table, "root" | "route" | "policy" | "cluster" | "listener") {
        return None;
    }
    let jobs = JOBS.iter().filter(|job| is_among(key, job.words));
    jobs.filter(|job| job.value != Layout || table == "root")
        .min_by_key(|job| job.home != table)
}

/// Reason why a key of another proxy is not needed.
#[must_use]
pub(crate) fn needless(key: &str) -> Option<&'static str> {
    NEEDLESS
        .iter()
        .find(|(words, _)| is_among(key, words))
        .map(|(_, why)| *why)
}

/// How the counterpart of a key of another proxy differs from it.
pub(crate) fn difference(key: &str) -> Option<&'static str> {
    let (_, difference) = DIFFERENCES.iter().find(|(words, _)| is_among(key, words))?;
    Some(difference)
}

/// True if [`templates`] gives a text the value that it has in nginx.
pub(crate) fn has_same_value(text: &str) -> bool {
    !replace_variables(text, |variable| {
        field(SAME_VARIABLES, variable).map(|_| String::new())
    })
    .contains(['$', '{', '}', '\\'])
}

fn field(table: &[(&str, &str)], variable: &str) -> Option<String> {
    let (_, ours) = table
        .iter()
        .find(|(theirs, _)| theirs.split(' ').any(|word| word == variable))?;
    Some((*ours).to_owned())
}

/// Offsets and texts of everything that looks like a variable: `$1`, `$name`, `{name}`, `{a.b}`, `{a:b}`.
pub fn variables(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.match_indices(['$', '{']).filter_map(|(at, sign)| {
        let rest = &text[at + 1..];
        let signs = if sign == "$" { "_" } else { "_.:-" };
        let length = rest
            .find(|c: char| !c.is_ascii_alphanumeric() && !signs.contains(c))
            .unwrap_or(rest.len());
        let is_complete = length > 0 && (sign == "$" || rest[length..].starts_with('}'));
        is_complete.then(|| (at, &text[at..at + 1 + length + usize::from(sign == "{")]))
    })
}

/// A text with our template fields in place of the variables of other proxies.
#[must_use]
pub fn templates(text: &str) -> String {
    replace_variables(text, |variable| {
        let header = || {
            Some(format!(
                "{{header:{}}}",
                variable.strip_prefix("$http_")?.replace('_', "-")
            ))
        };
        [SAME_VARIABLES, REQUEST_VARIABLES, VARIABLES]
            .iter()
            .find_map(|table| field(table, variable))
            .or_else(header)
    })
}

/// The same for a field of the access log, which can show more.
#[must_use]
pub(crate) fn log_templates(text: &str) -> String {
    replace_variables(text, |variable| {
        let header = |start: &str| Some(variable.strip_prefix(start)?.replace('_', "-"));
        let response = header("$sent_http_").or_else(|| header("$upstream_http_"));
        match variable {
            "$args" | "$query_string" => Some("{query}".to_owned()),
            "$request_uri" => Some("{path}?{query}".to_owned()),
            "$scheme" => Some("{scheme}".to_owned()),
            _ => field(VARIABLES, variable)
                .or(header("$http_").map(|name| format!("{{header:{name}}}")))
                .or(response.map(|name| format!("{{response_header:{name}}}"))),
        }
    })
}

/// The samples of HAProxy in a text: `%[src]`, `%{+Q}[src]`, and aliases such as `%ci`.
pub(crate) fn samples(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices('%')
        .filter_map(|(at, _)| sample_at(&text[at..]))
}

/// The sample with which a text begins.
fn sample_at(text: &str) -> Option<&str> {
    // Without this bound, a long text with many unclosed brackets would take quadratic time.
    let text = text.char_indices().nth(256).map_or(text, |(end, _)| &text[..end]);
    let rest = text.strip_prefix('%')?;
    let has_flags = rest.starts_with("{+") || rest.starts_with("{-");
    let rest = if has_flags { rest.split_once('}')?.1 } else { rest };
    let length = match rest.starts_with('[') {
        true => rest.find(']')? + 1,
        false => rest
            .find(|c: char| !c.is_ascii_alphanumeric())
            .unwrap_or(rest.len()),
    };
    let sample = &text[..text.len() - rest.len() + length];
    let is_alias = || field(SAMPLES, sample).is_some() || OTHER_ALIASES.split(' ').any(|word| word == sample);
    (has_flags || rest.starts_with('[') || is_alias()).then_some(sample)
}

/// A text with our template fields in place of the samples of HAProxy. Samples without a field stay.
pub(crate) fn replace_samples(text: &str) -> String {
    let header = |sample: &str| {
        let (fetch, name) = sample.strip_prefix("%[")?.strip_suffix(")]")?.split_once('(')?;
        let is_header = matches!(fetch, "hdr" | "req.hdr" | "req.fhdr") && crate::units::is_token(name);
        is_header.then(|| match name.to_ascii_lowercase().as_str() {
            "host" => "{host}".to_owned(),
            name => format!("{{header:{name}}}"),
        })
    };
    let (mut out, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('%') {
        let theirs = sample_at(&rest[at..]).unwrap_or("%");
        let ours = field(SAMPLES, theirs).or_else(|| header(theirs));
        out.extend([&rest[..at], ours.as_deref().unwrap_or(theirs)]);
        rest = &rest[at + theirs.len()..];
    }
    out + rest
}

fn replace_variables(text: &str, ours: impl Fn(&str) -> Option<String>) -> String {
    let (mut out, mut done) = (String::new(), 0);
    for (at, variable) in variables(text) {
        if let Some(ours) = ours(variable) {
            out.extend([&text[done..at], &ours]);
            done = at + variable.len();
        }
    }
    out + &text[done..]
}

/// The condition of `match` for a path with `*`, `{name}` or `:name`, as other proxies write patterns.
#[must_use]
pub(crate) fn path_pattern(path: &str) -> Option<(&'static str, String)> {
    // `{a,b}` is a shell's list of alternatives.
    let is_braced = |part: &str| {
        part.starts_with('{') && part.ends_with('}') && (part.contains(':') || !part.contains(','))
    };
    let is_name = |part: &str| part.len() > 1 && part.starts_with(':') || is_braced(part);
    let is_regex = |path: &str| {
        [".*", ".+", "]+", "]*", "\\"]
            .iter()
            .any(|sign| path.contains(sign))
            || path.ends_with('$')
    };
    let is_pattern = |path: &str| path.contains('*') || is_regex(path) || path.split('/').any(is_name);
    if !is_pattern(path) {
        return None;
    }
    let stem = ["/*", "/**", "/.*"].iter().find_map(|end| path.strip_suffix(end));
    if let Some(stem) = stem.filter(|stem| !is_pattern(stem)) {
        return Some(("path_prefix", if stem.is_empty() { "/" } else { stem }.to_owned()));
    }
    if is_regex(path) {
        return Some(("path_regex", path.to_owned()));
    }
    let part = |part: &str| {
        if is_name(part) {
            "[^/]+".to_owned()
        } else {
            regex::escape(part).replace("\\*", ".*")
        }
    };
    Some((
        "path_regex",
        path.split('/').map(part).collect::<Vec<_>>().join("/"),
    ))
}
