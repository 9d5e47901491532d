//! The clusters to which the failed requests of a route with several clusters have gone.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// Share of its weight that a failure keeps from one second to the next, so that a new incident soon outweighs an old one.
const DECAY: f64 = 0.7;
/// Weight below which a cluster is forgotten. A single failure reaches it just after it has left the ten seconds of `status`.
const FORGOTTEN: f64 = 0.02;

/// The name of each cluster, with the weight of its recent failures.
type Weights = Vec<(Arc<str>, f64)>;

/// Recent failures of one route, by cluster. It allocates nothing until a request fails.
#[derive(Debug, Default)]
pub struct Culprits(OnceLock<Box<Mutex<Weights>>>);

impl Culprits {
    /// Notes that a request has failed at this cluster.
    #[cold]
    pub fn note(&self, cluster: &Arc<str>) {
        // Under contention, a sample of the failures is enough.
        let Ok(mut weights) = self.0.get_or_init(Box::default).try_lock() else {
            return;
        };
        match weights.iter_mut().find(|(name, _)| name == cluster) {
            Some((_, weight)) => *weight += 1.0,
            None => weights.push((Arc::clone(cluster), 1.0)),
        }
    }

    /// Ages the failures by a second, and returns the cluster at which most of the recent ones have happened.
    pub fn sample(&self) -> Option<Arc<str>> {
        let mut weights = self.0.get()?.lock().unwrap_or_else(PoisonError::into_inner);
        weights.retain_mut(|(_, weight)| {
            *weight *= DECAY;
            *weight >= FORGOTTEN
        });
        let (name, _) = weights.iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
        Some(Arc::clone(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_incident_soon_outweighs_a_larger_old_one() {
        let culprits = Culprits::default();
        assert_eq!(culprits.sample(), None);
        for _ in 0..10 {
            culprits.note(&"blue".into());
        }
        let blamed: Vec<_> = (0..5)
            .map(|_| {
                culprits.note(&"green".into());
                culprits.sample()
            })
            .collect();
        assert_eq!(blamed[0].as_deref(), Some("blue"));
        assert_eq!(blamed[4].as_deref(), Some("green"));
        assert_eq!((0..20).map(|_| culprits.sample()).collect::<Vec<_>>()[19], None);
    }
}
