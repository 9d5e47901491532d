//! Compares the defaults with a plain proxy, for each group of clients.
//!
//! A total would hide the group that pays for the others. But among so many groups some always look worse by chance, and queues make
//! the outcomes of requests depend on each other. A world is therefore run again with other traffic for as long as a group looks
//! harmed, and only a loss that is clear over all of these runs counts.

use std::fmt;

use bellwether_core::Prng;

use super::traffic::Traffic;
use super::world::World;
use crate::play::Play;
use crate::settings::Settings;

/// Number of operations that each form a group of their own.
pub const POPULAR: usize = 6;
/// The share of its calls that a group may lose.
const TOLERATED_LOSS: f64 = 0.05;
/// The difference by which a server's share of an operation may deviate from its weight while nothing is wrong.
const TOLERATED_SHIFT: f64 = 0.10;
/// For each run, the standard errors by which a loss must exceed what is tolerated for the comparison to go on.
const CERTAINTY: [f64; 8] = [0.7, 1.0, 1.5, 2.0, 2.0, 2.5, 2.5, 3.0];
/// A quiet world is repeated within each run until it has had this many calls, or its small groups could show nothing.
const LEAST_CALLS: usize = 1_200;
const MOST_REPEATS: usize = 8;
/// Runs and standard errors that are enough to end a comparison early.
const BEYOND_DOUBT: (usize, f64) = (3, 8.0);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Before,
    During,
    After,
    /// The calls that a healthy server would have been working on when one of the servers ended abruptly.
    AtStop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operations {
    One(usize),
    Rare,
    Reads,
    Writes,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// The correct and timely responses of one crowd, or of all.
    Served(Option<usize>),
    /// The share of the responses that came from this server.
    Share(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Group {
    pub phase: Phase,
    pub operations: Operations,
    pub measure: Measure,
}

const MEASURES: usize = 4 + 8;
const SELECTIONS: usize = POPULAR + 4;
const GROUPS: usize = 4 * SELECTIONS * MEASURES;

impl Group {
    fn index(self) -> usize {
        let operations = match self.operations {
            Operations::One(operation) => 4 + operation,
            Operations::Rare => 3,
            Operations::Reads => 2,
            Operations::Writes => 1,
            Operations::All => 0,
        };
        let measure = match self.measure {
            Measure::Served(None) => 0,
            Measure::Served(Some(crowd)) => 1 + crowd,
            Measure::Share(server) => 4 + server,
        };
        (self.phase as usize * SELECTIONS + operations) * MEASURES + measure
    }

    /// The widest groups come first, so that a report prefers them to a narrower one with the same loss.
    pub fn all(world: &World) -> Vec<Self> {
        let is_calm = world.events.iter().all(|event| event.leaves_shares_alone());
        let selections = [
            Operations::All,
            Operations::Reads,
            Operations::Writes,
            Operations::Rare,
        ];
        let mut groups = Vec::new();
        for phase in [Phase::Before, Phase::During, Phase::After, Phase::AtStop] {
            let crowds = std::iter::once(None).chain((0..world.crowds.len()).map(Some));
            let shares = (0..world.machines.len()).filter(|_| phase == Phase::Before || is_calm);
            for measure in crowds.map(Measure::Served).chain(shares.map(Measure::Share)) {
                let operations = selections.into_iter().chain((0..POPULAR).map(Operations::One));
                groups.extend(operations.map(|operations| Self {
                    phase,
                    operations,
                    measure,
                }));
            }
        }
        groups
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    part: f64,
    whole: f64,
}

impl Tally {
    fn share(self) -> f64 {
        self.part / self.whole.max(1.0)
    }

    fn variance(self) -> f64 {
        // One call of one is no certainty, so the share is pulled towards a half.
        let share = (self.part + 1.0) / (self.whole + 2.0);
        share * (1.0 - share) / self.whole.max(1.0)
    }

    fn plus(self, other: Self) -> Self {
        Self {
            part: self.part + other.part,
            whole: self.whole + other.whole,
        }
    }
}

fn count(world: &World, traffic: &Traffic, play: &Play, tallies: &mut [Tally]) {
    let stops = world.abrupt_stops();
    for visit in &play.visits {
        let fate = &traffic.fates[visit.call];
        let phase = match visit.began {
            began if began < world.period.start => Phase::Before,
            began if began < world.period.end => Phase::During,
            _ => Phase::After,
        };
        let is_at_stop = stops
            .iter()
            .any(|stop| (visit.began..visit.began + fate.seconds).contains(stop));
        let own = if fate.operation < POPULAR {
            Operations::One(fate.operation)
        } else {
            Operations::Rare
        };
        let method = if traffic.calls[visit.call].order.get {
            Operations::Reads
        } else {
            Operations::Writes
        };
        for operations in [own, method, Operations::All] {
            let mut count = |phase, measure, is_part: bool| {
                let tally = &mut tallies[Group {
                    phase,
                    operations,
                    measure,
                }
                .index()];
                tally.part += f64::from(u8::from(is_part));
                tally.whole += 1.0;
            };
            for crowd in [Some(fate.crowd), None] {
                count(phase, Measure::Served(crowd), visit.last.is_correct);
                if is_at_stop {
                    count(Phase::AtStop, Measure::Served(crowd), visit.last.is_correct);
                }
            }
            if let Some((responder, _)) = visit.last.response {
                for server in 0..world.machines.len() {
                    count(phase, Measure::Share(server), server == responder);
                }
            }
        }
    }
}

/// A group that does worse with our proxy.
#[derive(Debug, Clone, Copy)]
pub struct Harm {
    pub group: Group,
    /// The shares of the group's calls that were served, or that the server got.
    pub ours: f64,
    pub plain: f64,
    pub calls: u32,
    /// The loss beyond what is tolerated and beyond chance.
    pub excess: f64,
    is_beyond_doubt: bool,
}

/// The tallies of each run, behind our proxy and behind the plain one.
type Runs = [[Vec<Tally>; 2]];

impl Group {
    fn loss(self, ours: Tally, plain: Tally) -> f64 {
        let difference = plain.share() - ours.share();
        match self.measure {
            // Clients in a closed loop make more calls when errors are quick, which lowers their share without costing them anything.
            Measure::Served(_) => difference.min((plain.part - ours.part) / plain.whole.max(1.0)),
            Measure::Share(_) if ours.whole == 0.0 || plain.whole == 0.0 => 0.0,
            Measure::Share(_) => difference,
        }
    }

    fn sum(self, runs: &Runs) -> [Tally; 2] {
        [0, 1].map(|side| {
            runs.iter()
                .map(|run| run[side][self.index()])
                .fold(Tally::default(), Tally::plus)
        })
    }

    fn harm(self, runs: &Runs) -> Option<Harm> {
        let [ours, plain] = self.sum(runs);
        let (loss, count) = (self.loss(ours, plain), runs.len() as f64);
        let deviation = |[our, their]: &[Vec<Tally>; 2]| {
            let (our, their) = (our[self.index()], their[self.index()]);
            // A run in which the group made few calls says little.
            (self.loss(our, their) - loss) * their.whole * count / plain.whole.max(1.0)
        };
        let between_runs =
            runs.iter().map(|run| deviation(run).powi(2)).sum::<f64>() / (count * (count - 1.0)).max(1.0);
        let error = between_runs.max(ours.variance() + plain.variance()).sqrt();
        let surplus = match self.measure {
            Measure::Served(_) => loss - TOLERATED_LOSS,
            // One or two requests have no share to speak of.
            Measure::Share(_) => loss.abs() - TOLERATED_SHIFT - 2.0 / ours.whole.min(plain.whole).max(1.0),
        };
        let excess = surplus - CERTAINTY[runs.len() - 1] * error;
        (excess > 0.0).then_some(Harm {
            group: self,
            ours: ours.share(),
            plain: plain.share(),
            calls: plain.whole as u32,
            excess,
            is_beyond_doubt: runs.len() >= BEYOND_DOUBT.0
                && plain.whole >= 100.0
                && surplus > BEYOND_DOUBT.1 * error,
        })
    }
}

pub struct Comparison {
    /// The worst harm comes first.
    pub harms: Vec<Harm>,
    /// The shares of all calls from the start of the period on that were served, with our proxy and with the plain one.
    pub served: [f64; 2],
    pub has_engaged_overload_protection: bool,
}

pub fn compare(world: &World, settings: &Settings, seed: u64) -> Comparison {
    compare_groups(world, settings, Group::all(world), seed)
}

pub fn compare_groups(world: &World, settings: &Settings, suspects: Vec<Group>, seed: u64) -> Comparison {
    compare_with(world, [settings, &settings.plain()], suspects, seed)
}

/// Compares the first of two proxies with the second, which takes the place of the plain one.
pub fn compare_with(
    world: &World,
    proxies: [&Settings; 2],
    mut suspects: Vec<Group>,
    seed: u64,
) -> Comparison {
    let mut seeds = Prng::new(seed);
    let mut runs = Vec::new();
    let (mut long_waits, mut requests, mut has_engaged_overload_protection) = (0, 0, false);
    loop {
        let mut sums = [(); 2].map(|()| vec![Tally::default(); GROUPS]);
        let mut calls = 0;
        for _ in 0..MOST_REPEATS {
            let seed = seeds.next_u64();
            let traffic = Traffic::draw(world, seed);
            let plays = proxies.map(|settings| world.run(settings.clone(), &traffic, seed));
            for (sums, play) in sums.iter_mut().zip(&plays) {
                count(world, &traffic, play, sums);
            }
            let [ours, plain] = plays;
            long_waits += plain.sim.stats.long_waits;
            requests += plain.sim.stats.requests;
            has_engaged_overload_protection |= ours.sim.last_engaged.is_some();
            calls += plain.visits.len();
            if calls >= LEAST_CALLS {
                break;
            }
        }
        runs.push(sums);

        let total = |phase| {
            Group {
                phase,
                operations: Operations::All,
                measure: Measure::Served(None),
            }
            .sum(&runs)
        };
        let served = [0, 1].map(|side| total(Phase::During)[side].plus(total(Phase::After)[side]).share());
        let has_queues = long_waits * 20 > requests;
        let is_excused = |group: &Group| match group.measure {
            // In a real overload somebody has to lose.
            Measure::Served(_) => {
                has_queues && group.phase != Phase::Before && served[0] > served[1] + TOLERATED_LOSS
            }
            Measure::Share(_) => has_queues,
        };
        let mut harms: Vec<Harm> = suspects
            .iter()
            .filter(|group| !is_excused(group))
            .filter_map(|group| group.harm(&runs))
            .collect();
        let is_decided = harms.iter().any(|harm| harm.is_beyond_doubt);
        if is_decided {
            harms.retain(|harm| harm.is_beyond_doubt);
        }
        if is_decided || harms.is_empty() || runs.len() == CERTAINTY.len() {
            harms.sort_by(|a, b| b.excess.total_cmp(&a.excess));
            return Comparison {
                harms,
                served,
                has_engaged_overload_protection,
            };
        }
        // The first run may miss a small group, so all groups get a second one.
        if runs.len() > 1 {
            suspects = harms.iter().map(|harm| harm.group).collect();
        }
    }
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let calls = match self.group.operations {
            Operations::One(operation) => format!("the calls of operation {operation}"),
            Operations::Rare => "the calls of rare operations".to_owned(),
            Operations::Reads => "the reads".to_owned(),
            Operations::Writes => "the writes".to_owned(),
            Operations::All => "all calls".to_owned(),
        };
        let when = match self.group.phase {
            Phase::Before => "before anything happens",
            Phase::During => "during the events",
            Phase::After => "after the events",
            Phase::AtStop => "in flight when a server stops",
        };
        let (ours, plain) = (100.0 * self.ours, 100.0 * self.plain);
        match self.group.measure {
            Measure::Served(None) => write!(f, "{ours:.0} % of {calls} {when} are served"),
            Measure::Served(Some(crowd)) => {
                write!(f, "crowd {crowd} is served in {ours:.0} % of {calls} {when}")
            }
            Measure::Share(server) => write!(f, "server {server} gets {ours:.0} % of {calls} {when}"),
        }?;
        write!(
            f,
            ", against {plain:.0} % with the plain proxy ({} calls)",
            self.calls
        )
    }
}
