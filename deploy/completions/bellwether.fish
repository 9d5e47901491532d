# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_bellwether_global_optspecs
    string join \n h/help V/version
end

function __fish_bellwether_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_bellwether_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_bellwether_using_subcommand
    set -l cmd (__fish_bellwether_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c bellwether -n "__fish_bellwether_needs_command" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_needs_command" -s V -l version -d 'Print version'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "run" -d 'Run the proxy in the foreground; it reloads when the file changes and drains on SIGTERM'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "demo" -d 'Try Bellwether out with a few sample services behind a proxy'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "check" -d 'Validate a configuration file and run the tests in it'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "config" -d 'Show the effective configuration, including defaults'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "status" -d 'Show the current problems of a running proxy, their causes, and what to do about them'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "events" -d 'List recent events in a running proxy, such as ejections, reloads and leader changes'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "tap" -d 'Watch live requests, with the endpoint that each went to and why, its retries and its waits'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "breaker" -d 'Open a circuit breaker for maintenance, or close it again'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "cache" -d 'Purge responses from the cache of a running proxy'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "endpoint" -d 'Drain an endpoint for maintenance, or simulate its failure in a drill'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "zone" -d 'Drain a zone in all clusters, for maintenance or because it is in trouble'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "explain" -d 'Show which route a request would take, and why earlier routes do not match'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "leader" -d 'Show which member of a cluster is the leader and why, or pause writes for a switchover'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "sessions" -d 'List PostgreSQL sessions with their client, role, database, servers, state and what pins them'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "transaction" -d 'List or inspect transactions, or retry, undo or skip their steps'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "copies" -d 'Show the writes that have not yet reached every endpoint of a replicated cluster'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "stores" -d 'Show the stores that hold replicated registers, or finish a change of stores'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "fleet" -d 'Show the Raft voters of the fleet, or replace one'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "capture" -d 'Install, show or remove the nftables rules that redirect connections to the proxy'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "schema" -d 'Print the JSON Schema of the configuration'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "reload" -d 'Reload the configuration file now, and print what changed or why it was refused'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "drain" -d 'Mark the proxy as not ready and let requests in flight finish, without stopping it'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "undrain" -d 'End a drain, so that the proxy reports ready again'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "quit" -d 'Shut the proxy down gracefully: drain it, then stop the process'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "wait" -d 'Wait until the proxy is ready, then optionally run a command'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "log-level" -d 'Change the log level of a running proxy until its next restart'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "version" -d 'Print the version'
complete -c bellwether -n "__fish_bellwether_using_subcommand run" -s c -l config -d 'Configuration file; `-` reads standard input' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand run" -l seed -d 'Seed for all random choices, to repeat a run' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand run" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l listen -d 'Address on which the proxy listens' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l admin -d 'Address of the status page, the metrics and the admin API' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l script -d 'Run a script without user input. The exit code is 0 if no client saw an error and no acknowledged write was lost, and 1 otherwise' -r -f -a "chaos\t'Kill, freeze and cut off the leader of the ledger, one after the other, under load'"
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l calm -d 'Time between two actions of the script' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l no-hold -d 'Refuse writes while the ledger has no leader, instead of holding them'
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -s c -l config -d 'Configuration file; `-` reads standard input' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -l with -d 'Also check that this configuration of another proxy elects leaders in the same registries; may be repeated' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'A single JSON document in a stable format'
github\t'Annotations of GitHub Actions'
sarif\t'SARIF 2.1.0, for code scanning tools'"
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -l strict -d 'Treat warnings as errors'
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -s v -l verbose -d 'Also show all hints, and sample requests for each route'
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and not __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and not __fish_seen_subcommand_from show" -f -a "show" -d 'Print every effective setting, including defaults'
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and __fish_seen_subcommand_from show" -s c -l config -d 'Configuration file; `-` reads standard input' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and __fish_seen_subcommand_from show" -l only -d 'Show only this part, for example `clusters.app` or `routes.shop.retry`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and __fish_seen_subcommand_from show" -l origin -d 'Show where each value comes from: a file and line, a profile, or the default'
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -s w -l watch -d 'Refresh the status every second until you press Ctrl-C'
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -l kind -d 'Show only these kinds of event, such as `problem,leader`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -s o -l output -d 'Format of the output; `json` prints one event per line' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -s f -l follow -d 'Keep printing new events until you press Ctrl-C'
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l route -d 'Show only requests on this route' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l status -d 'Show only these statuses, such as `503` or `5xx,429`; 499 means that the client gave up' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l request-id -d 'Show only requests with this `x-request-id`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l cluster -d 'Show only requests to this cluster' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l endpoint -d 'Show only requests that were sent to this endpoint at least once' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l path -d 'Show only requests whose path begins with this prefix' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l max-rps -d 'Maximum number of requests to show per second, from 1 to 1000; the rest are only counted [default: 100]' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -s n -l count -d 'Stop after this many requests' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l duration -d 'Stop after this time, such as `30s`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -s o -l output -d 'Format of the output; `json` prints one request per line' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l for -d 'How long the override lasts: 10m by default, 24h at most' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l reason -d 'A reason to show in `status` and in the log' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand cache; and not __fish_seen_subcommand_from purge" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand cache; and not __fish_seen_subcommand_from purge" -f -a "purge" -d 'Remove the cached responses of a route, or those whose URL begins with a prefix'
complete -c bellwether -n "__fish_bellwether_using_subcommand cache; and __fish_seen_subcommand_from purge" -l route -d 'Purge only this route\'s responses, whatever its name looks like' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand cache; and __fish_seen_subcommand_from purge" -s o -l output -d 'Format of the output' -r -f -a "text\t''
json\t''"
complete -c bellwether -n "__fish_bellwether_using_subcommand cache; and __fish_seen_subcommand_from purge" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand cache; and __fish_seen_subcommand_from purge" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand cache; and __fish_seen_subcommand_from purge" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand cache; and __fish_seen_subcommand_from purge" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand cache; and __fish_seen_subcommand_from purge" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l for -d 'How long the override lasts. A drain: 10m by default, 24h at most. A drill: 1m by default, 1h at most' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l reason -d 'A reason to show in `status` and in the log' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l max -d 'Time limit for --wait: 60s by default' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l delay -d 'With `slow`: the delay to add to everything that the endpoint sends' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l force -d 'Go ahead even if the cluster has no other healthy endpoint'
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l wait -d 'With `drain`: wait until the endpoint\'s requests, streams and connections have finished'
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -l for -d 'How long the drain lasts: 10m by default, 24h at most' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -l reason -d 'A reason to show in `status`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -l max -d 'Time limit for --wait: 60s by default' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -l force -d 'Go ahead even if some clusters have no healthy endpoint elsewhere; those keep using the zone'
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -l wait -d 'Wait until the zone\'s requests, streams and connections have finished'
complete -c bellwether -n "__fish_bellwether_using_subcommand zone" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s H -l header -d 'Request header, written as `name: value`; may be repeated' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l client-ip -d 'IP address of the client; the default is this machine' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l peer -d 'SPIFFE ID of the client; by default the client has no certificate' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l workload -d 'Workload whose proxy receives the request, for routes with `workloads`; the default is the one that `run` would use' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l listener -d 'Listener that receives the request; the default is the first one that matches the URL' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s d -l data -d 'Request body, for routes that use it to tell reads from writes' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l database -d 'Database whose functions and tables the statement is checked against' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l live -d 'Query the running proxy instead of reading the configuration file'
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l max -d 'Time after which a pause ends automatically' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l reason -d 'Reason to record in the event log' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -l end -d 'Terminate the sessions of this role, and list the ones that were terminated' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -s o -l output -d 'Format of the output' -r -f -a "text\t''
json\t''"
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l reason -d 'Reason to record in the transaction\'s history' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l if-state -d 'Refuse the command unless the transaction is still in this state' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l state -d 'List transactions in this state: open, stuck, doing, confirming, undoing, done, undone or unknown' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l route -d 'List transactions of this route only' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -s o -l output -d 'Format of the output' -r -f -a "text\t''
json\t''"
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -l mark -d 'Make `accept` fail if the endpoint has been marked incomplete again since this mark number was shown' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -s o -l output -d 'Format of the output' -r -f -a "text\t''
json\t''"
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -s o -l output -d 'Format of the output' -r -f -a "text\t''
json\t''"
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "install" -d 'Redirect all new TCP connections in this network namespace to the proxy, replacing any earlier capture rules'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "remove" -d 'Delete the capture rules, if there are any'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "show" -d 'List the capture rules with their packet counts; the exit code is 1 if there are none'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "wait" -d 'Wait inside a pod until its node has installed the capture rules; this needs no privileges'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "agent" -d 'Run the node agent, which installs the CNI plugin and the capture rules of waiting pods'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l inbound -d 'Redirect connections from other hosts to the listener on this port' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l outbound -d 'Redirect connections of local processes to the listener on this port' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l except-user -d 'Users whose connections are not captured; the proxy must run as one of them [default: 64102]' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l except-port -d 'Local ports that other hosts reach directly, for probes and metrics' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l except-outbound-port -d 'Remote ports that local processes reach directly' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l except-network -d 'Addresses or networks that local processes reach directly' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l host-network -d 'Allow the rules to be installed in the network namespace of a host or node, where they capture every process'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from remove" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from wait" -l rules -d 'The rules to request, written as the options of `install` in a single argument' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from wait" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from agent" -l netns-dir -d 'Folder in which the container runtime mounts the network namespaces of pods' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from agent" -l conf-dir -d 'Add the plugin to the CNI configuration in this folder for as long as the agent runs' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from agent" -l bin-dir -d 'Folder with the node\'s CNI plugins, at the same path as on the node' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from agent" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand schema" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l dry-run -d 'Only print the changes, without applying them'
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l wait -d 'Wait up to a minute until the proxy is ready with the new configuration'
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l max -d 'Time limit for `--wait`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l wait -d 'Wait until all connections have closed and all requests have finished'
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -l now -d 'Stop immediately, without waiting for requests in flight'
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l timeout -d 'Maximum time to wait' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l quit -d 'Stop the proxy when the command has ended'
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -l admin -d 'Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -l admin-token-file -d 'File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -l admin-ca -d 'PEM file with the CA certificate to trust for an `https` admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -s c -l config -d 'Configuration file from which to read the admin address' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand version" -s h -l help -d 'Print help'
