//! An order of four steps as a transaction. The services print what they do and undo, and the order itself says whether
//! shipping refuses, hangs or dies.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::stage::say;
use super::web::{self, WebResponse};

/// Name of each step, and its messages for `do` and `undo`.
const STEPS: [(&str, &str, &str); 4] = [
    ("order", "created", "cancelled"),
    ("stock", "reserved", "released"),
    ("payment", "charged", "refunded"),
    ("shipping", "booked", "cancelled"),
];
/// Time for which shipping stays dead.
const DEAD_FOR: Duration = Duration::from_secs(2);
/// Maximum number of steps that the services remember.
const REMEMBERED: usize = 4096;

/// The services and the store of orders. Dropping this value removes the store.
#[derive(Debug)]
pub(super) struct DemoShop {
    /// Address of all services but shipping.
    shop: SocketAddr,
    shipping: SocketAddr,
    folder: tempfile::TempDir,
}

#[derive(Debug, Default)]
struct ShopState {
    /// Paths of the steps that are in effect.
    done: Mutex<VecDeque<String>>,
    death: Notify,
}

impl DemoShop {
    /// Returns the shop with the sockets for [`spawn`].
    pub(super) fn bind() -> io::Result<(Self, [std::net::TcpListener; 2])> {
        let bind = || std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let sockets = [bind()?, bind()?];
        let shop = Self {
            shop: sockets[0].local_addr()?,
            shipping: sockets[1].local_addr()?,
            folder: tempfile::TempDir::with_prefix("bellwether-demo-")?,
        };
        Ok((shop, sockets))
    }

    /// Lines of the configuration: the store, the route and the clusters.
    pub(super) fn configuration(&self) -> [String; 3] {
        let file = self.folder.path().join("transactions.db");
        let file = serde_json::Value::from(file.to_string_lossy().replace('$', "$$"));
        let steps = STEPS.map(|(name, ..)| {
            let cluster = if name == "shipping" { name } else { "shop" };
            format!(
                "
        - name: {name}
          cluster: {cluster}
          do: {{ request: 'POST /{name}/{{transaction}}', timeout: 2s }}
          undo: DELETE /{name}/{{transaction}}"
            )
        });
        let route = "  - name: orders\n    match: { method: POST, path: /orders }\n    transaction:";
        let cluster = |name, address| format!("  {name}: {{ endpoints: ['{address}'] }}\n");
        [
            format!("transactions: {{ file: {file} }}\n"),
            format!("{route}\n      steps:{}\n", steps.concat()),
            cluster("shop", self.shop) + &cluster("shipping", self.shipping),
        ]
    }
}

/// Bodies of orders to try, and their effects.
pub(super) const ORDERS: [(&str, &str); 4] = [
    ("ok", "order, stock, payment and shipping succeed"),
    ("refuse", "shipping refuses: the other steps are undone"),
    ("hang", "shipping does not respond: all steps are undone"),
    ("die", "shipping dies, and is undone when it is back"),
];

/// Starts a service on the current runtime.
pub(super) fn spawn(listener: std::net::TcpListener) {
    tokio::spawn(async move {
        if let Err(error) = serve(listener).await {
            tracing::error!(%error, "a service of the demo's shop has ended");
        }
    });
}

async fn serve(listener: std::net::TcpListener) -> io::Result<()> {
    let (address, state) = (listener.local_addr()?, Arc::<ShopState>::default());
    listener.set_nonblocking(true)?;
    let mut listener = TcpListener::from_std(listener)?;
    loop {
        let shared = Arc::clone(&state);
        tokio::select! {
            () = web::serve(listener, move |request| respond(request, Arc::clone(&shared))) => {}
            () = state.death.notified() => {}
        }
        tokio::time::sleep(DEAD_FOR).await;
        listener = TcpListener::bind(address).await?;
        say("shipping has restarted");
    }
}

async fn respond(request: Request<Incoming>, state: Arc<ShopState>) -> WebResponse {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    let Some((name, done, undone)) = STEPS
        .into_iter()
        .find(|(name, ..)| path.split('/').nth(1) == Some(name))
    else {
        return web::text(StatusCode::NOT_FOUND, "no such step\n");
    };
    let id = path.get(path.len().saturating_sub(6)..).unwrap_or("");
    let tell = |what: &str| say(&format!("transaction …{id}  {name:<8}  {what}"));
    if head.method == Method::DELETE {
        let mut steps = state.done.lock();
        let known = steps
            .iter()
            .position(|step| step == path)
            .and_then(|index| steps.remove(index));
        tell(&format!("undo: {}", known.map_or("nothing to undo", |_| undone)));
        return web::text(StatusCode::OK, "");
    }
    let body = Limited::new(body, 1024)
        .collect()
        .await
        .map(|body| body.to_bytes())
        .unwrap_or_default();
    let fault = if name == "shipping" {
        body.trim_ascii()
    } else {
        b""
    };
    if fault == b"refuse" {
        tell("refuses");
        return web::text(StatusCode::UNPROCESSABLE_ENTITY, "shipping refuses this order\n");
    }
    if fault == b"hang" {
        tell("hangs");
        return std::future::pending().await;
    }
    state.done.lock().truncate(REMEMBERED);
    state.done.lock().push_front(path.to_owned());
    tell(done);
    if fault == b"die" {
        tell("dies before it responds");
        state.death.notify_one();
        return std::future::pending().await;
    }
    web::text(StatusCode::CREATED, "")
}
