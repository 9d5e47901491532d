//! PostgreSQL: no bytes of a client or a server, and no order of events, make a parser or a session panic or spin.
#![no_main]

use bellwether_postgres::password::{ClientExchange, ServerExchange, Verifier};
use bellwether_postgres::startup::Opening;
use bellwether_postgres::{
    Catalog, Conditions, Greeting, Loss, Obstacle, Report, Role, Session, Step, judge,
};

fn login(input: &[u8]) -> Option<()> {
    if let Ok(Some((Opening::Startup(startup), length))) = Opening::read(input) {
        assert_eq!(startup.packet(), &input[..length]);
        _ = (startup.database(), startup.is_replication(), startup.shared());
    }
    let client = ClientExchange::new(b"", None);
    _ = client.challenge(input);
    let challenge = client.challenge(b"r=,s=AA==,i=1")?;
    let (first, last) = input.split_at(input.len() / 2);
    let (server, _) = ServerExchange::begin(first, None, challenge.salt(), b"")?;
    assert!(
        server
            .verify(last, &Verifier::of("secret", challenge.salt()))
            .is_none()
    );
    Some(())
}

/// Each line is an event, or a message: its sender, its kind and its content.
fn converse(input: &[u8], catalog: &Catalog) {
    let mut session = Session::new(Greeting::default());
    let mut conditions = Conditions::new(catalog);
    (conditions.uses_replicas, conditions.is_catalog_current) = (true, true);
    for line in input.split(|byte| *byte == b'\n') {
        let [event, kind, content @ ..] = line else {
            continue;
        };
        let framed = [&[*kind][..], &(content.len() as u32 + 4).to_be_bytes(), content].concat();
        let bytes = if event.is_ascii_uppercase() {
            content
        } else {
            &framed
        };
        match event.to_ascii_lowercase() {
            b'c' => session.client().receive(bytes),
            b'p' => drop(session.server(Role::Primary).map(|peer| peer.receive(bytes))),
            b'r' => drop(session.server(Role::Replica).map(|peer| peer.receive(bytes))),
            b'x' => drop(session.cancel()),
            b'h' => conditions.is_held ^= true,
            b'l' => session.lose_replica(),
            b'f' => drop(session.lose_primary(Loss::Server)),
            _ => session.shrink(),
        }
        loop {
            let step = session.advance(&conditions);
            let role = if step == Step::Replica {
                Role::Replica
            } else {
                Role::Primary
            };
            match step {
                Step::Wait => break,
                Step::End => return,
                Step::Lost(loss) => drop(session.lose_primary(loss)),
                Step::Primary if conditions.is_held => session.refuse(&Report::MALFORMED),
                Step::Replica if conditions.is_held => session.decline(Obstacle::Behind),
                _ if session.server(role).is_none() => session.attach(role, Greeting::default()),
                Step::Primary => session.use_primary(),
                Step::Replica => session.use_replica(),
            }
        }
        let written = session.client().output().len();
        session.client().sent(written);
    }
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let catalog = Catalog::of(&[
        ["word", "f", "extension", "x"],
        ["operator", "<>", "extension", "x"],
    ]);
    login(input);
    _ = judge(&String::from_utf8_lossy(input), &catalog);
    converse(input, &catalog);
});
