//! `files`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{Advice, fadvise};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use super::buffering::content;
use super::get;
use crate::support::client::{Client, ask, request};
use crate::support::eventually_async;
use crate::support::h2::H2;
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;
use crate::workers::of_workers;

/// Starts these routes beside a folder `www`, in which each file has its name as its text.
async fn site(routes: &str) -> Proxy {
    unstarted_site(routes).start().await
}

fn unstarted_site(routes: &str) -> Start {
    let start = Start::new(&format!(
        "listeners: {{ web: '127.0.0.1:0' }}\nroutes:\n{routes}\n"
    ))
    .file("secret", "secret");
    for name in [
        "index.html",
        "about.html",
        "app.js",
        "app.js.gz",
        "ä b+%.txt",
        "docs/index.html",
        "bare/a",
        "private/a@b",
        ".env",
        ".git/config",
        ".well-known/a",
        ".well-known/.b",
    ] {
        let path = start.folder().join("www").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, name).unwrap();
    }
    start
}

/// Lets system calls fail: `refused` is the error, and their names.
fn without_calls(start: Start, refused: &str) -> Start {
    start
        .file("without_calls.py", include_str!("without_calls.py"))
        .with_limits(format!("set -- python3 without_calls.py {refused} \"$@\""))
}

fn release(proxy: &Proxy, folder: &str) {
    symlink(folder, proxy.folder().join("next")).unwrap();
    fs::rename(proxy.folder().join("next"), proxy.folder().join("current")).unwrap();
}

fn write_dated(path: &Path, bytes: &[u8], seconds: u64) {
    fs::write(path, bytes).unwrap();
    let date = UNIX_EPOCH + Duration::from_secs(seconds);
    fs::File::open(path).unwrap().set_modified(date).unwrap();
}

/// Compares the text of a 200, the target of a redirect, or else the status.
async fn expect(proxy: &Proxy, cases: &[(&str, &str)]) {
    // The second time, the kernel's caches have the name.
    for (target, expected) in cases.iter().chain(cases) {
        let answer = get(proxy, target, "").await;
        let got = match answer.status {
            200 => String::from_utf8(answer.body).unwrap(),
            301 => answer.fields.get("location").unwrap().to_owned(),
            status => status.to_string(),
        };
        assert_eq!(got, *expected, "{target}");
    }
}

#[tokio::test]
async fn paths_lead_to_files_indexes_and_fallbacks() {
    let proxy = site("- { match: { path_prefix: /spa }, files: { root: www, fallback: /index.html }, rewrite: { path_prefix: / } }\n- files: { root: www, extensions: html }").await;
    expect(
        &proxy,
        &[
            ("/", "index.html"),
            ("/app.js?v=1", "app.js"),
            ("/app.js/", "404"),
            ("/about", "about.html"),
            ("/%C3%A4%20b+%25.txt", "ä b+%.txt"),
            ("/docs?a=b", "/docs/?a=b"),
            ("//docs", "/docs/"),
            ("/docs/", "docs/index.html"),
            ("/bare/", "404"),
            ("/spa", "/spa/"),
            ("/spa/app.js", "app.js"),
            ("/spa/orders/7", "index.html"),
        ],
    )
    .await;
    assert_eq!(ask(proxy.web(), "POST", "/", "", b"x").await.status, 405);
    let head = ask(proxy.web(), "HEAD", "/app.js", "", b"").await;
    assert_eq!(
        ["content-length", "content-type"].map(|name| head.fields.get(name)),
        ["6", "text/javascript"].map(Some)
    );
}

#[tokio::test]
async fn nothing_outside_or_hidden_is_served() {
    let start = || {
        unstarted_site(
            "- { match: { path_prefix: /all }, files: { root: www, dot_files: true }, rewrite: { path_prefix: / } }\n- files: { root: www, precompressed: true }",
        )
    };
    try_to_leave(start()).await;
    for refused in ["ENOSYS openat2", "EPERM openat2,preadv2,statx"] {
        try_to_leave(without_calls(start(), refused)).await;
    }
}

