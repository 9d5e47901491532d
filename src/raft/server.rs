//! The listener of a voter. Only clients with a certificate of the fleet get past the handshake.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::link::{REPLACE_TIMEOUT, within};
use crate::node::VoterNode;
use crate::protocol::{PATH, read_body, text};
use crate::settings::VoterSettings;
use bellwether_net::Io;
use bellwether_net::tcp::WorkerListener;

/// The running node, or the reason why there is none, which is then the response to every request.
pub(crate) type NodeOrReason = Result<Arc<VoterNode>, String>;

/// Serves connections. They are closed when the future is dropped.
pub(crate) async fn serve(
    listener: &WorkerListener,
    settings: &watch::Receiver<VoterSettings>,
    node: NodeOrReason,
) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        let accepted = listener.accept().await;
        while connections.try_join_next().is_some() {}
        let error = match accepted {
            Ok((io, _)) if connections.len() < MAX_CONNECTIONS => {
                let (settings, node) = (settings.clone(), node.clone());
                connections.spawn(async move {
                    if let Err(error) = connection(io, &settings, node).await {
                        tracing::debug!(error, "a connection to the voter has failed");
                    }
                });
                continue;
            }
            Ok(_) => format!("the limit of {MAX_CONNECTIONS} connections is reached"),
            Err(error) => error.to_string(),
        };
        tracing::warn!(error, "the voter cannot accept a connection");
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

async fn connection(
    io: Io,
    settings: &watch::Receiver<VoterSettings>,
    node: NodeOrReason,
) -> Result<(), String> {
    let tls = || Arc::clone(&settings.borrow().tls);
    let handshake = async {
        let (io, info) = tls().accept(io, None).await.map_err(text)?;
        let mut builder = h2::server::Builder::new();
        builder
            .max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(4096);
        Ok((builder.handshake(io).await.map_err(text)?, info))
    };
    let (mut connection, info) = within(HANDSHAKE_TIMEOUT, handshake).await?;
    while let Ok(Some(accepted)) = tokio::time::timeout(IDLE_TIMEOUT, connection.accept()).await {
        let (request, response) = accepted.map_err(text)?;
        tls().check_client(Some(&info)).map_err(text)?;
        // The task outlives the connection, so that a replacement is not left half done.
        tokio::spawn(respond(request, response, node.clone()));
    }
    Ok(())
}

async fn respond(
    request: http::Request<RecvStream>,
    mut response: SendResponse<Bytes>,
    node: NodeOrReason,
) -> Result<(), String> {
    let reply = async {
        if request.uri().path() != PATH {
            return Err(format!("this voter speaks only {PATH}"));
        }
        let body = read_body(request.into_body()).await?;
        let envelope = serde_json::from_slice(&body)
            .map_err(|error| format!("the request is not understood: {error}"))?;
        node?.respond(envelope).await
    };
    let body = serde_json::to_vec(&within(REPLACE_TIMEOUT, Box::pin(reply)).await).map_err(text)?;
    let mut stream = response
        .send_response(http::Response::new(()), false)
        .map_err(text)?;
    stream.send_data(body.into(), true).map_err(text)
}

const MAX_CONNECTIONS: usize = 1024;
const MAX_STREAMS: u32 = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
