//! The end at which a queue is served.
//!
//! As long as every request is answered, the order of arrival gives the shortest waits at the tail, and loses nothing that another
//! order would save. Under a lasting overload it is the worst order, because each request reaches the server just as its client
//! gives up. The newest request is then the one whose client will still be there ("Fail at Scale", ACM Queue 13(8), 2015).
//!
//! The length of a queue does not tell these two apart, because a burst or a load of 90 % keeps it long for seconds. So the order
//! changes only when requests are being lost, and changes back when the losses stop or the queue is empty.

use std::time::Duration;

use crate::moment::Moment;

/// Wait from which a single timeout, or a full queue, shows an overload. A load balancer in front may keep the connections of clients
/// that have left, so that their requests seem to be answered, and no losses come in a row.
pub const STANDING: Duration = Duration::from_secs(3);

/// Number of lost requests in a row that shows an overload. A single client may just have changed its mind.
const LOSSES: u8 = 4;

/// How a request that had to wait has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Its response has begun.
    Answered,
    /// Its client has left or its time has run out, in the queue or afterwards at the server.
    Lost,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    OldestFirst {
        /// Number of requests that were lost in a row.
        lost: u8,
        /// Shortest time after which one of them was lost.
        patience: Duration,
    },
    NewestFirst {
        /// Time by which an overload would have lost another request; none if the order stays until the queue is empty.
        until: Option<Moment>,
    },
}

impl Order {
    pub(super) const INITIAL: Self = Self::OldestFirst {
        lost: 0,
        patience: Duration::MAX,
    };

    pub(super) const NEWEST_FIRST: Self = Self::NewestFirst { until: None };

