//! The calls of a world. They are drawn before a run, so that both proxies get the same ones.

use std::rc::Rc;
use std::time::Duration;

use bellwether_core::Prng;
use bellwether_core::outlier::RequestPattern;

use super::draw::between;
use super::world::{Crowd, Event, Kind, Url, World};
use crate::client::Order;
use crate::play::{Call, word};

/// What the world knows about a call, and the proxy does not.
#[derive(Debug, Clone, Copy)]
pub struct Fate {
    pub crowd: usize,
    pub operation: usize,
    /// The time that it takes on a healthy server.
    pub seconds: f64,
    /// Numbers from 0 to 1 that decide whether a cache has the response, and whether the item exists.
    pub cache_luck: f64,
    pub item_luck: f64,
}

#[derive(Clone)]
pub struct Traffic {
    pub calls: Rc<[Call]>,
    pub fates: Rc<[Fate]>,
}

struct Builder<'a> {
    world: &'a World,
    rng: Prng,
    calls: Vec<Call>,
    fates: Vec<Fate>,
}

impl Traffic {
    pub fn draw(world: &World, seed: u64) -> Self {
        let mut builder = Builder {
            world,
            rng: Prng::new(seed).split(),
            calls: Vec::new(),
            fates: Vec::new(),
        };
        for (index, crowd) in world.crowds.iter().enumerate() {
            match crowd.closed_loop {
                Some(clients) => (0..clients).for_each(|_| builder.closed_loop(index, clients)),
                None => builder.open_loop(index),
            }
        }
        Self {
            calls: builder.calls.into(),
            fates: builder.fates.into(),
        }
    }
}

impl Builder<'_> {
    fn open_loop(&mut self, crowd: usize) {
        let World { period, events, .. } = self.world;
        let factor_at = |at: f64| -> f64 {
            let factor = |event: &Event| match *event {
                Event::Burst { factor, seconds } if (period.start..period.start + seconds).contains(&at) => {
                    factor
                }
                Event::Overload { factor } if period.contains(&at) => factor,
                _ => 1.0,
            };
            events.iter().map(factor).product()
        };
        // Calls are drawn at the highest rate, which is that at the start of the period, and then thinned out.
        let highest = factor_at(period.start);
        let mut at = 0.0;
        loop {
            at -= (1.0 - self.rng.unit()).ln() / (self.world.crowds[crowd].rate * highest);
            if at >= self.world.length() {
                return;
            }
            if self.rng.chance(factor_at(at) / highest) {
                self.call(crowd, Some(at), None);
            }
        }
    }

    /// Adds a ring of calls for one of so many `clients`.
    fn closed_loop(&mut self, index: usize, clients: u32) {
        let crowd = &self.world.crowds[index];
        let cycle = f64::from(clients) / crowd.rate;
        // A client that gets quick errors calls up to five times as often.
        let pause = (cycle - self.world.mean_seconds(crowd, |_| true)).max(cycle / 5.0);
        let (first, count) = (self.calls.len(), (self.world.length() / cycle) as usize + 2);
        for nth in 0..count {
            let at = (nth == 0).then(|| cycle * self.rng.unit());
            let pause = pause * between(&mut self.rng, 0.8, 1.2);
            self.call(index, at, Some((first + (nth + 1) % count, pause)));
        }
    }

    fn call(&mut self, index: usize, at: Option<f64>, then: Option<(usize, f64)>) {
        let Self { world, rng, .. } = self;
        let Crowd {
            only,
            addresses,
            patience,
            tries,
            ..
        } = world.crowds[index];
        let number = only.unwrap_or_else(|| {
            let mut left = rng.unit();
            let found = world.operations.iter().position(|operation| {
                left -= operation.popularity;
                left < 0.0
            });
            found.unwrap_or(0)
        });
        let operation = &world.operations[number];
        let (name, item) = (word(number as u32), rng.below(10_000));
        let target = match operation.url {
            Url::Plain => format!("/{name}"),
            Url::WithId => format!("/{name}/{item}"),
            Url::WithQuery => format!("/{name}?q={item}"),
            Url::WithName => format!("/{name}/{}", word(item)),
        };
        let caller = 10_000 * index as u32 + rng.below(addresses);
        // No client waits forever for a stream that has no content.
        let patience = patience.unwrap_or(120.0);
        let mut order = Order {
            leaves: Some(Duration::from_secs_f64(patience)),
            needs_worker: operation.kind == Kind::Ordinary,
            is_stream: operation.kind == Kind::Stream,
            ..Order::new(operation.method, &target, caller)
        };
        if world.has_authorization {
            let path = target.split('?').next().unwrap_or_default();
            order.operation.pattern =
                RequestPattern::with_authorization(operation.method, path, Some(&[index as u8]));
        }
        let factor = match operation.is_wide {
            // A log-normal distribution with a mean of 1.
            true => ((0..3).map(|_| between(rng, -1.0, 1.0)).sum::<f64>() - 0.5).exp(),
            false => between(rng, 0.7, 1.3),
        };
        self.fates.push(Fate {
            crowd: index,
            operation: number,
            seconds: operation.seconds * factor,
            cache_luck: rng.unit(),
            item_luck: rng.unit(),
        });
        self.calls.push(Call {
            at,
            order,
            tries,
            then,
        });
    }
}
