//! What goes wrong, when; and the mending.
//!
//! Faults hit nodes, agents, links, clocks and proxies, alone and in the combinations that are known to hurt: another leader
//! is made while a proxy reaches only the old one, and then that proxy starts anew.

use bellwether_checkers::model::{MS, Time};
use bellwether_consistency::group::{GroupEvent, GroupPhase, Set};
use bellwether_core::Prng;

use crate::judge::judge;
use crate::settings::{Kind, Settings};
use crate::sim::{Event, Sim, member, nanos};

/// All of a seed: the storm, the mending, and the verdict.
pub fn play(settings: Settings, rng: Prng, trace: bool) -> Sim {
    let [storm, recovery, calm] = [settings.storm, settings.recovery, settings.calm].map(nanos);
    let mut sim = Sim::new(settings, rng, trace);
    sim.schedule(3000 * MS, Event::Strike);
    sim.schedule(storm, Event::Heal);
    // Who leads now, while somebody is about to be deposed behind the back of a proxy.
    let mut plot = None;
    sim.run(storm + recovery + calm, |sim, event| match event {
        Event::Heal => {
            heal(sim);
            sim.schedule(recovery - 15_000 * MS, Event::Operate);
        }
        Event::Operate => operate(sim),
        _ if sim.healed.is_some() => {}
        _ => {
            if let Some(successor) = plot.take() {
                forget(sim, successor);
            } else {
                plot = judge_suspect(sim);
            }
            let longest = match (plot, sim.settings.kind) {
                (Some(_), _) => 2_500,
                (None, Kind::Quorum) => 4_000,
                (None, Kind::Async { .. }) => 15_000,
            };
            let pause = Time::from(200 + sim.rng.below(longest)) * MS;
            sim.schedule(pause, Event::Strike);
        }
    });
    if sim.wrong.is_none() {
        judge(&mut sim);
    }
    sim
}

/// Cuts one proxy off from the new leader, and restarts it.
fn forget(sim: &mut Sim, successor: usize) {
    let proxy = sim.rng.below(sim.proxies.len() as u32) as usize;
    sim.cut
        .extend([(proxy, successor, false), (proxy, successor, true)]);
    sim.restart(proxy);
}

fn judge_suspect(sim: &mut Sim) -> Option<usize> {
    let nodes = sim.settings.nodes;
    let any = sim.rng.below(nodes as u32) as usize;
    let other = sim.rng.below(nodes as u32) as usize;
    let leader = sim.upstream.leader().unwrap_or(any);
    let proxy = sim.rng.below(sim.proxies.len() as u32) as usize;
    let length = Time::from(sim.rng.below(20_000)) * MS;
    let which = sim.rng.below(24);
    sim.note(|| format!("nemesis   {which}: leader {leader}, node {any}, other {other}, proxy {proxy}"));
    let mut rng = sim.rng.split();
    let chance = &mut |below| rng.below(below);
    match which {
        0 | 1 => sim.upstream.pause(leader, chance),
        2 => sim.upstream.pause(any, chance),
        3 | 4 => isolate(sim, leader),
        5 => isolate(sim, any),
        6 => sim.upstream.cut(leader, any, chance),
        7 => sim.upstream.kill(leader, chance),
        8 | 9 => {
            sim.upstream.hand_over(leader, other, chance);
            return (other != leader).then_some(other);
        }
        10 => sim.upstream.pause_agent(leader, chance),
        11 => sim.upstream.lag(any, length / 8, chance),
        12 => {
            sim.cut.extend([(proxy, leader, false), (proxy, leader, true)]);
        }
        13 => {
            let way = sim.rng.below(2) == 0;
            sim.cut.insert((proxy, leader, way));
        }
        14 => {
            // The registry, or a node.
            let node = nodes - usize::from(any == 0);
            sim.cut.insert((proxy, node, false));
        }
        15 => _ = sim.slow.insert((proxy, any), length / 20),
        16 | 17 => {
            sim.stop(proxy);
            sim.schedule(length, Event::GoOn(proxy));
        }
        18 => sim.restart(proxy),
        19 => {
            let member = member(if sim.rng.below(2) == 0 { leader } else { any });
            sim.proxies[proxy].ejected.insert(member);
        }
        20 => {
            // Half an hour, either way: less than a token lives.
            let ahead = i64::from(sim.rng.below(3600)) - 1800;
            sim.proxies[proxy].ahead = ahead;
            sim.upstream.set_clock(any, ahead * 2);
        }
        _ => mend(sim),
    }
    None
}

pub fn isolate(sim: &mut Sim, node: usize) {
    let mut rng = sim.rng.split();
    for other in (0..sim.settings.nodes).filter(|other| *other != node) {
        sim.upstream.cut(node, other, &mut |below| rng.below(below));
        sim.upstream.cut(other, node, &mut |below| rng.below(below));
    }
}

pub fn mend(sim: &mut Sim) {
    let mut rng = sim.rng.split();
    let chance = &mut |below| rng.below(below);
    sim.upstream.heal(chance);
    for node in 0..sim.settings.nodes {
        sim.upstream.start(node, chance);
        sim.upstream.lag(node, 0, chance);
        sim.resume(node);
    }
    sim.cut.clear();
    sim.slow.clear();
    for proxy in &mut sim.proxies {
        proxy.ejected = Set::new();
    }
}

/// `POST accept-epoch`, where the upstream itself has gone back: nobody else can know that this is meant.
pub fn operate(sim: &mut Sim) {
    for p in 0..sim.proxies.len() {
        let here = &mut sim.proxies[p];
        if here.view.phase != GroupPhase::Steady && sim.upstream.went_back {
            here.books.accept(here.state.highest());
            sim.stats.accepted += 1;
            sim.tell(p, GroupEvent::AcceptEpoch);
        }
    }
}

fn heal(sim: &mut Sim) {
    sim.note(|| "nemesis   everything is mended".to_owned());
    sim.healed = Some(sim.now);
    mend(sim);
    for proxy in 0..sim.proxies.len() {
        if sim.proxies[proxy].stopped {
            sim.go_on(proxy);
        }
    }
}
