//! Classification of every kind of request, including the unclear ones, which must count as writes.

use bellwether_headers::Headers;
use proptest::prelude::*;

use super::Operation::{Read, Write};
use super::*;

/// A request, spelled shortly: the head, and the content if it comes to that.
#[derive(Debug)]
struct Request {
    method: Method,
    path: String,
    query: Option<String>,
    headers: Headers,
    content: Option<Vec<u8>>,
}

fn request(line: &str) -> Request {
    let (method, target) = line.split_once(' ').unwrap();
    let (path, query) = match target.split_once('?') {
        Some((path, query)) => (path, Some(query.to_owned())),
        None => (target, None),
    };
    Request {
        method: method.parse().unwrap(),
        path: path.to_owned(),
        query,
        headers: Headers::new(),
        content: None,
    }
}

impl Request {
    fn with(mut self, name: &'static str, value: &str) -> Self {
        self.headers.append(
            http::HeaderName::from_static(name),
            value.parse::<http::HeaderValue>().unwrap(),
        );
        self
    }

    fn content(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.content = Some(bytes.into());
        self
    }

    fn json(self, text: &str) -> Self {
        self.with("content-type", "application/json").content(text)
    }

    /// Asks as the shell does: first without the content, then with what could be read of it.
    fn answer(&self, rules: &Rules) -> Classification {
        let head = Head {
            method: &self.method,
            path: &self.path,
            query: self.query.as_deref(),
            headers: &self.headers,
        };
        match rules.classify(&head, AvailableContent::NotRead) {
            Classification::Look => {
                let bytes = self.content.as_deref().unwrap_or_default();
                let content = if bytes.len() > PEEK {
                    AvailableContent::TooLong
                } else {
                    AvailableContent::Whole(bytes)
                };
                let answer = rules.classify(&head, content);
                assert_ne!(answer, Classification::Look, "a second look shows nothing new");
                answer
            }
            answer => answer,
        }
    }

    fn does(&self, rules: &Rules) -> (Operation, ClassifiedBy) {
        match self.answer(rules) {
            Classification::Is(verdict) => (verdict.operation, verdict.why),
            other => panic!("{other:?}"),
        }
    }
}

fn graphql() -> Rules {
    Rules {
        content: Some(ContentRule::GraphQl(NameSet::new(["abc", "reads/*"]))),
        ..Rules::default()
    }
}

fn grpc_methods() -> Rules {
    let mut methods = GrpcMethods::default();
    methods.add("shop.v1.Cart/Get", Idempotency::NoSideEffects);
    methods.add("shop.v1.Cart/Put", Idempotency::Idempotent);
    methods.add("shop.v1.Cart/Add", Idempotency::Unknown);
    methods.add("shop.v1.Search/*", Idempotency::NoSideEffects);
    methods.add("shop.v1.Search/Index", Idempotency::Unknown);
    Rules {
        grpc: Some(methods),
        ..Rules::default()
    }
}

