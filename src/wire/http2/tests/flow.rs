//! Windows, silence and trailers, between client and server over a line with delay, in virtual time.

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::time::Instant;

use super::super::client::{Http2Client, Keepalive};
use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(50);
const BUDGET: u64 = 32 << 20;
static CHUNK: [u8; 16_000] = [7; 16_000];

/// One direction of the line. While it `is_cut`, it holds everything back.
async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, is_cut: Rc<Cell<bool>>) {
    let (send, mut receive) = tokio::sync::mpsc::unbounded_channel();
    let take = async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            _ = send.send((Instant::now() + ROUND_TRIP / 2, buffer[..count].to_vec()));
        }
    };
    let give = async {
        while let Some((due, bytes)) = receive.recv().await {
            tokio::time::sleep_until(due).await;
            while is_cut.get() {
                sleep(ROUND_TRIP).await;
            }
            _ = to.write_all(&bytes).await;
        }
    };
    tokio::join!(take, give);
}

fn chunks(tools: &Toolbox, count: usize, size: usize) -> AnyBody {
    Script::new(
        tools,
        (0..count).map(|_| Step::Data(Bytes::from_static(&CHUNK[..size]))),
    )
    .boxed()
}

fn trailers(tools: &Toolbox, size: usize) -> AnyBody {
    let value = HeaderValue::try_from("A".repeat(size)).unwrap();
    let fields = [
        (header::ETAG, HeaderValue::from(1)),
        (header::LINK, value),
        (header::AGE, HeaderValue::from(2)),
    ];
    Script::new(
        tools,
        [
            Step::Data("x".into()),
            Step::Trailers(fields.into_iter().collect()),
        ],
    )
    .boxed()
}

/// GET gives 32 MB, POST the length of its content, PUT the same after a pause, OPTIONS large trailers; DELETE hangs.
fn site(tools: &Toolbox) -> Served {
    let shared = tools.clone();
    let service = service(move |mut inbound: Inbound| {
        let tools = shared.clone();
        async move {
            match inbound.request.method {
                Method::GET => return reply(200, chunks(&tools, 2000, CHUNK.len())),
                Method::OPTIONS => return reply(200, trailers(&tools, 300_000)),
                Method::DELETE => pending().await,
                Method::PUT => sleep(secs(5)).await,
                _ => {}
            }
            match collect(&mut inbound.request.body).await {
                Ok(content) => text(200, format!("{} bytes", content.len())),
                Err(error) => text(400, error.to_string()),
            }
        }
    });
    serve(tools, &service)
}

async fn distant(tools: &Toolbox, keepalive: Option<Keepalive>) -> (Http2Connection, Rc<Cell<bool>>) {
    let ((near, far), is_cut) = (memory::pair(1 << 16), Rc::<Cell<bool>>::default());
    let (client, server) = (tokio::io::split(far), tokio::io::split(site(tools).raw.io));
    tokio::task::spawn_local(carry(client.0, server.1, Rc::clone(&is_cut)));
    tokio::task::spawn_local(carry(server.0, client.1, Rc::clone(&is_cut)));
    let connection = Http2Client::new(tools, keepalive).handshake(near).await.unwrap();
    connection.settled().await;
    (connection, is_cut)
}

#[test]
fn windows_grow_in_both_directions_if_there_is_a_budget() {
    for (budget, round_trips) in [(BUDGET, 8..20), (0, 120..400)] {
        run(|tools| async move {
            tools.overload.windows().set(4 << 20, budget);
            let (connection, _) = distant(&tools, None).await;
            for (method, body) in [
                (Method::GET, empty()),
                (Method::POST, chunks(&tools, 2000, CHUNK.len())),
            ] {
                let began = Instant::now();
                let (.., content) = ask(&connection, method, body).await.unwrap();
                assert!(content.len() == 32_000_000 || content == "32000000 bytes");
                let took = began.elapsed().as_millis() / ROUND_TRIP.as_millis();
                assert!(round_trips.contains(&took), "{took} with {budget}");
            }
            assert_eq!(tools.overload.windows().used(), 0);
        });
    }
}