    /// The order once a request that joined the queue at `since` has met its fate.
    pub(super) fn after(self, fate: Fate, since: Moment, now: Moment) -> Self {
        let took = now.since(since);
        let (lost, patience) = match (self, fate) {
            (Self::OldestFirst { lost, patience }, _) => (lost, patience),
            (Self::NewestFirst { until }, Fate::Lost) => {
                let until = until.map(|until| until.max(now.plus(took)));
                return Self::NewestFirst { until };
            }
            // Those who still wait are more patient than those who left, who may have been one user leaving a page.
            (Self::NewestFirst { until: Some(until) }, _) if now > until => return Self::INITIAL,
            (Self::NewestFirst { .. }, Fate::Answered) => return self,
        };
        match fate {
            Fate::Lost if lost + 1 >= LOSSES => Self::NewestFirst {
                until: Some(now.plus(took)),
            },
            Fate::Lost => Self::OldestFirst {
                lost: lost + 1,
                patience: patience.min(took),
            },
            // Other clients wait longer than the one that left, so the queue is not too long for them.
            Fate::Answered if took > patience => Self::INITIAL,
            // A quick response proves nothing, because fairness lets static files and quiet callers pass a long queue.
            Fate::Answered => self,
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::queue::Queue;
    use crate::rng::Prng;

    const WORKERS: usize = 16;
    const WORK_MS: f64 = 100.0;
    const SECONDS: u64 = 120;

    /// Random traffic for a service behind a limit that equals its workers.
    #[derive(Clone, Copy)]
    struct Trial {
        load: f64,
        patience_ms: u64,
        /// Share of the clients that change their minds after 150 ms, and are not counted.
        fickle: f64,
        /// True if the server stops working on a request when its client leaves.
        cancels: bool,
        /// Replaces the rule, as a control.
        fixed: Option<Order>,
    }

    const BUSY: Trial = Trial {
        load: 0.9,
        patience_ms: 2000,
        fickle: 0.0,
        cancels: false,
        fixed: None,
    };

    #[derive(Clone, Copy)]
    struct Request {
        arrives: u64,
        leaves: u64,
        work: u64,
    }

    impl Trial {
        fn requests(self) -> VecDeque<Request> {
            let (mut rng, mut at) = (Prng::new(7), 0.0);
            let mut requests = VecDeque::new();
            while at < 1000.0 * SECONDS as f64 {
                at -= (1.0 - rng.unit()).ln() * WORK_MS / (self.load * WORKERS as f64);
                let is_fickle = rng.unit() < self.fickle;
                requests.push_back(Request {
                    arrives: at as u64,
                    leaves: at as u64 + if is_fickle { 150 } else { self.patience_ms },
                    work: (WORK_MS * (0.5 + rng.unit())) as u64,
                });
            }
            requests
        }

        /// The number of lost requests, and the share of the capacity that has reached clients.
        fn run(self) -> (u32, f64) {
            let mut coming = self.requests();
            let (mut queue, mut running) = (Queue::new(), Vec::<(u64, Request)>::new());
            let (mut lost, mut served) = (0, 0);
            for now in 0..1000 * SECONDS {
                let moment = |millis| Moment::ZERO.plus(Duration::from_millis(millis));
                let mut fates = Vec::new();
                running.retain(|&(ends, request)| {
                    if now == ends.min(request.leaves) {
                        fates.push((if now == ends { Fate::Answered } else { Fate::Lost }, request));
                    }
                    now < ends && !(self.cancels && now == request.leaves)
                });
                queue.expire(moment(now), |request| fates.push((Fate::Lost, request)));
                for (fate, request) in fates {
                    queue.record(fate, moment(request.arrives), moment(now));
                    served += u32::from(fate == Fate::Answered);
                    lost += u32::from(fate == Fate::Lost && now - request.arrives == self.patience_ms);
                }
                while let Some(request) = coming.pop_front_if(|request| request.arrives <= now) {
                    assert!(queue.push(request, moment(request.leaves), usize::MAX).is_ok());
                }
                queue.order = self.fixed.unwrap_or(queue.order);
                while running.len() < WORKERS
                    && let Some((ticket, &request)) = queue.front(moment(now), drop, |_| Some(0))
                {
                    queue.remove(ticket);
                    running.push((now + request.work, request));
                }
            }
            (
                lost,
                f64::from(served) * WORK_MS / (1000 * SECONDS * WORKERS as u64) as f64,
            )
        }
    }

    #[test]
    fn a_busy_service_loses_no_request_even_if_some_clients_change_their_minds() {
        for fickle in [0.0, 0.05] {
            let trial = Trial {
                fickle,
                patience_ms: 1000,
                ..BUSY
            };
            assert_eq!(trial.run().0, 0, "{fickle}");
            let fixed = Some(Order::NEWEST_FIRST);
            assert!(Trial { fixed, ..trial }.run().0 > 0, "{fickle}");
        }
    }

    #[test]
    fn an_overloaded_service_keeps_its_goodput() {
        for (load, patience_ms) in [(1.1, 1000), (1.5, 300), (3.0, 1000)] {
            for cancels in [false, true] {
                let trial = Trial {
                    load,
                    patience_ms,
                    cancels,
                    ..BUSY
                };
                let (_, goodput) = trial.run();
                assert!(goodput > 0.9, "{goodput} at {load}, {cancels}");
                let fixed = Some(Order::INITIAL);
                let (_, control) = Trial { fixed, ..trial }.run();
                assert!(control < goodput - 0.1, "{control} at {load}, {cancels}");
            }
        }
    }

    #[test]
    fn only_a_client_that_has_waited_longer_outweighs_those_that_gave_up() {
        for (answered_after, turns) in [(10, true), (4000, false)] {
            let mut order = Order::INITIAL;
            for _ in 0..LOSSES {
                order = order.after(Fate::Answered, at(5000 - answered_after), at(5000));
                order = order.after(Fate::Lost, at(2000), at(5000));
            }
            assert_eq!(matches!(order, Order::NewestFirst { .. }), turns);
        }
    }

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    #[test]
    fn the_order_of_arrival_returns_once_the_losses_have_stopped() {
        let turned = (0..LOSSES).fold(Order::INITIAL, |order, _| order.after(Fate::Lost, at(0), at(700)));
        let answered = |order: Order, now| order.after(Fate::Answered, at(1000), at(now));
        assert_eq!(answered(turned, 1300), turned);
        assert_eq!(answered(turned, 1500), Order::INITIAL);
        let losing = turned.after(Fate::Lost, at(600), at(1300));
        assert_eq!(answered(losing, 1500), losing);
        assert_eq!(answered(Order::NEWEST_FIRST, 9000), Order::NEWEST_FIRST);
    }
}
