//! Eight callers of five servers with few workers. Each caller sees so few requests that it takes long to rule out chance.

use std::time::Duration;

use bellwether_core::Prng;
use bellwether_core::balance::BalancePolicy;

use crate::client::Order;
use crate::play::{Call, Play, Visit, arrivals};
use crate::settings::Settings;
use crate::world::{Application, Fault, Response, Server};

const SERVERS: usize = 5;
const SEEDS: u64 = 20;

/// The time that each call needs.
struct Work(Vec<f64>);

impl Application for Work {
    fn respond(&mut self, call: usize, _: usize, _: f64) -> Response {
        Response::correct(200, self.0[call])
    }
}

struct Service {
    workers: usize,
    rate: f64,
    seconds: f64,
    order: Order,
    /// The time for a request, from a number between 0 and 1.
    work: fn(f64) -> f64,
}

impl Service {
    fn start(&self, seed: u64, change: impl Fn(&mut Settings)) -> (Play, Vec<f64>) {
        let mut rng = Prng::new(seed);
        let times = arrivals(self.rate, 0.0..self.seconds, &mut rng);
        let work: Vec<f64> = times.iter().map(|_| (self.work)(rng.unit())).collect();
        let calls = times.iter().map(|at| Call::new(*at, self.order)).collect();
        let mut settings = Settings::all_defaults(vec![(1, 0); SERVERS]);
        settings.proxies = 8;
        change(&mut settings);
        let server = |_| {
            let mut server = Server::new(Duration::from_millis(200), true);
            server.workers = Some(self.workers);
            server
        };
        let servers = (0..SERVERS).map(server).collect();
        let play = Play::new(settings, servers, Work(work.clone()), (calls, self.seconds), seed);
        (play, work)
    }
}

fn with_impatient_clients(method: &str, seconds: f64) -> Service {
    Service {
        workers: 4,
        rate: 18.0,
        seconds,
        order: Order {
            leaves: Some(Duration::from_millis(1_500)),
            ..Order::new(method, "/", 0)
        },
        work: |unit| 0.16 + 0.32 * unit,
    }
}

#[test]
fn a_frozen_server_does_not_look_idle_when_its_clients_have_left() {
    for method in ["POST", "GET"] {
        let lost = |policy| {
            let lost = (0..SEEDS).map(|seed| {
                let (mut play, _) =
                    with_impatient_clients(method, 75.0).start(seed, |settings| settings.policy = policy);
                play.run_until(15.0);
                play.sim.set_fault(0, Fault::Hanging);
                play.finish();
                play.visits.iter().filter(|visit| !visit.last.is_correct).count()
            });
            let mean = lost.sum::<usize>() as f64 / SEEDS as f64;
            println!("{method}, {policy:?}: {mean} lost");
            mean
        };
        assert!(lost(BalancePolicy::PeakEwma) < 20.0);
        assert!(lost(BalancePolicy::LeastLoaded) < 20.0);
        // This policy counts only what is really in flight.
        assert!(lost(BalancePolicy::LeastRequest) > 40.0);
    }
}

#[test]
fn that_also_holds_if_clients_leave_before_a_response_is_overdue() {
    let mut service = with_impatient_clients("POST", 75.0);
    service.order.leaves = Some(Duration::from_millis(400));
    service.work = |_| 0.03;
    for seed in 0..SEEDS {
        let (mut play, _) = service.start(seed, |settings| settings.proxies = 1);
        play.run_until(15.0);
        play.sim.set_fault(0, Fault::Hanging);
        play.finish();
        let lost = play.visits.iter().filter(|visit| !visit.last.is_correct).count();
        assert!((1..=3).contains(&lost), "seed {seed}: {lost}");
    }
}

#[test]
fn a_server_that_was_frozen_gets_its_share_again() {
    for seed in 0..SEEDS {
        let (mut play, _) = with_impatient_clients("POST", 150.0).start(seed, |_| ());
        play.run_until(15.0);
        play.sim.set_fault(0, Fault::Hanging);
        play.run_until(25.0);
        play.sim.set_fault(0, Fault::None);
        play.finish();
        let late: Vec<&Visit> = play.visits.iter().filter(|visit| visit.began > 90.0).collect();
        let is_there = |visit: &&&Visit| visit.last.response == Some((0, 200));
        let share = (SERVERS * late.iter().filter(is_there).count()) as f64 / late.len() as f64;
        assert!(share > 0.8, "seed {seed}: {share}");
    }
}

#[test]
fn servers_that_are_busy_with_a_few_heavy_requests_are_not_taken_for_frozen() {
    let service = Service {
        workers: 3,
        rate: 22.0,
        seconds: 120.0,
        order: Order::new("GET", "/", 0),
        work: |unit| if unit > 0.96 { 8.0 } else { 0.1 + 0.2 * unit },
    };
    let mean = |change: fn(&mut Settings)| {
        let (mut sum, mut count, mut ejections) = (0.0, 0.0, 0);
        for seed in 0..SEEDS {
            let (mut play, work) = service.start(seed, change);
            play.finish();
            for visit in play.visits.iter().filter(|visit| work[visit.call] < 1.0) {
                sum += visit.ended - visit.began;
                count += 1.0;
            }
            ejections += play.sim.stats.ejections;
        }
        println!("{:.3} s, {ejections} ejections", sum / count);
        sum / count
    };
    assert!(mean(|_| ()) < 1.1 * mean(|settings| settings.outlier = None));
}
