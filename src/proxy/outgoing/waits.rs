//! How long the client of a TCP connection waits for its server, without knowing their protocol.
//!
//! A wait begins when the client sends something, and ends with the server's next byte. Not every message asks for a response, so
//! a wait without one is only evidence, and `status` needs many of them before it reports anything. Some servers, such as
//! collectors of logs, never respond, so nobody counts as waiting for a server that is not known to.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::blame::FIRST_LOOK;
use bellwether_telemetry::calls::{CallMetrics, WaitEnd};

use super::opening::Opening;
use super::tickets::{TLS_HELLO, TicketWatch};

/// The waits of one connection.
#[derive(Debug)]
pub(crate) struct Waits {
    metrics: Arc<CallMetrics>,
    has_carried: bool,
    /// The time at which the connection was opened, until the server has sent something or either side has closed it.
    silent_since: Option<Moment>,
    /// Until this is set, `wait` is not counted in `metrics`.
    expects_responses: bool,
    wait: Option<Wait>,
    stage: Stage,
    /// Set on a TLS connection until its first response.
    tickets: Option<Box<TicketWatch>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The protocol is unknown, so a healthy server may have nothing to say.
    MayStaySilent,
    /// The client has given up on such a server.
    GivenUp,
    /// The client has begun with a TLS hello or an HTTP request, to which every server responds.
    MustRespond,
}

#[derive(Debug, Clone, Copy)]
struct Wait {
    /// The time of the client's last bytes. Earlier ones may have been an acknowledgement that needed no response.
    since: Moment,
    /// The silence before those bytes. A client that gives up often says goodbye first, as TLS does.
    before: Duration,
}

impl Waits {
    /// For a connection that has just been opened.
    pub(crate) fn new(metrics: Arc<CallMetrics>, now: Moment) -> Self {
        metrics.connection_opened();
        let mut waits = Self {
            expects_responses: metrics.server_speaks_first() || metrics.waits().responded > 0,
            metrics,
            has_carried: false,
            silent_since: Some(now),
            wait: None,
            stage: Stage::MayStaySilent,
            tickets: None,
        };
        if waits.metrics.server_speaks_first() {
            waits.begin(now);
        }
        waits
    }

    fn begin(&mut self, now: Moment) {
        let before = self.wait.map(|wait| now.since(wait.since));
        if before.is_none() && self.expects_responses {
            self.metrics.begin_wait();
        }
        self.wait = Some(Wait {
            since: now,
            before: before.unwrap_or_default(),
        });
    }

    fn note_bytes(&mut self, is_from_server: bool) {
        if !std::mem::replace(&mut self.has_carried, true) {
            self.metrics.note_first_speaker(is_from_server);
        }
    }

    pub(crate) fn client_sent(&mut self, bytes: &[u8], now: Moment) {
        if !self.has_carried
            && (bytes.starts_with(&TLS_HELLO) || matches!(Opening::of(bytes), Opening::Http(_)))
        {
            (self.stage, self.expects_responses) = (Stage::MustRespond, true);
        }
        if !self.has_carried && bytes.starts_with(&TLS_HELLO) {
            self.tickets = Some(Box::default());
        }
        if let Some(tickets) = &mut self.tickets {
            tickets.client_sent(bytes);
        }
        self.note_bytes(false);
        self.begin(now);
    }

    /// The clock is read only for the first bytes of a response.
    pub(crate) fn server_sent(&mut self, bytes: &[u8], now: impl FnOnce() -> Moment) {
        self.note_bytes(true);
        self.silent_since = None;
        if let Some(tickets) = &mut self.tickets {
            tickets.server_sent(bytes);
            if tickets.is_unanswered() {
                // If the first ticket came alone, it has been taken for the response.
                if self.wait.is_none() {
                    self.begin(now());
                }
                return;
            }
        }
        self.tickets.take_if(|tickets| tickets.is_over());
        let was_expected = std::mem::replace(&mut self.expects_responses, true);
        if let Some(wait) = self.wait.take() {
            if !was_expected {
                self.metrics.begin_wait();
            }
            self.metrics.end_wait(WaitEnd::Responded(now().since(wait.since)));
        }
    }

    /// A client that closes its half right after its message has not given up: it is done, or still expects the response.
    pub(crate) fn client_finished(&mut self, now: Moment) {
        let was_patient = |wait: &mut Wait| now.since(wait.since).max(wait.before) >= FIRST_LOOK;
        self.silent_since = None;
        if self.expects_responses && self.wait.take_if(was_patient).is_some() {
            if self.stage == Stage::MayStaySilent {
                self.stage = Stage::GivenUp;
            }
            self.metrics.end_wait(WaitEnd::GivenUp);
        }
    }