#[test]
fn paused_downloads_take_neither_the_connection_nor_the_budget() {
    run(|tools| async move {
        tools.overload.windows().set(4 << 20, BUDGET);
        let (connection, _) = distant(&tools, None).await;
        let timed = async || {
            let began = Instant::now();
            tokio::time::timeout(secs(30), ask(&connection, Method::GET, empty()))
                .await
                .unwrap()
                .unwrap();
            began.elapsed()
        };
        let (alone, mut paused) = (timed().await, Vec::new());
        for _ in 0..90 {
            let mut exchange =
                Http2Exchange::start(connection.clone(), get(Method::GET, "/"), empty(), false).unwrap();
            last(&mut exchange).await.unwrap();
            paused.push(exchange);
        }
        assert!(timed().await <= alone + 2 * ROUND_TRIP);
        assert_eq!(
            collect(&mut Content(&mut paused[0])).await.unwrap().len(),
            32_000_000
        );
    });
}

#[test]
fn small_frames_wait_within_their_window_and_end_their_stream_beyond_it() {
    for (count, expected) in [(26_000, "260000 bytes"), (30_000, "window_exceeded")] {
        run(|tools| async move {
            let mut served = site(&tools);
            hello(&mut served).await;
            let put = frame(1, 4, 1, b"\x02\x03PUT\x86\x84\x41\x01x");
            let sent = [
                frame(4, 1, 0, &[]),
                put,
                frame(0, 0, 1, &[7; 10]).repeat(count),
                frame(0, 1, 1, &[]),
            ];
            served.raw.send(sent.concat()).await;
            let (answer, is_closed) = served.raw.receive_for(secs(6)).await;
            assert!(answer.contains(expected) && !is_closed, "{answer:?}");
        });
    }
}

#[test]
fn a_silent_connection_is_avoided_until_it_is_heard_and_a_slow_request_is_no_silence() {
    for is_lost in [false, true] {
        run(|tools| async move {
            let (mut connection, is_cut) = distant(&tools, None).await;
            sleep(secs(9)).await;
            is_cut.set(is_lost);
            let _slow =
                Http2Exchange::start(connection.clone(), get(Method::DELETE, "/"), empty(), false).unwrap();
            sleep(secs(4)).await;
            assert_eq!(connection.has_room(), !is_lost);
            is_cut.set(false);
            sleep(secs(1)).await;
            assert!(connection.has_room());
        });
    }
}

#[test]
fn only_regular_pings_end_a_lost_connection_whose_streams_wait() {
    for keepalive in [None, Some(Keepalive::new(secs(10), secs(5)))] {
        run(|tools| async move {
            let (connection, is_cut) = distant(&tools, keepalive).await;
            let mut watch =
                Http2Exchange::start(connection.clone(), get(Method::DELETE, "/"), empty(), false).unwrap();
            assert!(tokio::time::timeout(secs(100), last(&mut watch)).await.is_err());
            is_cut.set(true);
            let ended = tokio::time::timeout(secs(16), last(&mut watch)).await;
            assert_eq!(
                matches!(ended, Ok(Err(ExchangeError::Lost(_)))),
                keepalive.is_some()
            );
        });
    }
}

#[test]
fn trailers_beyond_the_limit_fail_their_stream_alone() {
    run(|tools| async move {
        let (connection, _) = distant(&tools, None).await;
        let cut = ask(&connection, Method::OPTIONS, empty()).await;
        assert!(
            matches!(
                cut,
                Err(ExchangeError::Request(BodyError::Malformed("trailers_too_large")))
            ),
            "{cut:?}"
        );
        for (size, expected) in [(70_000, 400), (60_000, 200)] {
            let (status, ..) = ask(&connection, Method::POST, trailers(&tools, size))
                .await
                .unwrap();
            assert_eq!(status, expected);
        }
    });
}

#[test]
fn the_path_of_a_socket_is_an_authority_only_on_a_socket() {
    let head = |authority: &[u8]| {
        [
            PREFACE,
            &frame(1, 5, 1, &[b"\x82\x86\x84\x41\x05", authority].concat()),
        ]
        .concat()
    };
    for (is_unix, expected) in [(true, b"a_2Fb"), (false, b"a%2Fb")] {
        let (mut targets, sent) = (super::super::raw_target::RawTargets::new(is_unix), head(b"a%2Fb"));
        let mut passed = sent[..targets.screen(&sent)].to_vec();
        targets.release(&mut passed);
        assert_eq!(passed, head(expected));
    }
}
