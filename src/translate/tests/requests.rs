//! Real requests to the real proxy, which runs with the files of a case.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bellwether_translate::ROOT_FILE;
use serde_json::{Value, json};

use crate::support;

pub(crate) struct Proxy {
    process: Child,
    pub(crate) folder: tempfile::TempDir,
}

/// Answers each request with its head. `status` gives the status for it, and further lines.
pub(crate) fn serve(status: fn(&str) -> &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = lines
                .take_while(|line| !line.is_empty())
                .collect::<Vec<_>>()
                .join("\n");
            drop(write!(
                stream,
                "HTTP/1.1 {}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{head}",
                status(&head),
                head.len()
            ));
            // Closing with an unread body would reset the connection.
            std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
        }
    });
    port
}

impl Proxy {
    fn start(case: &str) -> Option<Self> {
        let mut documents = support::case(case);
        let port = serve(|_| "200 OK");
        let slice = |service: &str, name: &str| -> Value {
            json!({
                "kind": "EndpointSlice",
                "metadata": { "name": format!("{service}-1"), "labels": { "kubernetes.io/service-name": service } },
                "ports": [{ "name": name, "port": port }],
                "endpoints": [{ "addresses": ["127.0.0.1"] }],
            })
        };
        documents.extend([slice("shop", "web"), slice("idle", "")]);
        Self::run(&documents)
    }

    /// None if the executable has not been built, as with `cargo test -p`. Its ports become sockets in a folder.
    pub(crate) fn run(documents: &[Value]) -> Option<Self> {
        // Cargo puts it into the folder of the profile, somewhere above this test.
        let test = std::env::current_exe().ok()?;
        let mut places = test.ancestors().map(|folder| folder.join("bellwether"));
        let Some(program) = places.find(|place| place.is_file()) else {
            eprintln!("left out: the executable `bellwether` has not been built");
            return None;
        };
        let folder = tempfile::tempdir().expect("a folder");
        let mut files = support::texts(support::edge(&support::translate(documents)));
        let root = files.get_mut(ROOT_FILE)?;
        let own = root[root.find("listeners:")?..].replace(
            "address: \":",
            &format!("address: \"unix:{}/", folder.path().display()),
        );
        *root = format!("admin: off\n{own}");
        support::write(&files, folder.path());
        let mut command = Command::new(program);
        command
            .args(["run", "-c", ROOT_FILE])
            .current_dir(folder.path())
            .stdout(Stdio::null());
        // In a pod it would find the API server.
        command
            .env_clear()
            .stderr(File::create(folder.path().join("log")).expect("a file"));
        Some(Self {
            process: command.spawn().expect("the proxy starts"),
            folder,
        })
    }

    /// The whole response, in lower case.
    pub(crate) fn ask(&mut self, port: u16, request: &str, headers: &str) -> String {
        let mut stream = loop {
            let log = || std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
            assert!(self.process.try_wait().expect("a process").is_none(), "{}", log());
            match UnixStream::connect(self.folder.path().join(port.to_string())) {
                Ok(stream) => break stream,
                Err(_) => std::thread::sleep(Duration::from_millis(20)),
            }
        };
        write!(
            stream,
            "{request} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n\r\n"
        )
        .expect("the request is sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        response.to_lowercase()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[track_caller]
pub(crate) fn assert_has(response: &str, parts: &[&str]) {
    assert!(
        parts.iter().all(|part| response.contains(part)),
        "{parts:?} in {response}"
    );
}

#[test]
fn filters_do_what_they_say_and_texts_arrive_as_written() {
    let Some(mut proxy) = Proxy::start("http") else {
        return;
    };
    let shop = "host: shop.example.com";
    let rewritten = proxy.ask(80, "GET /cart/7?Page=1", shop);
    assert_has(
        &rewritten,
        &["get /7?page=1 ", "host: cart.internal", "x-text: ${home} {path}"],
    );
    let moved = proxy.ask(8080, "GET /old/x", "host: a.example.com");
    assert_has(
        &moved,
        &[" 302 ", "location: http://a.example.com:8080/%7bnew%7d"],
    );
    assert_has(
        &proxy.ask(8080, "GET /x", shop),
        &[" 301 ", "location: https://shop.example.com/x"],
    );
    assert_has(&proxy.ask(80, "GET /", "host: example.org"), &[" 404 "]);
    let put = proxy.ask(80, "PUT /x", &format!("{shop}\r\norigin: https://a.example"));
    assert_has(
        &put,
        &[
            "host: shop.internal",
            "access-control-allow-origin: https://a.example",
        ],
    );

    // The rarest has a share of a tenth.
    let split: String = (0..300).map(|_| proxy.ask(80, "GET /split", shop)).collect();
    assert_has(&split, &[" 200 ", " 500 ", "x-new: yes"]);
}

#[test]
fn what_cannot_be_carried_out_answers_500() {
    let Some(mut proxy) = Proxy::start("invalid") else {
        return;
    };
    for path in ["/hop", "/moved", "/login", "/extension"] {
        assert_has(
            &proxy.ask(80, &format!("GET {path}"), "host: x.example.com"),
            &[" 500 "],
        );
    }
    assert_has(
        &proxy.ask(80, "GET /fine", "host: x.example.com"),
        &[" 503 ", "no_endpoint"],
    );
    let Some(mut proxy) = Proxy::start("ingress-closed") else {
        return;
    };
    for name in [
        "snippet",
        "denied",
        "range",
        "empty",
        "login",
        "neighbour",
        "digest",
    ] {
        assert_has(
            &proxy.ask(80, "GET /", &format!("host: {name}.example.com")),
            &[" 500 "],
        );
    }
}

#[test]
fn no_route_lifts_the_allow_of_its_gateway() {
    let Some(mut proxy) = Proxy::start("policies") else {
        return;
    };
    for (path, status) in [
        ("/", " 403 "),
        ("/open", " 403 "),
        ("/admin", " 403 "),
        ("/apart", " 500 "),
        ("/typo", " 500 "),
    ] {
        assert_has(
            &proxy.ask(80, &format!("GET {path}"), "host: a.example"),
            &[status],
        );
    }
}

#[test]
fn an_ingress_redirects_to_https_and_keeps_strangers_out() {
    let Some(mut proxy) = Proxy::start("ingress") else {
        return;
    };
    assert_has(
        &proxy.ask(80, "GET /a", "host: shop.example.com"),
        &[" 308 ", "location: https://shop.example.com/a"],
    );
    assert_has(&proxy.ask(80, "GET /API/a", "host: api.example.com"), &[" 403 "]);
    assert_has(
        &proxy.ask(80, "GET /a", "host: example.org"),
        &[" 200 ", "get /a "],
    );
}
