//! Endpoints that have joined a cluster while a request waited. A process that is replaced often comes back at a new address.

use std::sync::Arc;

use super::{Forwarding, LaterClusters};
use crate::request::cx::RequestCx;
use bellwether_cluster::Cluster;

impl LaterClusters {
    fn keep(&self, cluster: Arc<Cluster>) -> &Arc<Cluster> {
        match self.0.get() {
            Some(kept) => kept.1.keep(cluster),
            None => &self.0.get_or_init(|| Box::new((cluster, Self::default()))).0,
        }
    }
}

impl<'a> Forwarding<'a> {
    /// Goes on with the cluster of the present snapshot, if that has a new endpoint. True if it has.
    pub(super) fn follow_new_endpoints(&mut self, cx: &mut RequestCx, later: &'a LaterClusters) -> bool {
        let Some(present) = self.with_new_endpoints(cx) else {
            return false;
        };
        self.cluster = later.keep(present);
        self.writer.cluster = self.cluster;
        cx.upstream.later_cluster = Some(Arc::clone(self.cluster));
        // These are places in the old list.
        self.tried.clear();
        self.retries.take_failed_elsewhere(usize::MAX);
        (self.next, cx.upstream.endpoint) = (None, None);
        true
    }

    fn with_new_endpoints(&self, cx: &RequestCx) -> Option<Arc<Cluster>> {
        // Breakers of endpoints are numbered for one snapshot.
        if self.endpoint_breaker.is_some() {
            return None;
        }
        let snapshot = cx.worker.reader.current();
        let (present, own) = (snapshot.cluster_named(&self.cluster.name)?, self.cluster);
        let group = |cluster: &Cluster| {
            cluster
                .leadership
                .as_ref()
                .map(|leadership| Arc::as_ptr(&leadership.group))
        };
        if Arc::ptr_eq(present, own)
            || !Arc::ptr_eq(&present.state, &own.state)
            || group(present) != group(own)
        {
            return None;
        }
        // IDs grow with each new endpoint.
        let newest = |cluster: &Cluster| cluster.endpoints.iter().map(|endpoint| endpoint.state.id).max();
        (newest(present) > newest(own)).then(|| Arc::clone(present))
    }
}
