//! What a request costs a Rust program: through the library's `Client`, through a listener of the embedded proxy, and without a proxy.
//!
//! `cargo bench --bench client`. The service runs in this process too, so its CPU time is part of every figure.

#![expect(clippy::print_stdout, reason = "the figures are the output")]

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use bellwether::Proxy;
use bytes::Bytes;
use futures_util::future::try_join_all;
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::Incoming;
use hyper::{Request, Response, Uri};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tower::{BoxError, Service, ServiceExt as _};

/// Size of the response, requests at a time, and requests of each of these callers in a round.
const LOADS: [(usize, u32, u32); 3] = [(1024, 1, 2000), (1024, 64, 100), (1 << 20, 1, 100)];
const ROUNDS: usize = 7;

/// Starts a service whose responses have this size.
async fn serve(size: usize) -> Result<SocketAddr, BoxError> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let content = Bytes::from(vec![b'x'; size]);
    let service = hyper::service::service_fn(move |_| {
        std::future::ready(Ok::<_, Infallible>(Response::new(Full::new(content.clone()))))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let server = hyper::server::conn::http1::Builder::new();
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service.clone()));
        }
    });
    Ok(address)
}

/// CPU time of all threads so far.
fn cpu_time() -> Result<Duration, BoxError> {
    let mut nanoseconds = 0;
    for thread in std::fs::read_dir("/proc/self/task")? {
        let figures = std::fs::read_to_string(thread?.path().join("schedstat"))?;
        nanoseconds += figures.split(' ').next().unwrap_or_default().parse::<u64>()?;
    }
    Ok(Duration::from_nanos(nanoseconds))
}

/// Prints the response time and the CPU time of a request, as medians of the rounds.
async fn measure<S>(
    way: &str,
    client: S,
    uri: &Uri,
    (size, callers, each): (usize, u32, u32),
) -> Result<(), BoxError>
where
    S: Service<Request<Empty<Bytes>>, Response = Response<Incoming>, Error: Into<BoxError>> + Clone,
{
    let caller = async || {
        for _ in 0..each {
            let request = Request::get(uri).body(Empty::new())?;
            let mut body = client
                .clone()
                .oneshot(request)
                .await
                .map_err(Into::into)?
                .into_body();
            let mut length = 0;
            while let Some(frame) = body.frame().await {
                length += frame?.data_ref().map_or(0, Bytes::len);
            }
            if length != size {
                return Err(format!("{way}: a response has {length} bytes instead of {size}").into());
            }
        }
        Ok::<(), BoxError>(())
    };
    let (mut times, mut cpu_times) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let (start, cpu_before) = (Instant::now(), cpu_time()?);
        try_join_all((0..callers).map(|_| caller())).await?;
        times.push(start.elapsed() / each);
        cpu_times.push(cpu_time()?.saturating_sub(cpu_before) / (each * callers));
    }
    let [time, cpu] = [times, cpu_times].map(|mut rounds| {
        rounds.sort_unstable();
        rounds[ROUNDS / 2].as_micros()
    });
    println!("{size:>8} bytes, {callers:>2} at a time, {way:<18} {time:>6} µs, CPU {cpu:>5} µs");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    for load in LOADS {
        let service = serve(load.0).await?;
        let proxy = Proxy::start(format!(
            "listeners: {{ web: '127.0.0.1:0' }}\nroutes: [{{ cluster: app }}]\nclusters: {{ app: {{ endpoints: ['{service}'] }} }}\n\
             admin: off\ntelemetry: {{ access_log: off }}\nruntime: {{ worker_threads: 1 }}\n"
        ))
        .await?;
        proxy.ready().await?;
        let hyper = legacy::Client::builder(TokioExecutor::new()).build_http();
        let direct = format!("http://{service}/").parse()?;
        let listener = format!("http://{}/", proxy.address("web")?).parse()?;
        measure("without a proxy", hyper.clone(), &direct, load).await?;
        measure("through a listener", hyper, &listener, load).await?;
        measure("through `Client`", proxy.client("web")?, &listener, load).await?;
        proxy.shutdown().await?;
    }
    Ok(())
}
