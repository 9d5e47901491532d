//! Reads and writes: whatever a client sends is answered, the same request always in the same way, and a client that
//! says `read` changes nothing on a route that does not let it. Descriptor sets of any bytes are read or refused.
#![no_main]

mod http1;
mod message;
// The sources name the codec by its crate, and each other by the root of theirs.
extern crate self as bellwether_wire;
use bellwether_headers::Headers;
use message::*;

use http::Method;
use http::header::{HeaderMap, HeaderValue};
use libfuzzer_sys::arbitrary::{Result, Unstructured};
use message::operation::descriptors;
use message::operation::{
    AvailableContent, Classification, ClassifiedOperation, ContentRule, GrpcMethods, Head, Idempotency,
    JsonField, NameSet, Operation, PEEK, Rules,
};

const METHODS: [Method; 5] = [
    Method::GET,
    Method::POST,
    Method::HEAD,
    Method::PUT,
    Method::DELETE,
];
const MEDIA: [&str; 4] = [
    "application/json",
    "application/graphql",
    "application/grpc",
    "text/plain",
];
const PATHS: [&str; 5] = [
    "/graphql",
    "/db/request",
    "/db/query",
    "/shop.v1.Cart/Get",
    "/shop.v1.Cart/Put",
];
const FIELDS: [&str; 5] = [
    "x-bellwether-op",
    "x-http-method-override",
    "content-type",
    "content-encoding",
    "content-length",
];

fn rules(u: &mut Unstructured<'_>) -> Result<Rules> {
    let mut grpc = GrpcMethods::default();
    grpc.add("shop.v1.Cart/Get", Idempotency::NoSideEffects);
    grpc.add("shop.v1.Cart/Put", Idempotency::Idempotent);
    Ok(Rules {
        fixed: None,
        client_may_weaken: false,
        grpc: u.arbitrary::<bool>()?.then_some(grpc),
        content: Some(match u.int_in_range(0..=5)? {
            0 => ContentRule::JsonRpc(NameSet::new(["eth_call", "eth_get*"])),
            1 => ContentRule::Json(JsonField::new("/op/0/a~1b", ["read", "1"])),
            2 => ContentRule::Rqlite,
            // The one with the most in it.
            _ => ContentRule::GraphQl(NameSet::new(["abc"])),
        }),
    })
}

fn run(u: &mut Unstructured<'_>) -> Result<()> {
    let rules = rules(u)?;
    let method = u.choose(&METHODS)?.clone();
    let path = *u.choose(&PATHS)?;
    let query: Option<String> = u.arbitrary()?;
    let mut headers = message::fields(u, &FIELDS, 3)?;
    if u.ratio(7, 8)? {
        headers.insert("content-type", HeaderValue::from_static(u.choose(&MEDIA)?));
    }
    let content = u.bytes(u.len())?;
    let answer = |headers: &HeaderMap| {
        let headers = &Headers::from(headers);
        let head = Head {
            method: &method,
            path,
            query: query.as_deref(),
            headers,
        };
        match rules.classify(&head, AvailableContent::NotRead) {
            Classification::Look => {
                let answer = rules.classify(&head, AvailableContent::Whole(content));
                assert_ne!(answer, Classification::Look);
                assert!(
                    content.len() <= PEEK
                        || matches!(
                            answer,
                            Classification::Is(ClassifiedOperation {
                                operation: Operation::Write,
                                ..
                            })
                        )
                );
                answer
            }
            answer => answer,
        }
    };
    let plain = answer(&headers);
    assert_eq!(answer(&headers), plain);
    headers.append("x-bellwether-op", HeaderValue::from_static("read"));
    assert_eq!(answer(&headers), plain);
    headers.append("x-bellwether-op", HeaderValue::from_static("write"));
    let Classification::Is(verdict) = answer(&headers) else {
        panic!("what a client calls a write is one");
    };
    assert_eq!(verdict.operation, Operation::Write);

    if let Ok(methods) = descriptors::methods(content) {
        assert!(!methods.is_empty() && methods.len() <= descriptors::MAX_METHODS);
        assert!(methods.iter().all(|(name, _)| name.contains('/')));
    }
    Ok(())
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let _enough = run(&mut Unstructured::new(input));
});
