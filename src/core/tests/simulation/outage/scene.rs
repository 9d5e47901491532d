//! Turns crowds of callers and a service into a [`Play`], and measures what the callers got. All times are in seconds.

use std::ops::Range;
use std::rc::Rc;

use bellwether_core::Prng;
use bellwether_core::breaker::BreakerSettings;

use crate::client::Order;
use crate::play::{Call, Play, Visit, arrivals, word};
use crate::settings::Settings;
use crate::world::{Application, Response, Server};

/// Callers that behave alike. They wait as long as it takes, and do not retry.
#[derive(Debug, Clone)]
pub struct Crowd {
    /// Calls a second, on average.
    pub rate: f64,
    pub pages: Range<u32>,
    pub callers: Range<u32>,
    /// The time in which they come.
    pub during: Range<f64>,
}

/// What the service knows about a request when it begins to work on it.
#[derive(Debug, Clone, Copy)]
pub struct Request {
    pub at: f64,
    pub crowd: usize,
}

/// What became of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Good,
    Failed,
    Refused,
}

impl End {
    fn of(visit: &Visit) -> Self {
        match visit.last.how {
            "breaker_open" => Self::Refused,
            _ if visit.last.is_correct => Self::Good,
            _ => Self::Failed,
        }
    }
}

/// A proxy in front of one server, with this breaker and the defaults of all other policies.
pub fn behind(breaker: BreakerSettings) -> Settings {
    Settings {
        route_breaker: Some(breaker),
        ..Settings::all_defaults(vec![(1, 0)])
    }
}

struct Service<F> {
    respond: F,
    crowd_of_call: Rc<[usize]>,
    rng: Prng,
}

impl<F: Fn(Request, &mut Prng) -> Response> Application for Service<F> {
    fn respond(&mut self, call: usize, _: usize, at: f64) -> Response {
        let crowd = self.crowd_of_call[call];
        (self.respond)(Request { at, crowd }, &mut self.rng)
    }
}

/// A play that knows the crowd of each call.
pub struct Scene {
    pub play: Play,
    crowd_of_call: Rc<[usize]>,
}

impl Scene {
    /// The crowds call for `length` seconds. A seed gives the same calls whatever the settings are.
    pub fn new(
        seed: u64,
        settings: Settings,
        (crowds, length): (&[Crowd], f64),
        respond: impl Fn(Request, &mut Prng) -> Response + 'static,
    ) -> Self {
        let mut rng = Prng::new(seed).split();
        let mut calls = Vec::new();
        let mut crowd_of_call = Vec::new();
        for (index, crowd) in crowds.iter().enumerate() {
            let during = crowd.during.start..crowd.during.end.min(length);
            for at in arrivals(crowd.rate, during, &mut rng) {
                calls.push(Call::new(at, crowd.order(&mut rng)));
                crowd_of_call.push(index);
            }
        }
        let crowd_of_call: Rc<[usize]> = crowd_of_call.into();
        let service = Service {
            respond,
            crowd_of_call: Rc::clone(&crowd_of_call),
            rng,
        };
        let servers = vec![Server::new(settings.pace, true)];
        Self {
            play: Play::new(settings, servers, service, (calls.into(), length), seed),
            crowd_of_call,
        }
    }

    pub fn finish(mut self) -> Self {
        self.play.finish();
        self
    }

    /// The percentage of calls that `ended` accepts, among those that a crowd began in these seconds.
    pub fn percent(&self, crowd: usize, seconds: Range<f64>, ended: impl Fn(End) -> bool) -> f64 {
        let counts =
            |visit: &&Visit| self.crowd_of_call[visit.call] == crowd && seconds.contains(&visit.began);
        let visits = self.play.visits.iter().filter(counts);
        let all = visits.clone().count();
        let such = visits.filter(|visit| ended(End::of(visit))).count();
        assert!(all > 0, "nobody came");
        100.0 * such as f64 / all as f64
    }

    /// The first time, not before `second`, from which on nobody fails for five seconds.
    pub fn well_from(&self, second: f64) -> f64 {
        let visits = &self.play.visits;
        let last = visits.iter().map(|visit| visit.began).fold(0.0, f64::max);
        let mut bad: Vec<f64> = visits
            .iter()
            .filter(|visit| End::of(visit) != End::Good && visit.began >= second)
            .map(|visit| visit.began)
            .collect();
        bad.push(last);
        bad.sort_by(f64::total_cmp);
        let mut since = second;
        for at in bad {
            if at - since >= 5.0 {
                break;
            }
            since = at;
        }
        since
    }
}

impl Crowd {
    fn order(&self, rng: &mut Prng) -> Order {
        let mut one_of = |range: &Range<u32>| range.start + rng.below(range.end - range.start);
        let page = one_of(&self.pages);
        // Articles have names, and are many.
        let section = if page < 1_000 { "" } else { "/articles" };
        Order::new("GET", &format!("{section}/{}", word(page)), one_of(&self.callers))
    }
}
