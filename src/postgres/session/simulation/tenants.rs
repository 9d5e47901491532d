//! Isolation between the clients of a pool: however their transactions interleave, each gets what it would get on its own connection.

use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;

use super::conversation::{Conversation, STATE, Style};
use super::database::World;
use super::rival::demand;
use super::server::{Server, take_message};
use super::shell::greeting;
use super::{Prng, show};
use crate::pool::Affinity;
use crate::{Backend, Catalog, Conditions, Grant, Offer, Pool, Role, Session, Step, Wish};

const CLIENTS: usize = 4;
const FACTS: [[&str; 4]; 3] = [
    ["function", "balance", "mistyped", ""],
    ["written", "t", "serial", ""],
    ["word", "sly", "code", ""],
];
/// Transactions, in which `#` stands for the client's own name.
const WORK: &[&[&str]] = &[
    &["select balance()"],
    &["select balance()"],
    &["begin", "update t set a = 1", "select balance()", "commit"],
    &["insert into t values (1)"],
    &["insert into t values (1)", "select lastval()"],
    &["update t set a = 1", "select lastval()"],
    &["begin", "update t set a = 1", "select lastval()", "rollback"],
    &["set app.tenant = '#'"],
    &["begin", "set local app.tenant = '#'", STATE, "commit"],
    &["set role = '#'"],
    &["reset role"],
    &[STATE],
    &[STATE],
];

/// A catalog that has all of `FACTS` but one.
fn catalog(without: Option<usize>) -> Catalog {
    let mut rows = vec![
        ["known", "", "", "t values lastval pg_state balance"],
        ["function", "balance", "code", ""],
    ];
    rows.extend(
        (FACTS.iter().enumerate()).filter_map(|(index, fact)| (Some(index) != without).then_some(*fact)),
    );
    Catalog::of(&rows)
}

struct Client {
    id: u64,
    session: Session,
    server: Option<Server>,
    direct: Server,
    /// Its labels become the values of its inserts, so each client counts in a range of its own.
    talk: Conversation,
}

impl Client {
    /// Moves bytes until the session waits. Returns the connection to the pool if it can, unless it `keeps` that.
    fn settle(&mut self, pool: &mut Pool<(Server, Backend)>, conditions: &Conditions<'_>, keeps: bool) {
        for _ in 0..100 {
            let step = self.session.advance(conditions);
            assert!(matches!(step, Step::Wait | Step::Primary), "{step:?}");
            match (self.session.server(Role::Primary), &mut self.server) {
                (Some(peer), Some(server)) if !peer.output().is_empty() => {
                    server.input.extend_from_slice(peer.output());
                    peer.sent(peer.output().len());
                    run(server);
                    // No bytes would mean the end of the connection.
                    if !server.output.is_empty() {
                        peer.receive(&server.output.split());
                    }
                }
                (Some(_), _) if step == Step::Primary => self.session.use_primary(),
                // The session has turned its connection down.
                (None, Some(server)) => {
                    *server = Server::default();
                    self.session
                        .borrow(Role::Primary, Backend::new(greeting(), false), false);
                }
                (None, None) if step == Step::Primary => self.take(pool),
                _ if keeps => return,
                _ => match self.session.offer(Role::Primary, Some(demand())) {
                    Offer::AfterInspection => {}
                    _ => return self.give(pool),
                },
            }
        }
        panic!("the session spins");
    }

    fn take(&mut self, pool: &mut Pool<(Server, Backend)>) {
        let (server, backend, is_own) =
            match pool.ask(Wish::transaction(self.id, [0; 2]), Duration::ZERO, Waker::noop()) {
                Some(Grant::Own((server, backend))) => (server, backend, true),
                Some(Grant::Shared((server, backend))) => (server, backend, false),
                _ => (Server::default(), Backend::new(greeting(), false), false),
            };
        self.server = Some(server);
        self.session.borrow(Role::Primary, backend, is_own);
    }

    fn give(&mut self, pool: &mut Pool<(Server, Backend)>) {
        assert_eq!(self.session.offer(Role::Primary, Some(demand())), Offer::Now);
        let (server, backend) = (
            self.server.take().unwrap(),
            self.session.lend(Role::Primary).unwrap(),
        );
        let kind = backend.can_be_shared().then_some(0);
        assert!(
            pool.give(
                self.id,
                (server, backend),
                (kind, Affinity::default()),
                Duration::ZERO
            )
            .is_none()
        );
    }

