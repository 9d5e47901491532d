//! Random exchanges between our client and our server through the `relay`: `Link` and the crate must agree on every stream.

use super::super::client::Http2Client;
use super::relay::Relay;
use super::*;

static CONTENT: [u8; 70_000] = [7; 70_000];

#[derive(Debug, Clone, Copy)]
struct Message {
    pieces: usize,
    size: usize,
    has_trailers: bool,
    /// Before its receiver reads.
    pause: Duration,
}

impl Message {
    fn any(rng: &mut Prng) -> Self {
        Self {
            pieces: rng.below(12) as usize,
            size: [100, 9_000, 16_384, 20_000, CONTENT.len()][rng.below(5) as usize],
            has_trailers: rng.chance(0.3),
            pause: Duration::from_millis(if rng.chance(0.4) { 1200 } else { 0 }),
        }
    }

    fn body(self, tools: &Toolbox, fails: bool) -> AnyBody {
        let pieces = (0..self.pieces).map(|_| Step::Data(Bytes::from_static(&CONTENT[..self.size])));
        let failure = fails.then_some(Step::Fail(BodyError::Truncated));
        let trailers = || Step::Trailers(HeaderMap::from_iter([(header::ETAG, HeaderValue::from(1))]));
        Script::new(
            tools,
            pieces.chain(failure).chain(self.has_trailers.then(trailers)),
        )
        .boxed()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Whole,
    ClientLeaves(Duration),
    RequestFails,
    ResponseFails,
    RequestUnread,
}

#[derive(Debug, Clone, Copy)]
struct Plan {
    start: Duration,
    request: Message,
    response: Message,
    ending: Ending,
}

fn up_to(millis: u32, rng: &mut Prng) -> Duration {
    Duration::from_millis(rng.below(millis).into())
}

impl Plan {
    fn any(rng: &mut Prng) -> Self {
        Self {
            start: up_to(50, rng),
            request: Message::any(rng),
            response: Message::any(rng),
            ending: match rng.below(8) {
                0 => Ending::ClientLeaves(up_to(100, rng)),
                1 => Ending::RequestFails,
                2 => Ending::ResponseFails,
                3 => Ending::RequestUnread,
                _ => Ending::Whole,
            },
        }
    }

    async fn answer(self, tools: Toolbox, mut inbound: Inbound) -> crate::Reply<AnyBody> {
        sleep(self.request.pause).await;
        let expected = self.request.pieces * self.request.size;
        let is_fine = self.ending == Ending::RequestUnread
            || collect(&mut inbound.request.body)
                .await
                .is_ok_and(|content| content.len() == expected);
        reply(
            200,
            self.response
                .body(&tools, !is_fine || self.ending == Ending::ResponseFails),
        )
    }

    /// Returns what was not as planned.
    async fn ask(self, tools: Toolbox, connection: Http2Connection, index: usize) -> Result<(), String> {
        sleep(self.start).await;
        let asking = async {
            let body = self.request.body(&tools, self.ending == Ending::RequestFails);
            let mut exchange = Http2Exchange::start(
                connection.clone(),
                get(Method::POST, &format!("/{index}")),
                body,
                false,
            )?;
            last(&mut exchange).await?;
            sleep(self.response.pause).await;
            let content = collect(&mut Content(&mut exchange)).await;
            content
                .map(|content| content.len())
                .map_err(ExchangeError::Request)
        };
        let patience = match self.ending {
            Ending::ClientLeaves(after) => after,
            _ => secs(30),
        };
        let whole = self.response.pieces * self.response.size;
        match (self.ending, tokio::time::timeout(patience, asking).await) {
            (_, Ok(Err(ExchangeError::NotProcessed(error)))) if error.reason() == Some(Reason::NO_ERROR) => {
                Ok(())
            }
            (Ending::ClientLeaves(_), _) | (Ending::RequestFails | Ending::ResponseFails, Ok(Err(_))) => {
                Ok(())
            }
            (Ending::Whole | Ending::RequestUnread, Ok(Ok(length))) if length == whole => Ok(()),
            (_, result) => Err(format!("{self:?}: {result:?}")),
        }
    }
}

/// Returns the relay, and whether a window has grown.
async fn converse(tools: Toolbox, seed: u64) -> (Rc<RefCell<Relay>>, bool) {
    let mut rng = Prng::new(seed);
    let budget = tools.overload.windows();
    budget.set(4 << 20, 32 << 20);
    let plans: Vec<_> = (0..=rng.below(16)).map(|_| Plan::any(&mut rng)).collect();
    let (known, shared) = (plans.clone(), tools.clone());
    let served = serve(
        &tools,
        &service(move |inbound: Inbound| {
            let index: usize = inbound.request.uri.path()[1..].parse().unwrap();
            known[index].answer(shared.clone(), inbound)
        }),
    );
    let (io, relay) = Relay::before(served.raw.io, &mut rng);
    let connection = Http2Client::new(&tools, None).handshake(io).await.unwrap();
    connection.settled().await;
    let asked: Vec<_> = (plans.iter().enumerate())
        .map(|(index, plan)| tokio::task::spawn_local(plan.ask(tools.clone(), connection.clone(), index)))
        .collect();
    let mut has_grown = false;
    for _ in 0..30 {
        sleep(Duration::from_millis(3)).await;
        has_grown |= budget.used() > 0;
        if rng.chance(0.01) {
            served.drain.begin();
        }
    }
    for result in asked {
        assert_eq!(result.await.unwrap(), Ok(()), "seed {seed}");
    }
    sleep(secs(15)).await;
    assert_eq!((connection.active(), budget.used()), (0, 0), "seed {seed}");
    drop(connection);
    let ended = served.ended.await.unwrap();
    assert!(matches!(ended, Http2End::Cleanly), "seed {seed}: {ended:?}");
    (relay, has_grown)
}

#[test]
fn every_stream_ends_as_planned_and_no_frame_offends() {
    let seeds = std::env::var("BELLWETHER_SEEDS").map_or(40, |count| count.parse().unwrap());
    let mut counts = [(0, 0); 2];
    let mut has_any_grown = false;
    for seed in 0..seeds {
        let (relay, has_grown) = run(|tools| converse(tools, seed));
        let relay = relay.borrow();
        assert!(relay.faults.is_empty(), "seed {seed}: {:?}", relay.faults);
        has_any_grown |= has_grown;
        for ((tiny, frames), end) in counts.iter_mut().zip(&relay.ends) {
            *tiny += end.tiny;
            *frames += end.frames;
        }
    }
    assert!(
        counts.iter().all(|(tiny, frames)| tiny * 50 < *frames),
        "{counts:?}"
    );
    assert!(has_any_grown);
}

#[test]
fn a_peer_that_grants_one_byte_gets_one() {
    run(|tools| async move {
        let served = serve(&tools, &service(|_: Inbound| async { text(200, &CONTENT[..]) }));
        let handshake = h2::client::Builder::new()
            .initial_window_size(1)
            .handshake::<_, Bytes>(served.raw.io);
        let (mut send, connection) = handshake.await.unwrap();
        tokio::task::spawn_local(connection);
        let (response, _) = send.send_request(get(Method::GET, "/"), true).unwrap();
        let mut body = response.await.unwrap().into_body();
        for _ in 0..3 {
            assert_eq!(body.data().await.unwrap().unwrap().len(), 1);
            body.flow_control().release_capacity(1).unwrap();
        }
    });
}
