//! What the demo suggests to try: three things on the first screen, and all others on request.
//!
//! Lines fit 100 columns, and commands work when they are pasted, also if this program is not in `PATH`.

use std::net::SocketAddr;

use bellwether_core::status::words::shell_word;

use super::load::REPLICA_READ;
use super::stage::KEYS;
use super::{Services, shop};

/// What the texts need to know about the running demo.
#[derive(Debug)]
pub(super) struct Guide<'a> {
    pub(super) proxy: SocketAddr,
    pub(super) admin: &'a str,
    pub(super) services: &'a Services,
    pub(super) has_keys: bool,
}

impl Guide<'_> {
    pub(super) fn first_screen(&self) -> String {
        let Self { proxy, admin, .. } = self;
        let app = self.services.apps[0];
        let rest = match self.has_keys {
            true => "Press k to kill the leader of the ledger while clients write and read.

keys:  h more to try   q quit"
                .to_owned(),
            false => format!(
                "Make one instance of the web service fail, and see the others take over its requests:
       curl http://{app}/fail/on
       curl http://{proxy}/

For more things to try, run: curl http://{proxy}/help
Press Ctrl-C to end the demo."
            ),
        };
        format!(
            "The proxy listens on {proxy}. Behind it are three instances of a web service
and a ledger, a small database whose three nodes elect a leader. Here are three things to try:

  1. Open the status page in a browser: http://{admin}/

  2. In another terminal, write to the ledger and read it back:
       curl http://{proxy}/ledger -d hello
       curl http://{proxy}/ledger

  3. {rest}
"
        )
    }

    pub(super) fn before_script(&self) -> String {
        format!(
            "Clients write to and read from a three-node database through the proxy, while a script kills,
freezes and cuts off its leader. You can also watch on the status page: http://{}/
",
            self.admin
        )
    }

    /// Everything that can be tried. `program` is the path of this program.
    pub(super) fn help(&self, program: &str) -> String {
        let Self { proxy, admin, .. } = self;
        let app = self.services.apps[0];
        let mut text = section(
            "The web service:",
            &[
                (
                    format!("http://{proxy}/"),
                    "each response names the instance that sent it",
                ),
                (
                    format!("http://{app}/fail/on"),
                    "app-1 responds with 503 and is removed from rotation",
                ),
                (
                    format!("http://{app}/fail/off"),
                    "app-1 recovers and gets traffic again",
                ),
            ],
        );
        text += &section(
            "The cache, which keeps a page available when no server is left:",
            &[
                (
                    format!("http://{proxy}/news"),
                    "a page that is cached for a second",
                ),
                (format!("http://{app}/fail/all"), "every instance fails"),
                (format!("http://{proxy}/"), "a page without a cache gets an error"),
                (
                    format!("-i http://{proxy}/news"),
                    "this one is still served; see Cache-Status",
                ),
                (format!("http://{app}/fail/none"), "every instance recovers"),
            ],
        );
        text += &section(
            "The circuit breaker, which fails fast because its route has `mode: enforce`:",
            &[
                (format!("http://{app}/fail/all"), "every instance fails"),
                (
                    format!("--rate 5/s 'http://{proxy}/?[1-20]'"),
                    "it opens after two seconds",
                ),
                (format!("http://{app}/fail/none"), "the next probe closes it"),
            ],
        );
        text += &section(
            "The ledger:",
            &[
                (
                    format!("http://{proxy}/ledger -d hello"),
                    "a write, which goes to the leader",
                ),
                (format!("http://{proxy}/ledger"), "a read from the leader"),
                (
                    format!("'http://{proxy}{REPLICA_READ}'"),
                    "a read from a replica, which may lag",
                ),
                (
                    format!("http://{admin}/api/v1/leaders/ledger"),
                    "the current leader, with the evidence",
                ),
            ],
        );
        if self.services.shop.is_some() {
            let orders = shop::ORDERS.map(|(body, what)| (format!("http://{proxy}/orders -d {body}"), what));
            text += &section("An order, which is a transaction of four steps:", &orders);
        }
        text += &section(
            "Monitoring:",
            &[
                (format!("http://{admin}/metrics"), "what Prometheus sees"),
                (format!("http://{admin}/readyz"), "what a readiness probe sees"),
            ],
        );
        text += &format!(
            "\nThe status page is http://{admin}/. To run the commands that it suggests:
  alias bellwether={}
  export BELLWETHER_ADMIN=http://{admin}
  bellwether status
\nTo reach the services directly, without the proxy, use these addresses:
",
            shell_word(&shell_word(program))
        );
        for (name, addresses) in [("app", &self.services.apps), ("node", &self.services.ledger)] {
            let named = addresses
                .iter()
                .zip(1..)
                .map(|(address, number)| format!("{name:>6}-{number} {address}"));
            text += &(named.collect::<Vec<_>>().join(" ") + "\n");
        }
        if self.has_keys {
            text += &format!(
                "\nThese keys act on the leader of the ledger while clients write and read:\n  {KEYS}\n"
            );
        }
        text
    }
}

/// A title, and arguments of curl with their effects, as comments that a shell accepts.
fn section(title: &str, tries: &[(String, &str)]) -> String {
    let width = tries
        .iter()
        .map(|(arguments, _)| arguments.len())
        .max()
        .unwrap_or(0);
    let lines = tries
        .iter()
        .map(|(arguments, what)| format!("  curl {arguments:<width$}  # {what}\n"));
    format!("\n{title}\n{}", lines.collect::<Vec<_>>().concat())
}

#[cfg(test)]
mod tests {
    use super::super::shop::DemoShop;
    use super::super::tests::services;
    use super::*;

    fn guide(services: &Services, has_keys: bool) -> Guide<'_> {
        Guide {
            proxy: SocketAddr::from(([127, 0, 0, 1], 48_080)),
            admin: "127.0.0.1:49900",
            services,
            has_keys,
        }
    }

    #[test]
    fn every_screen_fits_100_columns() {
        let mut services = services();
        services.shop = Some(DemoShop::bind().unwrap().0);
        for has_keys in [true, false] {
            let guide = guide(&services, has_keys);
            let screens = [
                guide.first_screen(),
                guide.before_script(),
                guide.help("/usr/bin/bellwether"),
            ];
            for line in screens.iter().flat_map(|screen| screen.lines()) {
                assert!(line.chars().count() <= 100, "{line}");
            }
        }
    }

    #[test]
    fn the_first_screen_has_three_things_to_try_and_the_way_to_the_others() {
        for (has_keys, more) in [
            (true, "h more to try"),
            (false, "curl http://127.0.0.1:48080/help"),
        ] {
            let screen = guide(&services(), has_keys).first_screen();
            let numbers: Vec<u8> = screen
                .lines()
                .filter_map(|line| line.trim().split_once(". ")?.0.parse().ok())
                .collect();
            assert_eq!(numbers, [1, 2, 3], "{screen}");
            assert!(screen.contains("browser: http://127.0.0.1:49900/\n"), "{screen}");
            assert!(screen.contains(more) && screen.lines().count() <= 20, "{screen}");
        }
    }

    #[test]
    fn commands_of_the_program_do_not_need_it_in_the_path() {
        let help = guide(&services(), true).help("/srv/target/debug/bellwether");
        assert!(
            help.contains("  alias bellwether=/srv/target/debug/bellwether\n"),
            "{help}"
        );
    }
}