    /// What it gets for one statement through the pool, and directly.
    fn ask(
        &mut self,
        (style, sql): (Style, &str),
        pool: &mut Pool<(Server, Backend)>,
        conditions: &Conditions<'_>,
    ) -> [Vec<BytesMut>; 2] {
        self.talk.add(style, "", sql).wait(b"");
        for turn in std::mem::take(&mut self.talk.turns) {
            self.direct.input.extend_from_slice(&turn.bytes);
            run(&mut self.direct);
            self.session.client().receive(&turn.bytes);
            self.settle(pool, conditions, true);
        }
        let client = self.session.client();
        let through = client.output().into();
        client.sent(client.output().len());
        [through, self.direct.output.split()]
            .map(|mut bytes| std::iter::from_fn(|| take_message(&mut bytes)).collect())
    }
}

fn run(server: &mut Server) {
    while !server.input.is_empty() {
        server.step(&mut World::default());
    }
}

/// The first answer that differs from that on a direct connection.
fn first_difference(seed: u64, catalog: &Catalog, intruder: Option<&str>) -> Option<String> {
    let rng = &mut Prng(seed);
    let (mut pool, mut conditions) = (Pool::new(1 + rng.below(2)), Conditions::new(catalog));
    conditions.is_catalog_current = true;
    let client = |id| Client {
        id,
        session: Session::pooled(greeting()),
        server: None,
        direct: Server::default(),
        talk: Conversation::counting_from(1_000_000 * id as usize),
    };
    let mut clients: Vec<_> = (1..=CLIENTS as u64).map(client).collect();
    // Two clients share each schema. One selects it for the session, and the other may do so in each transaction.
    let is_local = [false, false, rng.below(2) == 0, rng.below(2) == 0];
    for turn in 0..40 {
        let index = if turn < CLIENTS { turn } else { rng.below(CLIENTS) };
        let (schema, mut work) = (index % 2, rng.pick(WORK).to_vec());
        let path = format!(
            "set {}search_path = 's{schema}'",
            if is_local[index] { "local " } else { "" }
        );
        if is_local[index] && work.contains(&"select balance()") {
            work = vec!["begin", &path, "select balance()", "commit"];
        } else if turn < CLIENTS && !is_local[index] {
            work = vec![&path];
        }
        for sql in work {
            let style = rng.pick(&[Style::Simple, Style::Extended, Style::DescribedFirst, Style::Pdo]);
            let sql = sql.replace('#', &format!("client{index}"));
            // Other styles would show that a lost last value has failed the transaction.
            let style = if sql == "select lastval()" || sql == "rollback" {
                Style::Simple
            } else {
                style
            };
            let [through, direct] = clients[index].ask((style, &sql), &mut pool, &conditions);
            // A session may lose its last value with its connection, but must never get that of another.
            if through != direct && !(sql == "select lastval()" && show(&through).contains("55000")) {
                let [through, direct] = [show(&through), show(&direct)];
                return Some(format!(
                    "seed {seed}, turn {turn}, `{sql}`: {through} instead of {direct}"
                ));
            }
        }
        clients[index].settle(&mut pool, &conditions, false);
        if let Some(sql) = intruder.filter(|_| rng.below(4) == 0) {
            let mut other = client(100 + turn as u64);
            other.ask((Style::Simple, sql), &mut pool, &conditions);
            other.settle(&mut pool, &conditions, false);
        }
    }
    None
}

#[test]
fn each_client_of_a_pool_gets_the_answers_of_a_direct_connection() {
    let catalog = catalog(None);
    for seed in 0..200 {
        assert_eq!(first_difference(seed, &catalog, Some("select * from sly")), None);
    }
}

#[test]
fn without_any_one_fact_of_the_catalog_something_passes_between_clients() {
    for (index, symptom) in ["select balance()", "select lastval()", STATE]
        .into_iter()
        .enumerate()
    {
        let (catalog, intruder) = (catalog(Some(index)), (index == 2).then_some("select * from sly"));
        let mut found = (0..50).filter_map(|seed| first_difference(seed, &catalog, intruder));
        assert!(
            found.any(|difference| difference.contains(symptom)),
            "{:?}",
            FACTS[index]
        );
    }
}