async fn try_to_leave(start: Start) {
    let proxy = start.start().await;
    let www = proxy.folder().join("www");
    for (target, link) in [
        ("../secret", "out"),
        ("..", "up"),
        ("../secret", "about.html.gz"),
        ("../../secret", "bare/index.html"),
        ("loop", "loop"),
        ("docs", "in"),
    ] {
        symlink(target, www.join(link)).unwrap();
    }
    symlink(www.join("app.js"), www.join("absolute")).unwrap();
    assert!(
        std::process::Command::new("mkfifo")
            .arg(www.join("pipe"))
            .status()
            .unwrap()
            .success()
    );
    let long = format!("/{}", "a".repeat(3000));
    for path in [
        "/../secret",
        "/%2e%2e/secret",
        "/..%2fsecret",
        "/%252e%252e/secret",
        "/..%5csecret",
        "/app.js%00",
        "/%ff",
        "/out",
        "/up/secret",
        "/bare/",
        "/loop",
        "/pipe",
        &long,
    ] {
        for prefix in ["", "/all"] {
            let status = get(&proxy, &format!("{prefix}{path}"), "").await.status;
            assert!(matches!(status, 400 | 404), "{prefix}{path}: {status}");
        }
    }
    assert_eq!(
        get(&proxy, "/about.html", "accept-encoding: gzip\r\n")
            .await
            .text(),
        "about.html"
    );
    expect(
        &proxy,
        &[
            ("/.env", "404"),
            ("/%2eenv", "404"),
            ("/.git/config", "404"),
            ("/.well-known/.b", "404"),
            ("/.well-known/a", ".well-known/a"),
            ("/all/.env", ".env"),
            ("/in/", "docs/index.html"),
            ("/absolute", "app.js"),
        ],
    )
    .await;
}

#[tokio::test]
async fn no_other_name_of_a_file_gets_past_its_rule() {
    let open = "- files: { root: www, extensions: html }";
    let closed = format!(
        "- {{ match: {{ path_regex: '.*@.*|/about.html|/docs/index.html' }}, files: www, allow: 192.0.2.1 }}\n{open}"
    );
    let (open, closed) = (site(open).await, site(&closed).await);
    for path in [
        "/private/a@b",
        "/private/a%40b",
        "/private//a@b",
        "/about.html",
        "/about",
        "/docs/",
    ] {
        assert_eq!(get(&open, path, "").await.status, 200, "{path}");
        assert!(matches!(get(&closed, path, "").await.status, 400 | 403), "{path}");
    }
    expect(&closed, &[("/", "index.html")]).await;
}

#[tokio::test]
async fn conditions_ranges_and_compressed_copies() {
    let proxy = site("- files: { root: www, precompressed: true }").await;
    let tag = get(&proxy, "/app.js", "")
        .await
        .fields
        .get("etag")
        .unwrap()
        .to_owned();
    let date = get(&proxy, "/app.js", "")
        .await
        .fields
        .get("last-modified")
        .unwrap()
        .to_owned();
    for (fields, status, text) in [
        (&*format!("if-none-match: {tag}"), 304, ""),
        ("if-match: \"old\"", 412, ""),
        ("if-modified-since: Fri, 01 Jan 2100 00:00:00 GMT", 200, "app.js"),
        (&format!("if-modified-since: {date}"), 304, ""),
        ("range: bytes=1-2", 206, "pp"),
        ("range: bytes=-2", 206, "js"),
        ("range: bytes=4-99", 206, "js"),
        ("range: bytes=6-", 416, ""),
        ("range: bytes=-0", 416, ""),
        ("range: bytes=-99", 206, "app.js"),
        ("range: bytes=3-2", 200, "app.js"),
        ("range: bytes=+1-2", 200, "app.js"),
        ("range: bytes=4-\r\naccept-encoding: gzip", 206, "js.gz"),
        ("range: bytes=4-99999999999999999999999", 206, "js"),
        ("range: bytes=0-0,2-2", 200, "app.js"),
        (&format!("if-none-match: \"old\", W/{tag}"), 304, ""),
        (
            &format!("if-none-match: \"old\"\r\nif-modified-since: {date}"),
            200,
            "app.js",
        ),
        (&format!("if-match: W/{tag}"), 412, ""),
        (&format!("if-match: {tag}"), 200, "app.js"),
        ("if-unmodified-since: Thu, 01 Jan 2015 00:00:00 GMT", 412, ""),
        (&format!("range: bytes=4-\r\nif-range: {date}"), 206, "js"),
        ("accept-encoding: gzip;q=0", 200, "app.js"),
        ("accept-encoding: gzip;q=0.5, identity", 200, "app.js"),
        ("range: lines=1-2", 200, "app.js"),
        (&format!("range: bytes=4-\r\nif-range: {tag}"), 206, "js"),
        ("range: bytes=4-\r\nif-range: \"old\"", 200, "app.js"),
        ("accept-encoding: br, gzip", 200, "app.js.gz"),
    ] {
        let answer = get(&proxy, "/app.js", &format!("{fields}\r\n")).await;
        assert_eq!((answer.status, &*answer.text()), (status, text), "{fields}");
        assert_eq!(answer.fields.get("vary"), Some("accept-encoding"));
    }
    assert_eq!(
        get(&proxy, "/app.js", "range: bytes=-99\r\n").await.text(),
        "app.js"
    );
}