#[test]
fn leadership_25_a_graphql_batch_with_one_mutation_is_a_write() {
    let batch = |second: &str| {
        let text = format!(r#"[{{"query":"{{ a }}"}},{{"query":"{second}"}},{{"query":"query {{ c }}"}}]"#);
        request("POST /graphql").json(&text).does(&graphql())
    };
    assert_eq!(batch("mutation { b }"), (Write, ClassifiedBy::ContentWrites));
    assert_eq!(
        batch("{ mutation }"),
        (Read, ClassifiedBy::ContentReads),
        "the control"
    );
    assert_eq!(
        batch("subscription { b }"),
        (Read, ClassifiedBy::ContentSubscribes)
    );
    assert_eq!(batch("what is this"), (Write, ClassifiedBy::ContentUnclear));
}

#[test]
fn leadership_25_the_query_method_is_a_read() {
    let rules = Rules::default();
    assert_eq!(
        request("QUERY /search").content("a=b").does(&rules),
        (Read, ClassifiedBy::Method)
    );
    assert_eq!(
        request("query /search").does(&rules),
        (Write, ClassifiedBy::Method),
        "methods have a case"
    );
    for safe in ["GET", "HEAD", "OPTIONS", "TRACE"] {
        assert_eq!(
            request(&format!("{safe} /")).does(&rules),
            (Read, ClassifiedBy::Method)
        );
    }
    for other in ["POST", "PUT", "PATCH", "DELETE", "CONNECT", "REPORT", "PROPFIND"] {
        assert_eq!(
            request(&format!("{other} /")).does(&rules),
            (Write, ClassifiedBy::Method)
        );
    }
}

#[test]
fn leadership_25_a_get_that_is_marked_as_write_is_a_write() {
    let marked = |word: &str| request("GET /visit").with("x-bellwether-op", word);
    assert_eq!(
        marked("write").does(&Rules::default()),
        (Write, ClassifiedBy::Client)
    );
    assert_eq!(
        marked(" WRITE ").does(&Rules::default()),
        (Write, ClassifiedBy::Client)
    );
    assert_eq!(
        marked("writes").does(&Rules::default()),
        (Read, ClassifiedBy::Method),
        "no word of ours"
    );
    let fixed = |fixed| Rules {
        fixed: Some(fixed),
        ..Rules::default()
    };
    assert_eq!(
        request("GET /visit").does(&fixed(Write)),
        (Write, ClassifiedBy::Route)
    );
    assert_eq!(
        request("POST /report").does(&fixed(Read)),
        (Read, ClassifiedBy::Route)
    );
    assert_eq!(
        marked("write").does(&fixed(Read)),
        (Write, ClassifiedBy::Client),
        "clients may strengthen"
    );
}

#[test]
fn leadership_25_an_unknown_grpc_method_is_a_write() {
    let call = |path: &str| {
        let request = request(&format!("POST {path}")).with("content-type", "application/grpc");
        request.does(&grpc_methods())
    };
    assert_eq!(call("/shop.v1.Cart/Delete"), (Write, ClassifiedBy::GrpcUnknown));
    assert_eq!(call("/shop.v1.Other/Get"), (Write, ClassifiedBy::GrpcUnknown));
    assert_eq!(
        call("/shop.v1.Cart/Get"),
        (Read, ClassifiedBy::GrpcRead),
        "the control"
    );
    assert_eq!(call("/shop.v1.Cart/Put"), (Write, ClassifiedBy::GrpcIdempotent));
    assert_eq!(call("/shop.v1.Cart/Add"), (Write, ClassifiedBy::GrpcUnknown));
    assert_eq!(
        call("/shop.v1.Search/Find"),
        (Read, ClassifiedBy::GrpcRead),
        "the whole service"
    );
    assert_eq!(
        call("/shop.v1.Search/Index"),
        (Write, ClassifiedBy::GrpcUnknown),
        "but this one"
    );
    assert_eq!(call("/shop.v1.Search/Find/"), (Write, ClassifiedBy::GrpcUnknown));
    assert_eq!(call("/SHOP.v1.Cart/Get"), (Write, ClassifiedBy::GrpcUnknown));
    assert_eq!(call(""), (Write, ClassifiedBy::GrpcUnknown));
}

#[test]
fn the_table_is_believed_before_the_descriptor_set() {
    let mut methods = GrpcMethods::default();
    methods.add("a.B/Get", Idempotency::NoSideEffects);
    methods.add("a.All/*", Idempotency::NoSideEffects);
    let described = [("a.B/Get", 0), ("a.B/Put", 2), ("a.B/Find", 1), ("a.All/Do", 0)];
    methods.add_described(
        described
            .map(|(method, level)| {
                let levels = [
                    Idempotency::Unknown,
                    Idempotency::NoSideEffects,
                    Idempotency::Idempotent,
                ];
                (method.to_owned(), levels[level])
            })
            .into(),
    );
    let rules = Rules {
        grpc: Some(methods),
        ..Rules::default()
    };
    let call = |path: &str| request(&format!("POST {path}")).does(&rules);
    assert_eq!(call("/a.B/Get"), (Read, ClassifiedBy::GrpcRead));
    assert_eq!(call("/a.B/Find"), (Read, ClassifiedBy::GrpcRead));
    assert_eq!(call("/a.B/Put"), (Write, ClassifiedBy::GrpcIdempotent));
    assert_eq!(call("/a.All/Do"), (Read, ClassifiedBy::GrpcRead));
    assert_eq!(
        call("/a.B/Other"),
        (Write, ClassifiedBy::Method),
        "no call of gRPC that anybody knows"
    );
}

#[test]
fn a_client_weakens_only_where_it_may() {
    let asks = |rules: &Rules| {
        request("POST /report")
            .with("x-bellwether-op", "read")
            .does(rules)
    };
    assert_eq!(asks(&Rules::default()), (Write, ClassifiedBy::Method));
    let lenient = Rules {
        client_may_weaken: true,
        ..Rules::default()
    };
    assert_eq!(asks(&lenient), (Read, ClassifiedBy::Client));
    let both = request("POST /")
        .with("x-bellwether-op", "read")
        .with("x-bellwether-op", "write");
    assert_eq!(
        both.does(&lenient),
        (Write, ClassifiedBy::Client),
        "in doubt a write"
    );
}

#[test]
fn another_method_in_a_header_is_a_write_unless_it_is_safe() {
    let rules = Rules::default();
    for name in ["x-http-method-override", "x-http-method", "x-method-override"] {
        let over = |method: &str| request("GET /").with(name, method).does(&rules);
        assert_eq!(over("DELETE"), (Write, ClassifiedBy::OtherMethod));
        assert_eq!(over(" delete "), (Write, ClassifiedBy::OtherMethod));
        assert_eq!(over("no method"), (Write, ClassifiedBy::OtherMethod));
        assert_eq!(over("head"), (Read, ClassifiedBy::Method));
    }
    let posted = request("POST /graphql").json(r#"{"query":"{ a }"}"#);
    assert_eq!(posted.does(&graphql()), (Read, ClassifiedBy::ContentReads));
    let posted = posted.with("x-http-method-override", "PATCH");
    assert_eq!(posted.does(&graphql()), (Write, ClassifiedBy::OtherMethod));
}

#[test]
fn a_tunnel_may_carry_anything_and_is_a_write() {
    let opened = request("GET /graphql").with("upgrade", "websocket");
    assert_eq!(opened.does(&graphql()), (Write, ClassifiedBy::Tunnel));
    assert_eq!(
        request("CONNECT /socket").does(&Rules::default()),
        (Write, ClassifiedBy::Method)
    );
    let fixed = Rules {
        fixed: Some(Read),
        ..Rules::default()
    };
    assert_eq!(
        opened.does(&fixed),
        (Read, ClassifiedBy::Route),
        "unless the route knows better"
    );
}

#[test]
fn graphql_is_read_in_all_its_forms() {
    let rules = graphql();
    let json = |text: &str| request("POST /graphql").json(text).does(&rules);
    assert_eq!(
        json(r#"{"query":"mutation { a }"}"#),
        (Write, ClassifiedBy::ContentWrites)
    );
    assert_eq!(
        json(r#"{"query":"\u006dutation { a }"}"#),
        (Write, ClassifiedBy::ContentWrites)
    );
    assert_eq!(
        json(r#"{"query":"subscription { a }"}"#),
        (Read, ClassifiedBy::ContentSubscribes)
    );
    let two = |name: &str| {
        json(&format!(
            r#"{{"query":"query A {{ a }} mutation B {{ b }}","operationName":{name}}}"#
        ))
    };
    assert_eq!(two("\"A\""), (Read, ClassifiedBy::ContentReads));
    assert_eq!(two("\"B\""), (Write, ClassifiedBy::ContentWrites));
    assert_eq!(two("null"), (Write, ClassifiedBy::ContentUnclear));
    let unclear = (Write, ClassifiedBy::ContentUnclear);
    for text in [
        "",
        "{}",
        "[]",
        "[[]]",
        "7",
        r#"{"query":7}"#,
        r#"{"query":"{ a }""#,
        r#"{"query":"{ a }","query":"mutation { a }"}"#,
        r#"{"query":"{ a }","QUERY":"mutation { a }"}"#,
        r#"{"query":"query A { a } mutation B { b }","operationName":"A","operationname":"B"}"#,
        r#"{"Query":"{ a }"}"#,
        r#"{"query":"{ a }","id":"unknown"}"#,
        r#"{"id":"unknown"}"#,
        r#"{"extensions":{"persistedQuery":{"version":1,"sha256Hash":"unknown"}}}"#,
        r#"{"extensions":{"persistedQuery":7}}"#,
    ] {
        assert_eq!(json(text), unclear, "{text}");
    }
    for text in [
        r#"{"query":"{ a }","variables":{"a":1,"A":2}}"#,
        r#"{"id":"abc"}"#,
        r#"{"documentId":"reads/7"}"#,
        r#"{"extensions":{"persistedQuery":{"version":1,"sha256Hash":"abc"}}}"#,
        r#"{"query":"{ a }","extensions":{"persistedQuery":{"version":1,"sha256Hash":"unknown"}}}"#,
        r#"[{"query":"{ a }"},{"id":"abc"}]"#,
    ] {
        assert_eq!(json(text), (Read, ClassifiedBy::ContentReads), "{text}");
    }
    let bare = |text: &str| {
        request("POST /graphql")
            .with("content-type", "application/graphql")
            .content(text)
    };
    assert_eq!(bare("{ a }").does(&rules), (Read, ClassifiedBy::ContentReads));
    assert_eq!(
        bare("mutation { a }").does(&rules),
        (Write, ClassifiedBy::ContentWrites)
    );
    assert_eq!(bare("{ a }\u{0}").does(&rules), unclear);
    assert_eq!(
        request("PUT /graphql").json(r#"{"query":"{ a }"}"#).does(&rules),
        (Write, ClassifiedBy::Method)
    );
}

#[test]
fn content_in_a_form_that_is_not_read_is_a_write() {
    let query = r#"{"query":"{ a }"}"#;
    let with = |name: &'static str, value: &str| {
        let request = request("POST /graphql").with(name, value).content(query);
        request.does(&graphql())
    };
    let unclear = (Write, ClassifiedBy::ContentUnclear);
    for fine in [
        "application/json",
        "Application/JSON; charset=UTF-8",
        "application/json;charset=\"utf-8\"",
        "application/graphql-request+json",
    ] {
        assert_eq!(
            with("content-type", fine),
            (Read, ClassifiedBy::ContentReads),
            "{fine}"
        );
    }
    for other in [
        "text/plain",
        "application/x-www-form-urlencoded",
        "multipart/form-data; boundary=a",
        "application/json; charset=utf-7",
        "application/json; charset = utf-16",
        "",
    ] {
        assert_eq!(with("content-type", other), unclear, "{other}");
    }
    let json = || request("POST /graphql").json(query);
    assert_eq!(
        request("POST /graphql").content(query).does(&graphql()),
        unclear,
        "no type"
    );
    assert_eq!(
        json().with("content-type", "text/plain").does(&graphql()),
        unclear,
        "two"
    );
    assert_eq!(json().with("content-encoding", "gzip").does(&graphql()), unclear);
    assert_eq!(
        json().with("content-encoding", "Identity").does(&graphql()),
        (Read, ClassifiedBy::ContentReads)
    );
    // Both may be understood by the service, and which of them is executed is unknown.
    let both = request("POST /graphql?query=mutation+%7Ba%7D").json(query);
    assert_eq!(both.does(&graphql()), unclear);
    assert_eq!(
        request("POST /graphql?a=b").json(query).does(&graphql()),
        (Read, ClassifiedBy::ContentReads)
    );
    assert_eq!(
        request("POST /graphql?a;query=b").json(query).does(&graphql()),
        unclear
    );
}

#[test]
fn more_content_than_is_looked_at_is_a_write() {
    let padded = |length: usize| {
        let start = r#"{"query":"{ a }","x":""#;
        format!("{start}{}\"}}", "x".repeat(length - start.len() - 2))
    };
    let of = |length| request("POST /graphql").json(&padded(length));
    assert_eq!(of(PEEK).does(&graphql()), (Read, ClassifiedBy::ContentReads));
    assert_eq!(
        of(PEEK + 1).does(&graphql()),
        (Write, ClassifiedBy::ContentTooLong)
    );
    let declared = of(100).with("content-length", "70000");
    assert_eq!(
        declared.does(&graphql()),
        (Write, ClassifiedBy::ContentTooLong),
        "without waiting for it"
    );
    let head = Head {
        method: &Method::POST,
        path: "/graphql",
        query: None,
        headers: &of(100).headers,
    };
    let long = padded(PEEK + 1);
    let answer = graphql().classify(&head, AvailableContent::Whole(long.as_bytes()));
    assert_eq!(
        answer,
        is(Write, ClassifiedBy::ContentTooLong),
        "whoever read too much"
    );
}

#[test]
fn a_mutation_with_a_safe_method_is_refused() {
    let rules = graphql();
    let get = |query: &str| request(&format!("GET /graphql?{query}")).answer(&rules);
    assert_eq!(get("query=mutation%7Ba%7D"), Classification::Refused);
    assert_eq!(get("query=%7Ba%7D"), reads());
    assert_eq!(
        get("query=query+A%7Ba%7Dmutation+B%7Bb%7D&operationName=B"),
        Classification::Refused
    );
    assert_eq!(
        get("query=query+A%7Ba%7Dmutation+B%7Bb%7D&operationName=A"),
        reads()
    );
    assert_eq!(
        get("query=subscription%7Ba%7D"),
        is(Read, ClassifiedBy::ContentSubscribes)
    );
    assert_eq!(get("id=abc"), reads());
    assert_eq!(
        get("extensions=%7B%22persistedQuery%22:%7B%22sha256Hash%22:%22abc%22%7D%7D"),
        reads()
    );
    assert_eq!(get("extensions=%7B%7D"), is(Read, ClassifiedBy::Method));
    for doubtful in [
        "id=unknown",
        "query=%7Ba%7D&query=mutation%7Ba%7D",
        "query=%7Ba%7D;query=mutation%7Ba%7D",
        "query=%ff",
        "query=",
        "operationName=A",
        "extensions=7",
        "extensions=%7B%22persistedQuery%22:%7B%22sha256Hash%22:%22unknown%22%7D%7D",
    ] {
        assert_eq!(get(doubtful), unclear(), "{doubtful}");
    }
    assert_eq!(
        request("GET /graphql").answer(&rules),
        is(Read, ClassifiedBy::Method),
        "a page for people"
    );
    let query = |text: &str| request("QUERY /graphql").json(text).answer(&rules);
    assert_eq!(query(r#"{"query":"{ a }"}"#), reads());
    assert_eq!(query(r#"{"query":"mutation { a }"}"#), Classification::Refused);
    assert_eq!(
        request("HEAD /graphql?query=mutation%7Ba%7D").answer(&rules),
        Classification::Refused
    );
}

#[test]
fn json_rpc_reads_what_its_list_says() {
    let rules = Rules {
        content: Some(ContentRule::JsonRpc(NameSet::new(["eth_call", "eth_get*"]))),
        ..Rules::default()
    };
    let call = |text: &str| request("POST /").json(text).does(&rules);
    let one = |name: &str| format!(r#"{{"jsonrpc":"2.0","id":1,"method":"{name}","params":[]}}"#);
    assert_eq!(call(&one("eth_call")), (Read, ClassifiedBy::ContentReads));
    assert_eq!(call(&one("eth_getBalance")), (Read, ClassifiedBy::ContentReads));
    assert_eq!(
        call(&one("eth_sendRawTransaction")),
        (Write, ClassifiedBy::ContentWrites)
    );
    assert_eq!(call(&one("eth_callMany")), (Write, ClassifiedBy::ContentWrites));
    let batch = |names: [&str; 2]| call(&format!("[{},{}]", one(names[0]), one(names[1])));
    assert_eq!(
        batch(["eth_call", "eth_getLogs"]),
        (Read, ClassifiedBy::ContentReads)
    );
    assert_eq!(
        batch(["eth_call", "eth_send"]),
        (Write, ClassifiedBy::ContentWrites)
    );
    for text in [
        "[]",
        "{}",
        "null",
        "[1]",
        r#"{"method":7}"#,
        r#"{"method":"eth_call","Method":"eth_send"}"#,
        r#"{"method":"eth_call","method":"eth_send"}"#,
    ] {
        assert_eq!(call(text), (Write, ClassifiedBy::ContentUnclear), "{text}");
    }
    assert_eq!(request("GET /").does(&rules), (Read, ClassifiedBy::Method));
    assert_eq!(
        request("PUT /").json(&one("eth_call")).does(&rules),
        (Write, ClassifiedBy::Method)
    );
}

#[test]
fn a_field_of_json_says_what_a_request_does() {
    let rules = |pointer: &str| Rules {
        content: Some(ContentRule::Json(JsonField::new(pointer, ["read", "true", "7"]))),
        ..Rules::default()
    };
    let post = |pointer: &str, text: &str| request("POST /").json(text).does(&rules(pointer));
    assert_eq!(
        post("/op", r#"{"op":"read"}"#),
        (Read, ClassifiedBy::ContentReads)
    );
    assert_eq!(post("/op", r#"{"op":true}"#), (Read, ClassifiedBy::ContentReads));
    assert_eq!(post("/op", r#"{"op":7}"#), (Read, ClassifiedBy::ContentReads));
    assert_eq!(
        post("/a/1/b", r#"{"a":[0,{"b":"read"}]}"#),
        (Read, ClassifiedBy::ContentReads)
    );
    assert_eq!(
        post("/a~1b/~01", r#"{"a/b":{"~1":"read"}}"#),
        (Read, ClassifiedBy::ContentReads)
    );
    assert_eq!(post("/", r#"{"":"read"}"#), (Read, ClassifiedBy::ContentReads));
    for text in [
        r#"{"op":"write"}"#,
        r#"{"op":"READ"}"#,
        r#"{"op":7.0}"#,
        r#"{"op":["read"]}"#,
        r#"{"op":null}"#,
        "{}",
        r#""read""#,
    ] {
        assert_eq!(post("/op", text), (Write, ClassifiedBy::ContentWrites), "{text}");
    }
    for text in [
        r#"{"op":"read","OP":"write"}"#,
        r#"{"op":"read","op":"write"}"#,
        "read",
    ] {
        assert_eq!(post("/op", text), (Write, ClassifiedBy::ContentUnclear), "{text}");
    }
}

#[test]
fn webdis_goes_by_command_wherever_that_stands() {
    let rules = Rules {
        content: Some(ContentRule::Webdis),
        ..Rules::default()
    };
    let does = |line: &str, text: &str| request(line).content(text).does(&rules);
    for line in [
        "GET /GET/hello",
        "GET /get/hello.txt?type=text/plain",
        "GET /7/HGETALL/cart",
        "GET /DBSIZE.json",
        "GET /7/DBSIZE.txt",
        "PUT /GET",
    ] {
        assert_eq!(does(line, "x"), (Read, ClassifiedBy::ContentReads), "{line}");
    }
    for line in [
        "GET /INCR/visits",
        "GET /SET/hello/world.txt",
        "GET /7/DEL/GET",
        "GET /7",
        "GET /",
        "GET /SCAN/0",
        "GET /GET.SET/x",
        "PUT /SET/hello",
    ] {
        assert_eq!(does(line, "x"), (Write, ClassifiedBy::ContentWrites), "{line}");
    }
    assert_eq!(does("POST /", "GET/hello"), (Read, ClassifiedBy::ContentReads));
    assert_eq!(
        does("POST /", "2/LRANGE/a/0/-1.raw"),
        (Read, ClassifiedBy::ContentReads)
    );
    assert_eq!(
        does("POST /GET/x", "SET/hello/world"),
        (Write, ClassifiedBy::ContentWrites)
    );
    assert_eq!(does("POST /GET/x", ""), (Write, ClassifiedBy::ContentWrites));
    assert_eq!(does("OPTIONS /", ""), (Read, ClassifiedBy::Method));
}

#[test]
fn only_some_responses_of_webdis_can_begin_with_a_stored_value() {
    let may = |line: &str, content: &str| {
        let (method, target) = line.split_once(' ').unwrap();
        may_return_bare_value(&method.parse().unwrap(), target, Some(content.as_bytes()))
    };
    for (line, content) in [
        ("GET /SET/get/get.txt", ""),
        ("GET /7/set/a/b/EX/5?type=text/plain", ""),
        ("GET /ZREMRANGEBYSCORE/a/1/2.html", ""),
        ("GET /LPOP/a.raw", ""),
        ("PUT /SET/a.bin", "GET"),
        ("POST /", "INCR/a.txt"),
    ] {
        assert!(!may(line, content), "{line}");
    }
    for (line, content) in [
        ("GET /LPOP/a.txt", ""),
        ("GET /LPOP/a.raw?type=text/plain", ""),
        ("GET /SET/a/b/NX/get.txt", ""),
        ("GET /SET/a/b/%47ET.txt", ""),
        ("PUT /SET/a/b.txt", "GET"),
        ("POST /INCR/a", "EVAL/x/0.txt"),
    ] {
        assert!(may(line, content), "{line}");
    }
    assert!(may_return_bare_value(&http::Method::POST, "/", None));
}

#[test]
fn rqlite_goes_by_path_and_then_by_statement() {
    let rules = Rules {
        content: Some(ContentRule::Rqlite),
        ..Rules::default()
    };
    let does = |line: &str, text: &str| request(line).json(text).does(&rules);
    assert_eq!(
        does("GET /db/query?q=SELECT+1", ""),
        (Read, ClassifiedBy::ContentReads)
    );
    assert_eq!(
        does("POST /db/query", r#"["SELECT 1"]"#),
        (Read, ClassifiedBy::ContentReads)
    );
    assert_eq!(does("PUT /db/query", ""), (Write, ClassifiedBy::ContentWrites));
    assert_eq!(
        does("POST /db/execute", r#"["SELECT 1"]"#),
        (Write, ClassifiedBy::ContentWrites)
    );
    assert_eq!(does("GET /db/execute", ""), (Write, ClassifiedBy::ContentWrites));
    assert_eq!(
        does("POST /db/request", r#"["SELECT 1"]"#),
        (Write, ClassifiedBy::ContentWrites),
        "no level"
    );
    let request = |text: &str| does("POST /db/request?pretty&level=strong", text);
    for text in [
        r#"["SELECT 1"]"#,
        r#"["select * from a;", [" SELECT * FROM b WHERE c=?", 1]]"#,
        r#"[["SELECT * FROM b WHERE c=:c", {"c": "; DELETE"}]]"#,
    ] {
        assert_eq!(request(text), (Read, ClassifiedBy::ContentReads), "{text}");
    }
    for text in [
        "[]",
        r#"["INSERT INTO a VALUES (1)"]"#,
        r#"["SELECT 1", "DELETE FROM a"]"#,
        r#"["SELECT 1; DELETE FROM a"]"#,
        r#"["WITH x AS (SELECT 1) DELETE FROM a"]"#,
        r#"["/* */ SELECT 1"]"#,
        r#"["SELECTED"]"#,
        r#"["PRAGMA user_version = 1"]"#,
        r#"[{"sql":"SELECT 1"}]"#,
        r#"[[]]"#,
    ] {
        assert_eq!(request(text), (Write, ClassifiedBy::ContentWrites), "{text}");
    }
    assert_eq!(request(r#"{"a":1}"#), (Write, ClassifiedBy::ContentUnclear));
    assert_eq!(request("SELECT 1"), (Write, ClassifiedBy::ContentUnclear));
    assert_eq!(does("GET /status", ""), (Read, ClassifiedBy::Method));
    assert_eq!(does("POST /db/load", ""), (Write, ClassifiedBy::Method));
}

#[test]
fn every_reason_has_its_words() {
    let all = [
        ClassifiedBy::Client,
        ClassifiedBy::Route,
        ClassifiedBy::OtherMethod,
        ClassifiedBy::Tunnel,
        ClassifiedBy::GrpcRead,
        ClassifiedBy::GrpcIdempotent,
        ClassifiedBy::GrpcUnknown,
        ClassifiedBy::ContentReads,
        ClassifiedBy::ContentSubscribes,
        ClassifiedBy::ContentWrites,
        ClassifiedBy::ContentTooLong,
        ClassifiedBy::ContentUnclear,
        ClassifiedBy::Method,
    ];
    let words: HashSet<&str> = all.map(ClassifiedBy::words).into_iter().collect();
    assert_eq!(words.len(), all.len());
}

fn any_rules() -> impl Strategy<Value = Rules> {
    let content = prop_oneof![Just(0_u8), Just(1), Just(2), Just(3), Just(4),];
    (content, any::<bool>()).prop_map(|(content, grpc)| Rules {
        content: match content {
            0 => None,
            1 => Some(ContentRule::GraphQl(NameSet::new(["abc"]))),
            2 => Some(ContentRule::JsonRpc(NameSet::new(["get*"]))),
            3 => Some(ContentRule::Json(JsonField::new("/op", ["read"]))),
            _ => Some(ContentRule::Rqlite),
        },
        grpc: if grpc { grpc_methods().grpc } else { None },
        ..Rules::default()
    })
}

fn any_request() -> impl Strategy<Value = Request> {
    let method = prop_oneof![
        Just("GET"),
        Just("POST"),
        Just("QUERY"),
        Just("PUT"),
        Just("HEAD"),
    ];
    let target = prop_oneof![
        Just("/graphql".to_owned()),
        Just("/db/request?level=none".to_owned()),
        Just("/shop.v1.Cart/Get".to_owned()),
        "/[a-z./]{0,8}(\\?[a-zA-Z%0-9=&;+]{0,30})?",
    ];
    let media = prop_oneof![
        Just(""),
        Just("application/json"),
        Just("application/graphql"),
        Just("application/grpc"),
        Just("text/plain"),
    ];
    let content = prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..80),
        "[\\[\\]{}:,\"a-z ]{0,60}".prop_map(String::into_bytes),
        Just(br#"{"query":"{ a }"}"#.to_vec()),
        Just(br#"{"method":"getX","op":"read"}"#.to_vec()),
        Just(br#"["SELECT 1"]"#.to_vec()),
    ];
    (method, target, media, content).prop_map(|(method, target, media, content)| {
        let request = request(&format!("{method} {target}")).content(content);
        if media.is_empty() {
            request
        } else {
            request.with("content-type", media)
        }
    })
}

proptest! {
    #[test]
    fn every_request_is_answered_and_the_client_never_weakens(rules in any_rules(), request in any_request()) {
        let plain = request.answer(&rules);
        let marked = |word: &str| Request {
            method: request.method.clone(),
            path: request.path.clone(),
            query: request.query.clone(),
            headers: request.headers.clone(),
            content: request.content.clone(),
        }.with("x-bellwether-op", word).answer(&rules);
        prop_assert_eq!(marked("write"), is(Write, ClassifiedBy::Client));
        prop_assert_eq!(marked("read"), plain);
        prop_assert_eq!(request.answer(&rules), plain, "the same request gets the same answer");
    }

    #[test]
    fn a_post_is_a_read_only_for_a_reason(rules in any_rules(), request in any_request()) {
        prop_assume!(request.method == Method::POST || request.method == Method::PUT);
        if let Classification::Is(ClassifiedOperation { operation: Read, why }) = request.answer(&rules) {
            prop_assert!(matches!(why, ClassifiedBy::GrpcRead | ClassifiedBy::ContentReads | ClassifiedBy::ContentSubscribes), "{:?}", why);
        }
    }
}
