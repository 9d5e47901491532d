//! How many requests a service is known to cope with.
//!
//! A dependency that gets slower and slower looks just like a growing queue. Only a rise in the load, for example from retries,
//! tells them apart. Without one, even a server with a queue recovers unaided once its dependency does.

use std::time::Duration;

use super::Sent;
use super::evidence::Wasted;
use super::normal::MEMORY;

/// Least time over which requests are counted.
const WINDOW: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The attempt with which the present window began.
    first: Option<Sent>,
    /// The most requests per second that have lately been answered in the normal time.
    highest: f32,
}

impl Demand {
    /// Takes a sample of the good responses.
    pub(super) fn learn(&mut self, sent: Sent, is_prompt: bool) {
        let first = *self.first.get_or_insert(sent);
        let window = sent.at.since(first.at);
        if window < WINDOW {
            return;
        }
        self.first = Some(sent);
        if is_prompt {
            let rate = sent.number.wrapping_sub(first.number) as f32 / window.as_secs_f32();
            self.highest = rate.max(self.highest * (-window.div_duration_f32(MEMORY)).exp());
        }
    }

    /// True if more requests were sent while `wasted` waited than chance or an ordinary change in traffic would explain.
    pub(super) fn has_risen(&self, wasted: &Wasted) -> bool {
        let usual = self.highest * wasted.waited.as_secs_f32();
        wasted.newer as f32 > usual + (3.0 * usual.sqrt()).max(usual / 4.0)
    }
}