#[tokio::test]
async fn a_large_file_arrives_whole_or_visibly_cut() {
    let proxy = site("- files: www").await;
    let (path, bytes) = (proxy.folder().join("www/large"), content(24_000_001));
    fs::write(&path, &bytes).unwrap();
    assert!(H2::connect(proxy.web()).await.get("/large").await.body == bytes);
    assert!(get(&proxy, "/large", "range: bytes=1000-700000\r\n").await.body == bytes[1000..=700_000]);
    proxy.logged(|line| line["bytes_out"] == bytes.len()).await;
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/large", "", b"")).await;
    client.answer_head().await;
    fs::write(&path, "").unwrap();
    assert!(client.until_closed().await.len() < bytes.len());
    expect(&proxy, &[("/large", "")]).await;
}

#[tokio::test]
async fn the_cluster_gets_what_is_no_file_and_a_linked_root_can_change() {
    let app = Upstream::named("app");
    let proxy = site(&format!("- {{ files: {{ root: current, headers: {{ cache-control: immutable }} }}, cluster: app }}\nclusters: {{ app: {{ endpoints: ['{}'] }} }}", app.address())).await;
    expect(&proxy, &[("/", "app")]).await;
    for (folder, index) in [("www/docs", "docs/index.html"), ("www", "index.html")] {
        release(&proxy, folder);
        expect(&proxy, &[("/", index), ("/orders", "app"), ("/bare", "app")]).await;
    }
    assert_eq!(ask(proxy.web(), "POST", "/app.js", "", b"x").await.text(), "app");
    for (path, is_cached) in [("/app.js", true), ("/orders", false)] {
        assert_eq!(get(&proxy, path, "").await.fields.has("cache-control"), is_cached);
    }
}

#[tokio::test]
async fn a_missing_file_gets_the_error_page() {
    let proxy =
        site("- { files: www, fallback: { when: [404], direct_response: { body_file: www/about.html } } }")
            .await;
    let answer = get(&proxy, "/gone", "accept: text/html\r\n").await;
    assert_eq!((answer.status, &*answer.text()), (404, "about.html"));
}

#[tokio::test]
async fn the_error_page_follows_a_release() {
    let start = unstarted_site(
        "- { files: current, fallback: { when: [404], direct_response: { body_file: current/index.html } } }",
    );
    symlink("www", start.folder().join("current")).unwrap();
    let proxy = start.start().await;
    let page = async || get(&proxy, "/gone", "accept: text/html\r\n").await.text();
    assert_eq!(page().await, "index.html");
    release(&proxy, "www/docs");
    eventually_async("the new page", || async { page().await == "docs/index.html" }).await;
}

#[tokio::test]
async fn links_lead_only_into_the_named_folders() {
    let proxy = site("- { match: { path_prefix: /with }, rewrite: { path_prefix: / }, files: { root: www/docs, allow_links_to: [gone, www/bare] } }\n- files: www/docs").await;
    let www = proxy.folder().join("www");
    fs::write(www.join("bare-not"), "secret").unwrap();
    for (target, link) in [
        ("../bare", "docs/storage"),
        ("../bare-not", "docs/like"),
        ("../../secret", "bare/on"),
    ] {
        symlink(target, www.join(link)).unwrap();
    }
    expect(&proxy, &[("/with/storage/a", "bare/a"), ("/storage/a", "404")]).await;
    let problem = crate::status::problem(&proxy, "link_leads_out").await.to_string();
    assert!(
        problem.contains("storage/a") && problem.contains("allow_links_to"),
        "{problem}"
    );
    expect(&proxy, &[("/with/like", "404"), ("/with/storage/on", "404")]).await;
}

