//! Tells whether more traffic explains why a service has become slow.
//!
//! A dependency that gets slower and slower looks just like a growing queue. Only a rise in the load tells them apart. Retries do
//! not count as one, because any slowdown causes them.

use std::time::Duration;

use super::Sent;
use super::evidence::Wasted;
use super::normal::MEMORY;

/// Least time over which requests are counted.
const WINDOW: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The attempt with which the present window began, and the value of `given_up` at that time.
    first: Option<(Sent, u32)>,
    /// The most requests per second that have lately been answered in the normal time.
    highest: f32,
    /// Number of requests that were given up since the service last coped. Each of them may have been retried.
    given_up: u32,
    /// True if clients have since sent more requests than chance, retries or an ordinary change in traffic would explain.
    pub(super) has_risen: bool,
}

impl Demand {
    /// Takes a sample of the good responses.
    pub(super) fn learn(&mut self, sent: Sent, is_prompt: bool) {
        let (first, given_up_before) = *self.first.get_or_insert((sent, self.given_up));
        let window = sent.at.since(first.at);
        if window < WINDOW {
            return;
        }
        let requests = sent.number.wrapping_sub(first.number);
        if is_prompt && self.given_up - given_up_before <= requests / 20 {
            let rate = requests as f32 / window.as_secs_f32();
            self.highest = rate.max(self.highest * (-window.div_duration_f32(MEMORY)).exp());
            (self.given_up, self.has_risen) = (0, false);
        }
        self.first = Some((sent, self.given_up));
    }

    /// Takes a request that was given up after unusually long, and judges the load that was sent while it waited.
    pub(super) fn abandoned(&mut self, wasted: &Wasted) {
        let usual = self.highest * wasted.waited.as_secs_f32();
        let fresh = wasted.newer.saturating_sub(self.given_up);
        self.has_risen |= fresh as f32 > usual + (3.0 * usual.sqrt()).max(usual / 4.0);
        self.given_up = self.given_up.saturating_add(1);
    }
}
