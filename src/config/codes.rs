//! Codes of all problems in configurations. A code never changes its meaning, and is not reused.

/// Codes and meanings, in order.
pub const CODES: &[(&str, &str)] = &[
    (
        "E0101",
        "The file is not valid YAML, usually because a line is indented incorrectly.",
    ),
    ("E0102", "A line is indented with a tab instead of spaces."),
    (
        "E0103",
        "A quote, `[` or `{` is never closed, or an escape sequence is invalid.",
    ),
    (
        "E0104",
        "An unquoted `*` starts a YAML alias. Quote the value, or define the anchor.",
    ),
    ("E0105", "An IPv6 address must be quoted."),
    ("E0106", "A name or key appears twice."),
    ("E0107", "The file is empty."),
    (
        "E0108",
        "The file uses YAML tags, directives or multiple documents, which are not supported.",
    ),
    (
        "E0109",
        "The file is not UTF-8, is nested too deeply, or is too large before or after expanding aliases.",
    ),
    (
        "E0110",
        "A value starts with a character that is special in YAML, and must be quoted.",
    ),
    (
        "E0111",
        "The file contains an invisible character, or one that looks like another.",
    ),
    (
        "E0112",
        "The file is not a Bellwether configuration, but that of another program or a file such as `.env`.",
    ),
    ("E0201", "A key is unknown."),
    ("E0202", "A required key is missing."),
    (
        "E0203",
        "A value has the wrong structure, such as a list where a block is expected.",
    ),
    ("E0204", "A key has no value."),
    ("E0205", "Two mutually exclusive keys are both set."),
    (
        "E0206",
        "One of several alternative keys is required, but none is set.",
    ),
    ("E0207", "A setting uses another proxy's name for it."),
    (
        "E0208",
        "The file is for another version of the configuration format.",
    ),
    ("E0209", "A key is in the wrong block."),
    (
        "E0210",
        "A value from `config show` is marked as inherited from a policy that is not used here.",
    ),
    ("E0301", "The value is not a duration, such as `5s`."),
    ("E0302", "The value is not a size, such as `64KiB`."),
    ("E0303", "The value is not a percentage, such as `5%`."),
    ("E0304", "The value is not a rate, such as `100/s`."),
    ("E0305", "The value is not one of the choices for this key."),
    ("E0306", "The value is not a valid address, host or URL."),
    ("E0307", "A regular expression is invalid."),
    (
        "E0308",
        "The value is not a CIDR block. As a warning, the block has bits set beyond its prefix length.",
    ),
    ("E0309", "A status code is invalid, or is not allowed here."),
    ("E0310", "A `${…}` reference cannot be resolved."),
    (
        "E0311",
        "The value is not a request attribute, such as `client_ip` or `header:NAME`.",
    ),
    ("E0312", "A number or duration is out of range."),
    (
        "E0313",
        "The value is an unsupported spelling of `true`, `false` or `off`.",
    ),
    (
        "E0314",
        "A header's name or value is invalid, or the header may not be changed.",
    ),
    ("E0315", "The value is not a JSON pointer, such as `/role`."),
    ("E0316", "The value is not a valid path."),
    ("E0317", "The value is not a valid gRPC method name."),
    ("E0318", "The value is not valid base64."),
    ("E0401", "The named cluster does not exist."),
    ("E0402", "The named listener does not exist."),
    ("E0403", "The named policy does not exist."),
    ("E0404", "The named leader preset does not exist."),
    (
        "E0405",
        "An included file is missing, is unreadable, or includes itself.",
    ),
    ("E0406", "The same name is defined in two files."),
    ("E0407", "The named transaction step does not exist."),
    ("E0501", "Two routes match the same requests."),
    (
        "E0502",
        "The consistency level requires a cluster with a `leader`.",
    ),
    ("E0503", "`bounded_staleness` requires `max_staleness`."),
    (
        "E0504",
        "Session tokens are kept in memory or Redis, but no `session` key identifies the client.",
    ),
    ("E0505", "Two listeners use the same address."),
    ("E0506", "Hash-based load balancing has nothing to hash on."),
    ("E0507", "All weights are 0."),
    ("E0508", "gRPC is routed to a cluster that uses HTTP/1.1."),
    (
        "E0509",
        "`leader.static` requires exactly one leader among the endpoints.",
    ),
    ("E0510", "One of the configuration's `tests` fails."),
    (
        "E0511",
        "A guarantee, such as a consistency level, cannot be provided with these settings.",
    ),
    ("E0512", "A route redirects to itself."),
    (
        "E0513",
        "A route replaces a path prefix, but does not match on one.",
    ),
    ("E0514", "An HTTP setting is used on a TCP listener."),
    ("E0515", "A transaction step cannot be undone."),
    (
        "E0516",
        "A step's `undo` depends on a response that could be lost.",
    ),
    (
        "E0517",
        "A transaction step depends on a response that may not have arrived yet.",
    ),
    ("E0518", "HTTP/3 is enabled on a listener that cannot support it."),
    ("E0519", "The hash of a PostgreSQL password cannot be used."),
    (
        "E0540",
        "A safe method such as GET runs a transaction, so a crawler could trigger it.",
    ),
    (
        "E0541",
        "`replicate` has neither `late` nor `versions`, so a restart would lose undelivered writes.",
    ),
    (
        "E0545",
        "A route with a `cache` goes to a cluster with a `leader`, but names no consistency level.",
    ),
    ("E0601", "A referenced file is missing or unreadable."),
    ("E0602", "A certificate or private key cannot be used."),
    ("E0603", "The proxy cannot listen on an address."),
    (
        "E0604",
        "Other machines could use the admin listener without a token.",
    ),
    ("E0605", "The proxy lacks the permission to listen on a port."),
    ("E0606", "The configuration file is missing or unreadable."),
    (
        "E0607",
        "A certificate has expired, or does not cover its configured names.",
    ),
    ("E0608", "A reload changes a setting that requires a restart."),
    (
        "E0609",
        "A log, data store or Raft file cannot be opened, or a thread cannot be started.",
    ),
    (
        "E0610",
        "A setting requires a feature that this build does not include.",
    ),
    (
        "E0611",
        "A gRPC descriptor set is too large, is invalid, or describes no service.",
    ),
    ("E0620", "A name or port is not valid in Kubernetes."),
    ("E0621", "A SPIFFE ID or peer name can never match a certificate."),
    (
        "E0622",
        "A workload is not in the form `NAMESPACE/ACCOUNT`, or is required but not set.",
    ),
    (
        "E0625",
        "`original_destination` is set on a listener that cannot receive captured traffic.",
    ),
    (
        "E0626",
        "Captured traffic that matches no route would bypass an `allow` rule.",
    ),
    (
        "E0630",
        "An `allow` rule is ambiguous, empty or impossible to satisfy.",
    ),
    ("E0631", "A line in a password file cannot be used."),
    ("E0632", "Browsers would not accept a `cors` setting."),
    ("E0633", "The value is not a media type that can be compressed."),
    (
        "E0634",
        "`sticky` has an invalid cookie name, or cannot be used in this cluster.",
    ),
    (
        "E0635",
        "A `fallback` lists statuses, but has no `direct_response` to use as the error page.",
    ),
    (
        "E0636",
        "A route with `allow` has no path or listener to protect, so a later route would serve its requests.",
    ),
    (
        "E0637",
        "A restriction cannot work, so the requests that it is written for would be open.",
    ),
    (
        "E0638",
        "A route without `listeners` would be served without the client certificates or `accept_from` of one listener.",
    ),
    ("E0640", "An `acme` setting cannot be used."),
    (
        "E0641",
        "`acme` has no name to obtain a certificate for, or has one that it cannot validate.",
    ),
    (
        "E0660",
        "A change to a cluster would lose writes or result in two leaders.",
    ),
    ("E0670", "A `files` setting cannot be used."),
    ("W0501", "A route can never match any request."),
    (
        "W0502",
        "Two durations conflict, such as a health check's timeout that exceeds its interval.",
    ),
    ("W0503", "Writes may be executed twice."),
    (
        "W0504",
        "No epoch is reported, so the proxy cannot choose between two members that claim to be the leader.",
    ),
    ("W0505", "A cluster or policy is never used."),
    ("W0506", "No route applies to an outbound listener."),
    ("W0507", "A cluster's list of endpoints is empty."),
    ("W0508", "A server's TLS certificate is not verified."),
    (
        "W0509",
        "etcd may reject a `user` together with a client certificate that has a common name.",
    ),
    (
        "W0510",
        "A TCP health check of MariaDB or MySQL fills its log, and passes even if it refuses all clients.",
    ),
    (
        "W0517",
        "The cluster of a PostgreSQL listener has no `leader.user`.",
    ),
    ("W0518", "A `session` setting has no effect."),
    ("W0520", "Settings contradict each other."),
    (
        "W0529",
        "A health check sends an escape sequence literally, because it is not in double quotes.",
    ),
    (
        "W0530",
        "A transaction's idempotency keys could stop being recognised, or are shared between clients.",
    ),
    ("W0532", "A secret would be saved in the transaction store."),
    (
        "W0533",
        "A transaction is used with gRPC, which it does not support.",
    ),
    (
        "W0570",
        "An election across several machines has a loopback or Unix socket endpoint.",
    ),
    (
        "W0571",
        "A rate limit with `scope: fleet` is on a route without a `name`.",
    ),
    ("W0601", "A certificate has expired or will expire soon."),
    (
        "W0602",
        "The certificate files in `identity` cannot be used at the moment.",
    ),
    (
        "W0607",
        "A certificate is used for a name that it does not cover.",
    ),
    ("W0608", "A change takes effect only after a restart."),
    (
        "W0625",
        "A listener would miss some captured connections because of the address on which it listens.",
    ),
    (
        "W0626",
        "A listener that requires client certificates refuses captured connections to ports outside `http_ports`.",
    ),
    (
        "W0630",
        "An `allow`, `cors` or `sticky` setting does not work for some clients.",
    ),
    ("W0631", "A restriction is empty, and therefore admits nobody."),
    ("W0632", "A password file uses hashes that are quick to crack."),
    (
        "W0633",
        "A condition requires a client certificate, but the listener does not request one.",
    ),
    (
        "W0634",
        "Entries of `sni` share a certificate, and therefore do not advertise HTTP/3.",
    ),
    (
        "W0636",
        "A rule's `workloads` looks like a misspelling of this proxy's workload.",
    ),
    (
        "W0637",
        "A sidecar's rule matches on the host, which the caller chooses.",
    ),
    ("W0640", "A path contains a dot segment or repeated slashes."),
    (
        "W0641",
        "A regex, or a part of it, can never match a normalised path.",
    ),
    (
        "W0642",
        "A substitution does not produce a valid path, or has a reference that is not expanded.",
    ),
    (
        "W0643",
        "A condition tests a protocol-dependent header, or a percent-escape in the already decoded query.",
    ),
    (
        "W0644",
        "A secret consists of the asterisks with which `config show` masks it.",
    ),
    (
        "W0645",
        "A restriction probably matches less than intended, as with the literal `*` in `/admin/*`.",
    ),
    (
        "W0647",
        "A value contains a sample of HAProxy, such as `%[src]`, which is sent as literal text.",
    ),
    (
        "W0648",
        "A directive of nginx or HAProxy is indented so that YAML reads it as part of the value above it.",
    ),
    (
        "W0649",
        "A route that any client can choose comes before a restriction on some of its paths.",
    ),
    ("H0701", "A cluster has several endpoints but no health check."),
    ("H0702", "A route has no `name`."),
    (
        "H0703",
        "An election is stored in Redis, so a Redis failover can result in two leaders.",
    ),
    (
        "H0704",
        "A consistency level is guaranteed only for clients that keep their session token.",
    ),
    (
        "H0710",
        "A condition looks like a wildcard or regex, but is compared literally.",
    ),
    (
        "H0711",
        "A value contains another proxy's variable, which is sent as literal text.",
    ),
    (
        "H0712",
        "A rate limit has no `key`, so all clients share one allowance.",
    ),
    ("H0713", "Port 443 is used without `tls`."),
    (
        "H0714",
        "The last route matches only the exact path `/`, rather than every path.",
    ),
    (
        "H0715",
        "The proxy would not be able to write a file on this machine.",
    ),
    ("H0716", "A key has no effect."),
    (
        "H0717",
        "A regex seems intended to match part of a value, but has to match all of it.",
    ),
    ("H0718", "A route's host is missing from `acme.names`."),
    (
        "H0770",
        "A directory that `files` serves does not exist on this machine.",
    ),
];

#[cfg(test)]
mod tests {
    use super::CODES;

    #[test]
    fn every_code_in_the_sources_is_listed_once() {
        let mut listed: Vec<&str> = CODES.iter().map(|(code, _)| *code).collect();
        let count = listed.len();
        listed.dedup();
        assert_eq!(listed.len(), count);
        let mut folders = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..")];
        let mut seen = 0;
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(&folder).expect("sources") {
                let path = entry.expect("entry").path();
                if path.is_dir() {
                    folders.push(path);
                    continue;
                }
                let text = std::fs::read_to_string(&path).expect("text");
                for (at, _) in text.match_indices('"') {
                    let Some(word) = text.get(at + 1..at + 7) else {
                        continue;
                    };
                    let is_code = word.ends_with('"')
                        && word.starts_with(['E', 'W', 'H'])
                        && word[1..5].bytes().all(|b| b.is_ascii_digit());
                    if is_code {
                        seen += 1;
                        assert!(listed.contains(&&word[..5]), "{} uses {word}", path.display());
                    }
                }
            }
        }
        assert!(seen > listed.len(), "the sources were found");
    }
}