#[tokio::test]
async fn text_gets_a_charset() {
    for (key, of_text, of_page) in [
        ("", "text/plain; charset=utf-8", "text/html"),
        (
            ", charset: koi8-r",
            "text/plain; charset=koi8-r",
            "text/html; charset=koi8-r",
        ),
        (", charset: off", "text/plain", "text/html"),
    ] {
        let proxy = site(&format!("- files: {{ root: www{key} }}")).await;
        for (path, kind) in [
            ("/%C3%A4%20b+%25.txt", of_text),
            ("/", of_page),
            ("/bare/a", "application/octet-stream"),
        ] {
            assert_eq!(get(&proxy, path, "").await.fields.get("content-type"), Some(kind));
        }
    }
    for key in ["charset: 'a b'", "allow_links_to: ' '"] {
        let refused = unstarted_site(&format!("- files: {{ root: www, {key} }}"))
            .fail()
            .await;
        assert!(refused.stderr.contains("E0670"), "{}", refused.stderr);
    }
}

#[tokio::test]
async fn a_release_with_a_fixed_date_changes_the_tag() {
    let proxy = site("- files: www").await;
    let www = proxy.folder().join("www");
    for (length, date, of_equal_copy) in [
        (10, 1, 304),
        (300_000, 1_700_000_000, 304),
        (9 << 20, 315_532_800, 200),
    ] {
        let mut bytes = content(length);
        write_dated(&www.join("a"), &bytes, date);
        let first = ask(proxy.web(), "HEAD", "/a", "", b"").await;
        assert_eq!(first.fields.has("last-modified"), date == 1_700_000_000);
        let known = format!("if-none-match: {}\r\n", first.fields.get("etag").unwrap());
        let status = async |path| ask(proxy.web(), "HEAD", path, &known, b"").await.status;
        assert_eq!(status("/a").await, 304);
        write_dated(&www.join("copy"), &bytes, date);
        assert_eq!(status("/copy").await, of_equal_copy);
        bytes[length / 2] ^= 1;
        write_dated(&www.join("next"), &bytes, date);
        fs::rename(www.join("next"), www.join("a")).unwrap();
        assert_eq!(status("/a").await, 200);
    }
}

/// In memory, because the temporary folder may be on a file system that workers leave to other threads.
#[tokio::test]
async fn workers_read_small_files_themselves_and_copy_no_large_one() {
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    let start = || unstarted_site(&format!("- files: {}", folder.path().display()));
    for (start, length, is_read) in [
        (start(), 10_000, true),
        (without_calls(start(), "ENOSYS openat2"), 10_000, false),
        (start(), 100_000, false),
        (start(), 3_000_000, false),
        (without_calls(start(), "EPERM splice"), 3_000_000, true),
    ] {
        fs::write(folder.path().join("a"), content(length)).unwrap();
        let proxy = start.start().await;
        let read = || of_workers(&proxy, "io", "rchar:").iter().sum::<u64>();
        get(&proxy, "/a", "").await;
        let before = read();
        assert!(get(&proxy, "/a", "").await.body == content(length));
        assert_eq!(read() - before >= 10_000, is_read, "{length} bytes");
        proxy.logged(|line| line["bytes_out"] == length).await;
    }
}

#[tokio::test]
async fn a_file_that_is_partly_in_the_page_cache_arrives_whole() {
    let start = || unstarted_site("- files: www");
    for start in [start(), without_calls(start(), "EOPNOTSUPP preadv2")] {
        let proxy = start.start().await;
        let path = proxy.folder().join("www/a");
        for length in [100_000, 7_000_001] {
            let bytes = content(length);
            fs::write(&path, &bytes).unwrap();
            let file = fs::File::open(&path).unwrap();
            file.sync_all().unwrap();
            for from in [length / 3, 0, length] {
                fadvise(&file, from as u64, None, Advice::DontNeed).unwrap();
                assert!(get(&proxy, "/a", "range: bytes=7-\r\n").await.body == bytes[7..]);
            }
        }
    }
}

