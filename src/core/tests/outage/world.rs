//! Calls, answers and the breaker between them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::breaker::{Breaker, BreakerSettings, BreakerState, Force, Permit, Traits, Transition};
use bellwether_core::{AttemptOutcome, Moment, Origin, Prng};

/// Some who call: how often, for what, and from where.
#[derive(Debug, Clone)]
pub struct Crowd {
    /// Calls a second, on average.
    pub rate: f64,
    pub pages: Range<u32>,
    pub callers: Range<u32>,
    /// Seconds since the beginning between which they come.
    pub during: Range<f64>,
}

/// One call.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    /// Seconds since the beginning.
    pub at: f64,
    /// Which crowd it is from.
    pub crowd: usize,
    pub page: u32,
    pub caller: u32,
}

/// When the head of its answer comes, and what it says.
#[derive(Debug, Clone, Copy)]
pub struct Answer {
    pub after: Duration,
    pub good: bool,
}

/// What became of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Good,
    Failed,
    Refused,
}

/// Whether the breaker may tell calls from one another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sight {
    Clear,
    /// The planted fault: all calls look alike, so nobody is a stranger.
    Blind,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// The next one of a crowd comes.
    Comes(usize),
    /// The answer to this call.
    Answered(usize),
    /// Once a second time passes, whoever comes.
    Tick,
}

/// What answers.
type Service<'s> = Box<dyn FnMut(&Call, &mut Prng) -> Answer + 's>;

pub struct World<'s> {
    breaker: Option<Arc<Breaker>>,
    settings: BreakerSettings,
    sight: Sight,
    crowds: Vec<Crowd>,
    service: Service<'s>,
    now: Moment,
    rng: Prng,
    events: BinaryHeap<Reverse<(Moment, u64, Event)>>,
    sequence: u64,
    under_way: Vec<Option<(Call, Answer, Option<Permit>)>>,
    ends: Vec<(Call, End)>,
    pub changes: Vec<Transition>,
}

impl<'s> World<'s> {
    /// A service behind a breaker with these settings, or behind none.
    pub fn new(
        seed: u64,
        settings: Option<BreakerSettings>,
        crowds: &[Crowd],
        service: impl FnMut(&Call, &mut Prng) -> Answer + 's,
    ) -> Self {
        let mut world = Self {
            breaker: settings
                .as_ref()
                .map(|settings| Arc::new(Breaker::new(settings.window))),
            settings: settings.unwrap_or_default(),
            sight: Sight::Clear,
            crowds: crowds.to_vec(),
            service: Box::new(service),
            now: START,
            rng: Prng::new(seed),
            events: BinaryHeap::new(),
            sequence: 0,
            under_way: Vec::new(),
            ends: Vec::new(),
            changes: Vec::new(),
        };
        for crowd in 0..crowds.len() {
            world.await_next(crowd);
        }
        world.plan(START.plus(Duration::from_secs(1)), Event::Tick);
        world
    }

    pub fn seeing(mut self, sight: Sight) -> Self {
        self.sight = sight;
        self
    }

    /// Lets time pass until so many seconds after the beginning.
    pub fn run(&mut self, until: f64) -> &mut Self {
        let until = START.plus(Duration::from_secs_f64(until));
        while self.events.peek().is_some_and(|Reverse((at, ..))| *at < until) {
            let Some(Reverse((at, _, event))) = self.events.pop() else {
                break;
            };
            self.now = at;
            match event {
                Event::Comes(crowd) => {
                    self.await_next(crowd);
                    self.comes(crowd);
                }
                Event::Answered(call) => self.answered(call),
                Event::Tick => {
                    if let Some(breaker) = &self.breaker {
                        let change = breaker.tick(&self.settings, self.now, &mut self.rng);
                        self.changes.extend(change);
                    }
                    self.plan(self.now.plus(Duration::from_secs(1)), Event::Tick);
                }
            }
        }
        self.now = until;
        self
    }

    /// An operator opens the breaker for so many seconds.
    pub fn order_open(&mut self, seconds: f64) {
        let until = self.now.plus(Duration::from_secs_f64(seconds));
        let breaker = self.breaker.as_ref().expect("a breaker");
        self.changes.extend(breaker.force(Force::Open, until, self.now));
    }

