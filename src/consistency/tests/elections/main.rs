//! Elections in virtual time: the real rules of [`bellwether_consistency::group::election`] between a model registry and model
//! applications.
//!
//! A seed decides how the registry ends leases, how fast each clock runs and what goes wrong: proxies and applications that
//! stop or restart, lost and late messages, partitions, operators who move the leader. The law: the times at which two
//! applications rely on a lease never overlap, and a later one has a greater epoch.
//!
//! Some runs add [`Trouble`] of the registry. The law holds whatever its wall clock does. When it loses its data, a proxy that has
//! missed a leader cannot know of it, so the law is that of each proxy: it never tells a lower epoch, nor the same to another
//! application.
//!
//! A simulator that finds nothing has to show that it would: each [`Mistake`] breaks the law.
//!
//! ```text
//! BELLWETHER_SEEDS=20000 cargo test -p bellwether-consistency --test elections
//! ```

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails that way")]
#![allow(unreachable_pub, reason = "one binary; nothing is public")]
#![cfg(not(loom))]

mod registry;
mod world;

use crate::world::World;

/// Seeds of an ordinary run; `BELLWETHER_SEEDS` says another number.
const SEEDS: u64 = 300;

/// Rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// The promised time counts from the answer of the registry.
    CountsFromTheAnswer,
    /// The lease of an endpoint that seems dead is given back.
    GivesBack,
    /// A renewal does not compare who holds the lease.
    RenewsBlindly,
    /// The lease ends when its key expires.
    BelievesTheWallClock,
    /// A proxy that restarts knows no epoch.
    ForgetsEpochs,
    /// The registry is not told which epoch to exceed.
    CountsAnew,
}

/// Fault of the registry, beside all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// Keys expire by a clock that is set forward and back, as in Redis.
    ClockJumps,
    /// It loses everything, or is restored from a backup.
    LosesData,
}

fn seeds() -> u64 {
    let said = std::env::var("BELLWETHER_SEEDS").ok();
    said.and_then(|text| text.parse().ok()).unwrap_or(SEEDS)
}

#[test]
fn two_applications_never_rely_on_the_lease_at_the_same_time() {
    let (mut led, mut changes) = (0.0, 0);
    for seed in 0..seeds() {
        let world = World::play(seed, None, None);
        if let Err(broken) = world.judge() {
            panic!("seed {seed}: {broken}");
        }
        led += world.share_led();
        changes += world.changes();
    }
    // The law would hold without any leader.
    let (led, changes) = (led / seeds() as f64, changes as f64 / seeds() as f64);
    assert!(led > 0.8, "somebody leads for {led:.2} of the time");
    assert!(changes > 4.0, "{changes:.1} changes of leader per run");
}

#[test]
fn each_mistake_breaks_the_law() {
    for mistake in [
        Mistake::CountsFromTheAnswer,
        Mistake::GivesBack,
        Mistake::RenewsBlindly,
    ] {
        let found = (0..SEEDS * 4).find(|seed| World::play(*seed, None, Some(mistake)).judge().is_err());
        assert!(found.is_some(), "{mistake:?} is never found");
    }
}

/// Judges some runs with this trouble, and returns the share of the time with a leader.
fn led_despite(trouble: Trouble, mistake: Option<Mistake>) -> Result<f64, String> {
    let runs = seeds().div_ceil(3);
    let mut led = 0.0;
    for seed in 0..runs {
        let world = World::play(seed, Some(trouble), mistake);
        let judged = match trouble {
            Trouble::ClockJumps => world.judge(),
            Trouble::LosesData => world.judge_proxies(),
        };
        judged.map_err(|broken| format!("seed {seed}: {broken}"))?;
        led += world.share_led();
    }
    Ok(led / runs as f64)
}

#[test]
fn the_clock_of_the_registry_does_not_matter() {
    let led = led_despite(Trouble::ClockJumps, None).unwrap();
    assert!(led > 0.75, "somebody leads for {led:.2} of the time");
    let control = led_despite(Trouble::ClockJumps, Some(Mistake::BelievesTheWallClock));
    assert!(control.unwrap_err().contains("overlaps"));
}

#[test]
fn no_proxy_tells_a_lower_epoch_after_the_registry_has_lost_data() {
    let led = led_despite(Trouble::LosesData, None).unwrap();
    assert!(led > 0.7, "somebody leads for {led:.2} of the time");
    led_despite(Trouble::LosesData, Some(Mistake::ForgetsEpochs)).unwrap_err();
    led_despite(Trouble::LosesData, Some(Mistake::CountsAnew)).unwrap_err();
}
