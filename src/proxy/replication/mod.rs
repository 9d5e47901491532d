//! Requests to clusters that the proxy replicates.
//!
//! ```text
//! copies     a write waits in `copies` while the task in `delivery` sends it to every member
//! registers  `registers` (last write wins) and `siblings` (conflicts are kept) ask a majority through `quorum`;
//!            `roster` says which stores count, and `store` speaks to one of them, through `etcd` if it is one;
//!            `change` follows a change of the stores
//! ```
//!
//! Each request to a single member is a subrequest (`member`), so it has TLS, limits, metrics and a log line.

mod attempt;
mod change;
mod copies;
mod delivery;
mod etcd;
mod member;
mod prepared;
mod quorum;
mod registers;
mod roster;
mod siblings;
mod siblings_format;
mod storage;
mod store;
mod value;

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_consistency::group::Operation;
use bellwether_core::Reason;

pub(crate) use self::change::change_stores;
pub(crate) use self::delivery::deliver;
use self::member::MemberSender;
use self::prepared::PreparedRequest;
use crate::forward::attempts::attempts;
use crate::forward::response_head::ClientResponse;
use crate::request::Request;
use crate::request::cx::RequestCx;
use crate::request::operation::operation;
use bellwether_headers::Headers;
use bellwether_snapshot::replication::{ReplicatedRoute, ReplicationMode};

/// Serves a request. Boxed and not inlined, so that other requests do not pay for it.
#[cold]
#[inline(never)]
pub(crate) fn serve<'a>(
    request: &'a Request<'a>,
    cx: &'a mut RequestCx,
    replicated: &'a Arc<ReplicatedRoute>,
    headers: &'a mut Headers,
) -> Pin<Box<dyn Future<Output = Result<ClientResponse, Reason>> + 'a>> {
    Box::pin(async move {
        let Request {
            view, route, entered, ..
        } = *request;
        let cluster = &replicated.cluster;
        cx.upstream.cluster = Some(cluster.id);
        cx.wait_for_service(route);
        let response = match &cluster.mode {
            ReplicationMode::Copies { queue, .. } => {
                let target = entered
                    .rewritten(cx, route)?
                    .map_or_else(|| entered.target(), Into::into);
                if operation(cx, route, &target, headers).await? == Operation::Read {
                    let readers = copies::readers(&view.snapshot, cluster, queue).await?;
                    let forwarded = attempts(request, cx, &readers, headers).await;
                    return forwarded.map(ClientResponse::Forwarded);
                }
                let (request, until) = PreparedRequest::read(request, cx, headers, member::MAX_BODY).await?;
                copies::write(cx, replicated, queue, request, until).await
            }
            ReplicationMode::Registers(settings) => {
                let (request, until) =
                    PreparedRequest::read(request, cx, headers, registers::MAX_VALUE).await?;
                let sender = MemberSender {
                    worker: Rc::clone(&cx.worker),
                    snapshot: Arc::clone(&view.snapshot),
                    cluster: Arc::clone(cluster),
                };
                let key = store::KeyRequests::new(sender, Arc::clone(settings), &request);
                let quorum = quorum::Quorum { key, until };
                registers::serve(cx, replicated, &quorum, &request).await
            }
        };
        response.map(ClientResponse::Local)
    })
}
