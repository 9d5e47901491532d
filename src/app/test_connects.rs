//! Test connections to endpoints that were ejected because they refused connections.
//!
//! Such an endpoint returns when it accepts a connection again. The proxy tests that once per second with a connection of
//! its own, which it closes at once, so that no request has to wait for it. After a success, the next request is the
//! probe, because an open port does not prove that the service works.

use std::sync::Arc;

use bellwether_cluster::Cluster;
use bellwether_snapshot::control::ControlContext;

/// Tests all endpoints of `cluster` that are due, each in a separate task that ends with the connect timeout.
pub(super) fn test_connect(cluster: &Arc<Cluster>, control_cx: &ControlContext) {
    for index in cluster.due_for_test_connect(control_cx.now()) {
        let (cluster, control_cx) = (Arc::clone(cluster), control_cx.clone());
        tokio::spawn(async move {
            let test_connect_ended = cluster.test_connect(index).await;
            let id = cluster.endpoints[index].state.id;
            control_cx.about(&cluster.name, id, |cluster, index, event_cx| {
                cluster.test_connect_ended(index, test_connect_ended.as_ref(), event_cx);
            });
        });
    }
}
