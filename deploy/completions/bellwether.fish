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
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "run" -d 'Serve in the foreground, watch the file, drain on SIGTERM'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "demo" -d 'Start small services and a proxy in front of them, to try things out'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "check" -d 'Parse and validate a configuration, and run its tests'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "config" -d 'Show the configuration in force'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "status" -d 'Show what is wrong in a running proxy, since when, why, and what to do'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "events" -d 'List the changes of state in a running proxy'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "tap" -d 'Show live requests: the endpoints chosen and why, attempts, waits and consistency'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "breaker" -d 'Open a circuit breaker for maintenance, or close it'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "endpoint" -d 'Take an endpoint out of service for some time, or put it back'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "explain" -d 'Show the route that a request takes, and the reasons against earlier ones'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "leader" -d 'Show the leader of a cluster and the evidence for it; pause writes for a switchover'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "sessions" -d 'List the sessions of PostgreSQL: client, role, database, servers, state, and what binds them'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "transaction" -d 'List transactions, show one, or retry, undo or skip its steps'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "copies" -d 'Show the writes that endpoints of replicated clusters lack'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "stores" -d 'Show the stores of registers, or report that a change of them has copied every key'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "fleet" -d 'Show the Raft voters of the fleet, or replace one'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "capture" -d 'Install, show or remove the nftables rules that redirect connections to the proxy'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "schema" -d 'Print the JSON Schema of the configuration'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "reload" -d 'Apply the configuration file now, and print the changes or the errors'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "drain" -d 'Report the proxy as not ready, and finish running requests'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "undrain" -d 'End a drain'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "quit" -d 'Drain, then end the process'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "wait" -d 'Wait until the proxy is ready, and run a command if there is one'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "log-level" -d 'Change the level of the diagnostic log of the running proxy'
complete -c bellwether -n "__fish_bellwether_needs_command" -f -a "version" -d 'Print the version'
complete -c bellwether -n "__fish_bellwether_using_subcommand run" -s c -l config -d 'Configuration file; `-` reads standard input' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand run" -l seed -d 'Seed for all random choices, to repeat a run' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand run" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l listen -d 'Address on which the proxy listens' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l admin -d 'Address of metrics and admin API' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l script -d 'Run a script without user input, and exit with 0 if no client saw an error and no confirmed write was lost, otherwise with 1' -r -f -a "chaos\t'Kill, freeze and cut off the leader of the ledger, one after the other, under load'"
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l calm -d 'Time between two actions of the script' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -l no-hold -d 'Refuse writes while the ledger has no leader, instead of holding them'
complete -c bellwether -n "__fish_bellwether_using_subcommand demo" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -s c -l config -d 'Configuration file; `-` reads standard input' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -l with -d 'Configuration of another proxy, which must elect leaders in the same registries; may be repeated' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'A single JSON document in a stable format'
github\t'Annotations of GitHub Actions'
sarif\t'SARIF 2.1.0, for code scanning tools'"
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -l strict -d 'Fail on warnings too'
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -s v -l verbose -d 'Also show all hints, and sample requests for each route'
complete -c bellwether -n "__fish_bellwether_using_subcommand check" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and not __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and not __fish_seen_subcommand_from show" -f -a "show" -d 'Print all settings in force, including defaults'
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and __fish_seen_subcommand_from show" -s c -l config -d 'Configuration file; `-` reads standard input' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and __fish_seen_subcommand_from show" -l only -d 'Only this part, for example `clusters.app` or `routes.shop.retry`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and __fish_seen_subcommand_from show" -l origin -d 'Add the origin of each value: file:line, profile or default'
complete -c bellwether -n "__fish_bellwether_using_subcommand config; and __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -s w -l watch -d 'Show the status again every second, until Ctrl-C'
complete -c bellwether -n "__fish_bellwether_using_subcommand status" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -l kind -d 'Only these kinds, such as `problem,leader`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -s o -l output -d 'Format of the output; JSON has an event per line' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -s f -l follow -d 'Keep printing new events, until Ctrl-C'
complete -c bellwether -n "__fish_bellwether_using_subcommand events" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l route -d 'Only requests of this route' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l status -d 'Only these statuses, such as `503` or `5xx,429`; 499 is a client that gave up' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l request-id -d 'Only requests with this `x-request-id`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l cluster -d 'Only requests to this cluster' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l endpoint -d 'Only requests with an attempt at this endpoint' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l path -d 'Only paths that begin with this' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l max-rps -d 'Requests to show per second, 1 to 1000; the others are counted [default: 100]' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -s n -l count -d 'End after this many requests' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l duration -d 'End after this time, such as `30s`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -s o -l output -d 'Format of the output; JSON has a request per line' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand tap" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l for -d 'Time after which the order ends: 10m by default, 24h at most' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l reason -d 'Reason, which the status and the log show' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand breaker" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l for -d 'Time after which the order ends: 10m by default, 24h at most' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l reason -d 'Reason, which the status and the log show' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -l force -d 'Drain it even if no other endpoint is in service'
complete -c bellwether -n "__fish_bellwether_using_subcommand endpoint" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s H -l header -d 'A header of the request, `name: value`; may be repeated' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l client-ip -d 'Address of the client; this machine by default' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l peer -d 'SPIFFE ID of the client; by default it has no certificate' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l workload -d 'Proxy that receives the request, if routes have `workloads`; by default the one that `run` would be' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l listener -d 'Listener that receives the request; by default the first that fits the URL' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s d -l data -d 'Body of the request, if it matters for telling reads from writes' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l database -d 'Database whose functions and tables the statement is checked against' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -l live -d 'Ask the running proxy instead of using the file'
complete -c bellwether -n "__fish_bellwether_using_subcommand explain" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l max -d 'Time limit of a pause' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l reason -d 'Reason, which is recorded in the events' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand leader" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -l end -d 'End the sessions of this role, and list those' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -s o -l output -d 'Format of the output' -r -f -a "text\t''
json\t''"
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand sessions" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l reason -d 'Reason, which is recorded in the history' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l if-state -d 'Refuse the command unless the transaction is still in this state' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l state -d 'List transactions in this state: open, stuck, doing, confirming, undoing, done, undone or unknown' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l route -d 'List transactions of this route only' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -s o -l output -d 'Format of the output' -r -f -a "text\t''
json\t''"
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand transaction" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -l mark -d 'With accept: refuse if the endpoint was marked again since this mark was shown' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -s o -l output -d 'Format of the output' -r -f -a "text\t''
json\t''"
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand copies" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -s o -l output -d 'Format of the output' -r -f -a "text\t''
json\t''"
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand stores" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -s o -l output -d 'Format of the output' -r -f -a "text\t'Text for people'
json\t'JSON of the admin API'"
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand fleet" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "install" -d 'Redirect new TCP connections of this whole network namespace; replaces earlier capture rules'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "remove" -d 'Delete the capture rules, if there are any'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "show" -d 'List the capture rules with their packet counts; exit code 1 if there are none'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "wait" -d 'In a pod, without privileges: wait until its node has installed the capture rules'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and not __fish_seen_subcommand_from install remove show wait agent" -f -a "agent" -d 'On a node: install the CNI plugin, and the capture rules of pods that wait for them'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l inbound -d 'Redirect connections from other hosts to the listener on this port' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l outbound -d 'Redirect connections of local processes to the listener on this port' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l except-user -d 'Users whose connections are not captured; the proxy must run as one of them [default: 64102]' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l except-port -d 'Local ports that other hosts reach directly, for probes and metrics' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l except-outbound-port -d 'Remote ports that local processes reach directly' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l except-network -d 'Addresses or networks that local processes reach directly' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -l host-network -d 'Install the rules also in the network namespace of a host or node, where they capture all its processes'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from install" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from remove" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from wait" -l rules -d 'The rules to ask for, as the options of `install` in one argument' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from wait" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from agent" -l netns-dir -d 'Folder in which the container runtime mounts the network namespaces of pods' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from agent" -l conf-dir -d 'Add the plugin to the CNI configuration in this folder, until the agent stops' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from agent" -l bin-dir -d 'Folder with the node\'s CNI plugins, at the same path as on the node' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand capture; and __fish_seen_subcommand_from agent" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand schema" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l dry-run -d 'Only print the changes, without applying them'
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -l wait -d 'Wait until the proxy is ready with the new configuration, for at most a minute'
complete -c bellwether -n "__fish_bellwether_using_subcommand reload" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l max -d 'Time limit for `--wait`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -l wait -d 'Wait until there are no connections and no requests'
complete -c bellwether -n "__fish_bellwether_using_subcommand drain" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand undrain" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -l now -d 'End without waiting for running requests'
complete -c bellwether -n "__fish_bellwether_using_subcommand quit" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l timeout -d 'Time limit for waiting' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -l quit -d 'Stop the proxy when the command has ended'
complete -c bellwether -n "__fish_bellwether_using_subcommand wait" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -l admin -d 'The running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`' -r
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -l admin-token-file -d 'File with the token of `admin.auth`; `$BELLWETHER_ADMIN_TOKEN` holds the token itself' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -l admin-ca -d 'PEM file with the authority to trust for `https`' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -s c -l config -d 'Configuration file with the address of the admin listener' -r -F
complete -c bellwether -n "__fish_bellwether_using_subcommand log-level" -s h -l help -d 'Print help'
complete -c bellwether -n "__fish_bellwether_using_subcommand version" -s h -l help -d 'Print help'