    /// A frozen server does not even notice that its client has left. One that does may have had nothing to say, as in a blocking read.
    ///
    /// A server may also close a connection that has long been unused, such as a spare one of a pool, without failing anybody.
    pub(crate) fn server_finished(&mut self, now: Moment) {
        if self.stage == Stage::GivenUp {
            self.metrics.count_sign_of_life();
        }
        let (wait, opened) = (self.wait.take(), self.silent_since.take());
        if !self.expects_responses {
            return;
        }
        if wait.is_some() {
            self.metrics.end_wait(WaitEnd::Over);
        }
        if opened.is_some_and(|opened| wait.is_some() || now.since(opened) < FIRST_LOOK) {
            self.metrics.count_dropped();
        }
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        self.metrics.connection_closed();
        if self.expects_responses && self.wait.is_some() {
            self.metrics.end_wait(WaitEnd::Over);
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_telemetry::calls::{CallKey, CallTarget};
    use bellwether_telemetry::{Recorder, RecorderSettings};

    use super::super::tickets::tests::record;
    use super::*;

    /// Plays connections in which `c` is the client's message, `h` its TLS hello, `e` an encrypted record, `s` the server's
    /// message, `t` a ticket, `x` the client's close, `z` the server's, and `.` a second.
    fn record_of(connections: &[&str]) -> Arc<CallMetrics> {
        let key = CallKey {
            target: CallTarget::Service("shop/db".into()),
            port: 1,
            is_http: false,
        };
        let metrics = Recorder::new(RecorderSettings::default()).process().calls_to(key);
        let mut now = Moment::ZERO;
        for events in connections {
            let mut waits = Waits::new(Arc::clone(&metrics), now);
            for event in events.chars() {
                match event {
                    'c' => waits.client_sent(b"?", now),
                    'h' => waits.client_sent(&record(22, 300), now),
                    'e' => waits.client_sent(&record(23, 60), now),
                    's' => waits.server_sent(&record(23, 90), || now),
                    't' => waits.server_sent(&record(23, 250), || now),
                    'x' => waits.client_finished(now),
                    'z' => waits.server_finished(now),
                    _ => now = now.plus(Duration::from_secs(1)),
                }
            }
        }
        metrics
    }

    /// Returns the number of responses that were quick, slow and given up.
    fn play(connections: &[&str]) -> [u64; 3] {
        let metrics = record_of(connections);
        let totals = metrics.waits();
        assert_eq!(totals.waiting, 0);
        assert!(totals.begun >= totals.responded + totals.given_up);
        let quick = metrics
            .latency()
            .filter(|(lower, ..)| lower.is_zero())
            .map(|(.., count)| count)
            .sum();
        [quick, totals.responded - quick, totals.given_up]
    }

    #[test]
    fn a_connection_is_dropped_if_its_client_gets_nothing_from_a_server_that_used_to_respond() {
        let dropped = |connections: &[&str]| record_of(connections).waits().dropped;
        assert_eq!(dropped(&["cs", "z", "cz", "..c..z"]), 3);
        assert_eq!(dropped(&["cs", "..z"]), 0, "a spare connection of a pool");
        assert_eq!(dropped(&["cscz"]), 0, "a goodbye");
        assert_eq!(dropped(&["cz", "cz"]), 0, "a collector of logs");
        assert_eq!(dropped(&["cs", "cxz", "xz"]), 0, "a message, and a probe");
        assert_eq!(play(&["cs", "c..zx"]), [1, 0, 0], "its client has not given up");
    }

    #[test]
    fn a_server_that_notices_a_client_leave_is_alive_unless_it_owed_a_response() {
        let signs = |connection| record_of(&["cs", connection]).waits().signs_of_life;
        assert_eq!(["c..xz", "c..x", "h..xz", "cxz"].map(signs), [1, 0, 0, 0]);
    }

    #[test]
    fn a_wait_lasts_from_the_clients_last_bytes_to_the_servers_first() {
        assert_eq!(play(&["ccs.sc..s.x"]), [1, 1, 0]);
        assert_eq!(
            play(&["csc....cs"]),
            [2, 0, 0],
            "an acknowledgement, and later a request"
        );
    }

    #[test]
    fn only_a_client_that_has_waited_gives_up() {
        assert_eq!(play(&["cs", "c..xs"]), [1, 0, 1]);
        assert_eq!(play(&["h..cx"]), [0, 0, 1], "it says goodbye");
        assert_eq!(play(&["cs..cx"]), [1, 0, 0], "it says goodbye after its response");
        assert_eq!(play(&["cx..s"]), [0, 1, 0], "it closes its half, and waits");
        assert_eq!(play(&["..x"]), [0, 0, 0], "it never asked");
        assert_eq!(play(&["sx", "..x"]), [0, 0, 1], "the greeting is missing");
    }

    #[test]
    fn session_tickets_are_no_response() {
        assert_eq!(play(&["hseett..x"])[2], 1);
        assert_eq!(
            play(&["hsetet..x"])[2],
            1,
            "the request comes between the tickets"
        );
        assert_eq!(play(&["hseetts..x"])[2], 0);
        assert_eq!(play(&["hsees..x"])[2], 0, "a server without tickets");
        assert_eq!(
            play(&["hsett..x"])[2],
            0,
            "a connection that a pool has opened in advance"
        );
    }

    #[test]
    fn nobody_waits_for_a_server_that_only_receives() {
        assert_eq!(play(&["c..x", "c.c.c.x"]), [0, 0, 0]);
    }
}
