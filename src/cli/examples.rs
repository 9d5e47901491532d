//! The examples that `--help` prints below the options of the main commands.
//!
//! Each explanation is a shell comment, so that a user can paste a whole block.

pub(crate) const OVERVIEW: &str = "\
Examples:
  bellwether demo                     # try the proxy without writing a configuration
  bellwether check bellwether.yaml    # validate a configuration file
  bellwether run -c bellwether.yaml   # start the proxy
  bellwether status                   # find out what is wrong with the running proxy

Run `bellwether COMMAND --help` for the options and examples of a command.";

pub(crate) const RUN: &str = "\
Example:
  bellwether run -c bellwether.yaml";

pub(crate) const DEMO: &str = "\
Examples:
  bellwether demo                  # start the demo and explore it yourself
  bellwether demo --script chaos   # watch three leader failures under load";

pub(crate) const CHECK: &str = "\
Examples:
  bellwether check bellwether.yaml            # report errors and warnings
  bellwether check --strict bellwether.yaml   # also fail on warnings, for example in CI";

pub(crate) const CONFIG: &str = "\
Example:
  bellwether config show --origin --only clusters.app   # one cluster, and where each value is set";

pub(crate) const STATUS: &str = "\
The exit code is 7 if users are affected by a problem, and 0 if they are not.

Examples:
  bellwether status            # show all problems, the worst first
  bellwether status payments   # show one route or cluster, with its endpoints
  bellwether status --watch    # keep watching during an incident";

pub(crate) const EVENTS: &str = "\
Example:
  bellwether events --follow --kind problem,leader   # watch problems and leader changes";

pub(crate) const TAP: &str = "\
Examples:
  bellwether tap --status 5xx         # watch the requests that fail
  bellwether tap --route shop -n 10   # show the next ten requests on one route";

pub(crate) const BREAKER: &str = "\
Examples:
  bellwether breaker shop open --for 30m --reason migration   # put a route into maintenance
  bellwether breaker shop close                               # end the maintenance early";

pub(crate) const ENDPOINT: &str = "\
Examples:
  bellwether endpoint app 10.0.0.1:8000 drain --wait --max 2m   # wait until it can be restarted
  bellwether endpoint app 10.0.0.1:8000 undrain                 # put it back into rotation
  bellwether endpoint app 10.0.0.1:8000 fail --for 30s          # rehearse a crash
  bellwether endpoint app 10.0.0.1:8000 slow --delay 500ms      # rehearse a slowdown
  bellwether endpoint app 10.0.0.1:8000 recover                 # end the drill early

`drain --wait` exits with 0 when nothing is running at the endpoint any more, with 6 if something is still running after --max, \
with 5 if the proxy cannot be reached, and with 1 if the drain is refused or ends during the wait.";

pub(crate) const ZONE: &str = "\
Examples:
  bellwether zone eu-west-1a drain --for 2h --wait   # wait until the zone can be shut down
  bellwether zone eu-west-1a undrain                 # let the traffic return early

`drain --wait` has the same exit codes as with `bellwether endpoint`.";

pub(crate) const EXPLAIN: &str = "\
Examples:
  bellwether explain GET https://shop.example/cart          # use the configuration file
  bellwether explain --live GET https://shop.example/cart   # query the running proxy
  bellwether explain SQL 'SELECT * FROM orders'             # see whether a replica may answer";

pub(crate) const LEADER: &str = "\
Examples:
  bellwether leader db                   # show the leader and the state of each member
  bellwether leader db pause --max 10s   # hold writes before a switchover
  bellwether leader db resume            # forward the held writes afterwards";

pub(crate) const SESSIONS: &str = "\
Examples:
  bellwether sessions db                 # list the sessions of one cluster
  bellwether sessions db --end reports   # terminate the sessions of one role";

pub(crate) const TRANSACTION: &str = "\
Examples:
  bellwether transaction --state stuck   # list the transactions that need attention
  bellwether transaction ID retry        # repeat the failed requests of one transaction";

pub(crate) const RELOAD: &str = "\
Examples:
  bellwether reload --dry-run   # preview the changes
  bellwether reload --wait      # apply them, and wait until the proxy is ready";

pub(crate) const CACHE: &str = "\
Examples:
  bellwether cache purge shop                        # everything that the route `shop` has stored
  bellwether cache purge https://example.com/blog/   # all URLs that begin like this";

pub(crate) const DRAIN: &str = "\
Example:
  bellwether drain --wait --max 2m   # wait up to two minutes for the last request to finish";

pub(crate) const WAIT: &str = "\
Example:
  bellwether wait --quit -- ./nightly-job   # run a job, then shut the proxy down";

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use crate::Cli;

    #[test]
    fn every_example_is_a_valid_command_that_fits_on_one_line() {
        let root = Cli::command();
        let commands = root.get_subcommands().chain([&root]);
        let help: String = commands
            .filter_map(|command| Some(format!("{}\n", command.get_after_help()?)))
            .collect();
        let examples: Vec<&str> = help.lines().filter(|line| line.starts_with("  ")).collect();
        assert!(examples.len() > 20, "{help}");
        for line in examples {
            assert!(line.len() <= 100, "{line}");
            let command = line.split_once('#').map_or(line, |(command, _)| command);
            // Splitting at the quotes leaves the quoted arguments at the odd positions.
            let arguments = command
                .split('\'')
                .enumerate()
                .flat_map(|(index, part)| match index % 2 {
                    0 => part.split_whitespace().collect(),
                    _ => vec![part],
                });
            let parsed = Cli::try_parse_from(arguments);
            assert!(parsed.is_ok(), "{line}: {parsed:?}");
        }
    }
}
