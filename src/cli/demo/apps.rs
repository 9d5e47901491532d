//! Three stateless services, each of which can be made to fail.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use http::{Request, StatusCode};
use hyper::body::Incoming;
use tokio::net::TcpListener;

use super::stage::say;
use super::web::{self, WebResponse};

/// Which of the services are failing.
pub(super) type Failing = Arc<[AtomicBool; 3]>;

#[derive(Debug)]
struct AppState {
    answered: AtomicU64,
    failing: Failing,
    /// Response to `/help`; known when the proxy has its addresses.
    help: Arc<OnceLock<String>>,
}

/// Runs the service with this number.
pub(super) async fn serve(
    listener: TcpListener,
    number: usize,
    failing: Failing,
    help: Arc<OnceLock<String>>,
) {
    let state = Arc::new(AppState {
        answered: AtomicU64::new(0),
        failing,
        help,
    });
    let answer = move |request: Request<Incoming>| std::future::ready(answer(&request, number, &state));
    web::serve(listener, answer).await;
}

fn answer(request: &Request<Incoming>, number: usize, state: &AppState) -> WebResponse {
    match request.uri().path() {
        "/fail/on" | "/fail/off" => {
            let failing = request.uri().path() == "/fail/on";
            state.failing[number - 1].store(failing, Ordering::Relaxed);
            let how = if failing {
                "is now failing"
            } else {
                "is healthy again"
            };
            say(&format!("app-{number} {how}"));
            web::text(StatusCode::OK, format!("app-{number} {how}\n"))
        }
        path @ ("/fail/all" | "/fail/none") => {
            let failing = path == "/fail/all";
            for each in state.failing.iter() {
                each.store(failing, Ordering::Relaxed);
            }
            let how = if failing {
                "every instance is now failing"
            } else {
                "every instance is healthy again"
            };
            say(how);
            web::text(StatusCode::OK, format!("{how}\n"))
        }
        "/help" => web::text(StatusCode::OK, state.help.get().cloned().unwrap_or_default()),
        _ if state.failing[number - 1].load(Ordering::Relaxed) => web::text(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("app-{number} is failing on purpose\n"),
        ),
        "/healthz" => web::text(StatusCode::OK, "ok\n"),
        path => {
            let count = state.answered.fetch_add(1, Ordering::Relaxed) + 1;
            let method = request.method();
            let said = format!("hello from app-{number}: {method} {path}, answer {count}\n");
            web::text(StatusCode::OK, said)
        }
    }
}
