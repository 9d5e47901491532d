//! Slow start: an endpoint that has just come back gets a growing part of its share.
//!
//! A cold process (empty caches, code not yet compiled) that gets its full share at once fails at once and is ejected
//! again. The ramp multiplies the weight by a factor that grows with time. It is relative: when every endpoint of a
//! cluster is in its ramp the factors cancel out, which is right, because the requests must go somewhere.
//!
//! It is off unless configured, because the proxy cannot see that a process is cold, and the others have to carry its share meanwhile.
//!
//! Invariant: the factor never reaches zero, or a new endpoint could never prove itself under low traffic.

use std::time::Duration;

use crate::moment::Moment;

/// Speed at which a returning endpoint gets its share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlowStart {
    /// Duration of the ramp; zero switches it off.
    pub window: Duration,
}

impl SlowStart {
    /// Share of its weight that an endpoint has at `now` if it entered at `entered`: from [`LEAST`] to 1, linear.
    #[must_use]
    pub fn factor(self, entered: Moment, now: Moment) -> f32 {
        let age = now.since(entered);
        if age >= self.window {
            return 1.0;
        }
        (age.as_secs_f32() / self.window.as_secs_f32()).clamp(LEAST, 1.0)
    }
}

/// Factor at the beginning of the ramp.
pub(crate) const LEAST: f32 = 0.1;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const RAMP: SlowStart = SlowStart {
        window: Duration::from_secs(10),
    };

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    #[test]
    fn the_factor_grows_from_a_tenth_to_one() {
        assert_eq!(RAMP.factor(at(100), at(100)), 0.1);
        assert_eq!(RAMP.factor(at(100), at(105)), 0.5);
        assert_eq!(RAMP.factor(at(100), at(110)), 1.0);
        assert_eq!(RAMP.factor(at(100), at(99)), 0.1);
    }

    #[test]
    fn no_window_means_no_ramp() {
        assert_eq!(
            SlowStart {
                window: Duration::ZERO
            }
            .factor(at(1), at(1)),
            1.0
        );
    }

    proptest! {
        #[test]
        fn it_never_falls_and_never_leaves_its_range(window in 1u64..1 << 40, a in 0u64..1 << 41, b in 0u64..1 << 41) {
            let ramp = SlowStart { window: Duration::from_nanos(window) };
            let (early, late) = (a.min(b), a.max(b));
            let early = ramp.factor(Moment::ZERO, Moment::from_nanos(early));
            let late = ramp.factor(Moment::ZERO, Moment::from_nanos(late));
            prop_assert!(LEAST <= early && early <= late && late <= 1.0);
        }
    }
}