#[tokio::test]
async fn a_thread_that_cannot_be_started_fails_only_its_request() {
    const STACK: u64 = 1 << 30;
    let app = Upstream::named("app");
    let routes = format!(
        "- {{ match: {{ path: /app.js }}, files: www }}\n- {{ cluster: app, buffer: true }}\nclusters: {{ app: {{ endpoints: ['{}'] }} }}",
        app.address()
    );
    let proxy = unstarted_site(&routes)
        .variable("RUST_MIN_STACK", &STACK.to_string())
        .start()
        .await;
    let pid = Pid::from_raw(proxy.pid() as i32);
    let usual = getrlimit(Resource::As);
    // No further stack fits. A limit of processes would not hold for root.
    let used = of_workers(&proxy, "status", "VmSize:")[0] * 1024;
    for (current, status) in [(Some(used + STACK / 2), 503), (usual.current, 200)] {
        prlimit(pid, Resource::As, Rlimit { current, ..usual }).unwrap();
        // More than the places of a folder, which have to come back.
        for _ in 0..20 {
            assert_eq!(get(&proxy, "/app.js", "").await.status, status);
            assert_eq!(
                ask(proxy.web(), "PUT", "/", "", &[0; 140_000]).await.status,
                status
            );
        }
        expect(&proxy, &[("/", "app")]).await;
    }
}

/// Starts a proxy that serves the folder of its own configuration, and has a file of each kind there.
async fn site_with_own_files() -> Proxy {
    let config = "listeners: { web: '127.0.0.1:0' }
include: conf.d/*.yaml
routes:
  - { match: { path: /drafts }, allow: { users: users }, direct_response: { body_file: gate.html } }
  - { match: { client_ip: '${file:banned}' }, direct_response: { status: 403, body: '${file:banned.html}' } }
  - files: { root: ., precompressed: true, extensions: html }
runtime: { state_file: state, session_keys: '${file:session.key}' }
telemetry: { access_log: { output: access.log } }
";
    let start = Start::new(config)
        .file("users", "# nobody\n")
        .file("banned", "192.0.2.1\n")
        .file("session.key", &"5d".repeat(32));
    fs::create_dir(start.folder().join("conf.d")).unwrap();
    fs::write(start.folder().join("conf.d/a.yaml"), "version: 1\n").unwrap();
    let names = "gate.html banned.html users.html state.html page session.key.gz state.new access.log.1";
    (names.split(' ').fold(start, |start, name| start.file(name, name)))
        .start()
        .await
}

#[tokio::test]
async fn the_files_of_the_proxy_are_not_served_but_its_pages_are() {
    let proxy = site_with_own_files().await;
    let config = format!("/{}", proxy.config().file_name().unwrap().display());
    let own = "/conf.d/a.yaml /session.key /session.key.gz /state.new /access.log /access.log.1";
    let cases: Vec<_> = own
        .split(' ')
        .chain([&*config])
        .map(|path| (path, "404"))
        .collect();
    expect(&proxy, &cases).await;
    expect(
        &proxy,
        &[
            ("/drafts", "401"),
            ("/gate.html", "gate.html"),
            ("/banned", "banned.html"),
            ("/users", "users.html"),
            ("/state.html", "state.html"),
            ("/page", "page"),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_file_of_the_proxy_has_no_other_name_even_just_after_it_was_replaced() {
    let proxy = site_with_own_files().await;
    let path = |name: &str| proxy.folder().join(name);
    symlink("session.key", path("link")).unwrap();
    symlink("session.key", path("page.gz")).unwrap();
    symlink("page", path("public")).unwrap();
    for round in 0..3 {
        expect(&proxy, &[("/public", "page")]).await;
        fs::write(path("next"), "secret").unwrap();
        fs::rename(path("next"), path("session.key")).unwrap();
        expect(&proxy, &[("/link", "404"), ("/session.key", "404")]).await;
        let hard = format!("hard-{round}");
        fs::hard_link(path("session.key"), path(&hard)).unwrap();
        expect(&proxy, &[(&format!("/{hard}"), "404")]).await;
        assert_eq!(
            get(&proxy, "/page", "accept-encoding: gzip\r\n").await.body,
            b"page"
        );
    }
}

#[tokio::test]
async fn the_password_file_of_the_next_release_is_hidden_at_once() {
    let start = unstarted_site(
        "- { match: { path: /a }, allow: { users: current/users }, files: current }\n- files: current",
    );
    for folder in ["one", "two"] {
        fs::create_dir(start.folder().join(folder)).unwrap();
        fs::write(start.folder().join(folder).join("users"), "# nobody\n").unwrap();
        fs::write(start.folder().join(folder).join("page"), folder).unwrap();
    }
    symlink("one", start.folder().join("current")).unwrap();
    let proxy = start.start().await;
    expect(&proxy, &[("/page", "one"), ("/users", "404")]).await;
    release(&proxy, "two");
    expect(&proxy, &[("/users", "404"), ("/page", "two")]).await;
}
