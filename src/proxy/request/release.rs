//! Lets a response or a tunnel give up its snapshot once that has been replaced.
//!
//! After the response head, a request needs only its listener, its route and its cluster. Copying these costs a few allocations,
//! so it is put off until the snapshot is replaced, which most responses never see.

use std::rc::Rc;
use std::task::Context;

use bellwether_wire::DrainMember;

use super::cx::RequestCx;
use super::view::Extent;

/// Wakes a quiet response or tunnel when its snapshot is replaced.
#[derive(Debug, Default)]
pub(crate) struct ReleaseSignal(Option<DrainMember>);

impl ReleaseSignal {
    /// Releases the request's snapshot if it has been replaced, and otherwise wakes the task when it is.
    pub(crate) fn poll(&mut self, cx: &mut RequestCx, task: &Context<'_>) {
        // The signal may have passed while the request was waiting for its response.
        cx.release_if_replaced();
        if let Extent::Followed { .. } = cx.view.extent {
            let signal = self.0.get_or_insert_with(|| cx.worker.reviews.join_replacement());
            if !signal.poll_draining(task) {
                return;
            }
            cx.release();
        }
        self.0 = None;
    }
}

impl RequestCx {
    /// Call this only after the response head, because retries and fallbacks look up other clusters.
    pub(crate) fn release_if_replaced(&mut self) {
        if matches!(self.view.extent, Extent::Followed { version } if version != self.worker.reader.latest_version())
        {
            self.release();
        }
    }

    #[cold]
    fn release(&mut self) {
        if let Some(permit) = &self.permit {
            permit.remember_routing(self);
        }
        let further = self.permit.iter().flat_map(|permit| &permit.further_admissions);
        let routes = self.route.into_iter().chain(further.map(|(route, _)| *route));
        if let Some(view) = self.view.narrowed(routes) {
            self.upstream.later_cluster = self.cluster_in_use().cloned();
            self.view = Rc::new(view);
        }
    }
}