    /// Another process takes over; calls under way end with the old one, and their verdicts are lost.
    pub fn replace_process(&mut self) {
        let breaker = self.breaker.as_ref().expect("a breaker");
        let saved = breaker.save(self.now);
        self.breaker = Some(Arc::new(Breaker::restored(&saved, self.now)));
        for (_, _, permit) in self.under_way.iter_mut().flatten() {
            *permit = None;
        }
    }

    /// The share of the calls that came between these seconds, from these crowds, that ended so; in percent.
    pub fn percent(&self, crowds: &[usize], seconds: Range<f64>, ended: impl Fn(End) -> bool) -> f64 {
        let of = |(call, _): &&(Call, End)| crowds.contains(&call.crowd) && seconds.contains(&call.at);
        let all = self.ends.iter().filter(of).count();
        let such = self.ends.iter().filter(of).filter(|(_, end)| ended(*end)).count();
        assert!(all > 0, "nobody came");
        100.0 * such as f64 / all as f64
    }

    /// The first second from which on nobody fails for five seconds.
    pub fn well_from(&self, second: f64) -> f64 {
        let last = self.ends.iter().map(|(call, _)| call.at).fold(0.0, f64::max);
        let mut bad: Vec<f64> = self
            .ends
            .iter()
            .filter(|(call, end)| *end != End::Good && call.at >= second)
            .map(|(call, _)| call.at)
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

    fn plan(&mut self, at: Moment, event: Event) {
        self.sequence += 1;
        self.events.push(Reverse((at, self.sequence, event)));
    }

    /// Who does not know of the others comes after an exponential pause.
    fn await_next(&mut self, crowd: usize) {
        let pause = -(1.0 - self.rng.unit()).ln() / self.crowds[crowd].rate;
        self.plan(self.now.plus(Duration::from_secs_f64(pause)), Event::Comes(crowd));
    }

    fn comes(&mut self, crowd: usize) {
        let Crowd {
            pages,
            callers,
            during,
            ..
        } = self.crowds[crowd].clone();
        let at = self.now.since(START).as_secs_f64();
        if !during.contains(&at) {
            return;
        }
        let mut one_of = |range: Range<u32>| range.start + self.rng.below(range.end - range.start);
        let call = Call {
            at,
            crowd,
            page: one_of(pages),
            caller: one_of(callers),
        };
        let mut permit = None;
        if let Some(breaker) = &self.breaker {
            let who = || traits(&call, self.sight);
            let admission = breaker.admit(&self.settings, &who, self.now, &mut self.rng);
            self.changes.extend(admission.change);
            match admission.verdict {
                Ok(given) => permit = Some(given),
                Err(_) => {
                    self.ends.push((call, End::Refused));
                    return;
                }
            }
        }
        let answer = (self.service)(&call, &mut self.rng);
        self.under_way.push(Some((call, answer, permit)));
        self.plan(
            self.now.plus(answer.after),
            Event::Answered(self.under_way.len() - 1),
        );
    }

    fn answered(&mut self, call: usize) {
        let (call, answer, permit) = self.under_way[call].take().expect("it is under way");
        let (end, outcome) = match answer.good {
            true => (End::Good, AttemptOutcome::Success),
            false => (End::Failed, AttemptOutcome::Failure(Origin::Remote)),
        };
        self.ends.push((call, end));
        if let (Some(breaker), Some(permit)) = (&self.breaker, permit) {
            let who = || traits(&call, self.sight);
            let change = breaker.record(&self.settings, permit, outcome, &who, self.now, &mut self.rng);
            self.changes.extend(change);
        }
    }

    pub fn state(&self) -> BreakerState {
        self.breaker
            .as_ref()
            .map_or(BreakerState::Closed, |breaker| breaker.state())
    }
}

/// Clocks do not begin at zero.
const START: Moment = Moment::from_nanos(3_600_123_456_789);

fn traits(call: &Call, sight: Sight) -> Traits {
    if sight == Sight::Blind {
        return Traits::none();
    }
    // Articles have names, and are many.
    let mut path = String::from(if call.page < 1_000 { "/" } else { "/articles/" });
    let mut rest = call.page;
    loop {
        path.push(char::from(b'a' + (rest % 26) as u8));
        rest /= 26;
        if rest == 0 {
            break;
        }
    }
    Traits::of("GET", &path, call.caller)
}
