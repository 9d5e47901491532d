//! A request for a static file passes the restrictions of every URL that leads to that file, and no others.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use bellwether_core::Prng;

use super::allow::{ADA, basic};
use super::get;
use crate::support::client::{Answer, Client, ask};
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;

const NOBODY: &str = "allow: 192.0.2.1";
const GZIP: &str = "accept-encoding: gzip\r\n";

/// Writes a file that has its name as its text.
fn create(root: &Path, name: &str) {
    let path = root.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, name).unwrap();
}

fn config(routes: &str, app: &Upstream) -> String {
    format!(
        "listeners: {{ web: '127.0.0.1:0' }}\nclusters: {{ app: {{ endpoints: ['{}'] }} }}\nroutes:\n{routes}\n",
        app.address()
    )
}

/// Starts these routes beside a folder `www` with these files.
async fn site(routes: &[&str], names: &[&str], app: &Upstream) -> Proxy {
    let routes = format!("- {}", routes.join("\n- ")).replace("NOBODY", NOBODY);
    let start = Start::new(&config(&routes, app));
    for name in names {
        create(&start.folder().join("www"), name);
    }
    start.start().await
}

/// The text of a 200, or else the status.
fn outcome(answer: &Answer) -> String {
    match answer.status {
        200 => answer.text(),
        status => status.to_string(),
    }
}

async fn expect(proxy: &Proxy, cases: &[(&str, &str)]) {
    // The second time, the kernel's caches have the name.
    for (target, expected) in cases.iter().chain(cases) {
        assert_eq!(outcome(&get(proxy, target, "").await), *expected, "{target}");
    }
}

/// Names that compete for URLs, differ only in case, or look like a format suffix of each other.
const NAMES: [&str; 14] = [
    "index.html",
    "a",
    "a.html",
    "a.html.gz",
    "a.htm",
    "a.css",
    "A.html",
    "b c.html",
    "d.html",
    "d/index.html",
    "d/index.html.gz",
    "d/index.htm",
    "d/e.html",
    "d/e.js",
];

const CONDITIONS: [&str; 12] = [
    "path: /",
    "path: /a",
    "path_prefix: /a",
    "path: /a.html",
    "path: /A",
    "path: /b%20c",
    "path: /d",
    "path: /d/",
    "path: /d/index.html",
    "path_prefix: /d",
    "path_regex: '/d/[a-e]'",
    "path_regex: '.*[.]htm'",
];

/// Ways for a route to serve the folder `d` below `/m`.
const MOUNTS: [(&str, &str); 4] = [
    ("/d", "match: { path_prefix: /m }, rewrite: { path_prefix: / }"),
    (
        "/d/../d",
        "match: { path_prefix: /m }, rewrite: { path_prefix: / }",
    ),
    ("", "match: { path_prefix: /m }, rewrite: { path_prefix: /d }"),
    (
        "",
        "match: { path_prefix: /m }, rewrite: { regex: { pattern: '/m/(.*)', substitution: '/d/$1' } }",
    ),
];

fn pick<'a, T>(rng: &mut Prng, all: &'a [T]) -> &'a T {
    &all[rng.below(all.len() as u32) as usize]
}

/// Creates a random site, and returns its routes for two hosts. `guarded-SEED` has restrictions. `marked-SEED` serves everything,
/// and adds a header where the other has a restriction.
fn generate(seed: u64, folder: &Path) -> String {
    let rng = &mut Prng::new(seed);
    let root = folder.join(format!("site-{seed}"));
    fs::create_dir_all(root.join("d")).unwrap();
    for name in NAMES {
        if rng.chance(0.7) {
            create(&root, name);
        }
    }
    symlink(pick(rng, &NAMES), root.join("link")).unwrap();
    let settings = format!(
        "extensions: {}, index: {}, precompressed: {}",
        pick(rng, &["[]", "html", "[html, htm]"]),
        pick(rng, &["index.html", "[index.html, index.htm]"]),
        rng.chance(0.5),
    );
    let cluster = pick(rng, &["", ", cluster: app"]);
    let files = |below: &str| format!("files: {{ root: site-{seed}{below}, {settings} }}{cluster}");
    let mut routes = String::new();
    let mut add = |start: &str, guarded: &str, marked: &str| {
        for (host, rest) in [("guarded", guarded), ("marked", marked)] {
            let start = start.replacen("match: {", &format!("match: {{ host: {host}-{seed},"), 1);
            writeln!(routes, "- {{ {start}, {rest} }}").unwrap();
        }
    };
    let allowing = |below: &str| format!("{}, {NOBODY}", files(below));
    let marking = |below: &str| {
        format!(
            "{}, response_headers: {{ set: {{ x-restricted: '1' }} }}",
            files(below)
        )
    };
    // This is a set, because two routes with the same condition are an error.
    let conditions = BTreeSet::from_iter((0..=rng.below(2)).map(|_| pick(rng, &CONDITIONS)));
    for condition in conditions {
        let restriction = match rng.below(3) {
            0 => "direct_response: { status: 403 }".to_owned(),
            _ => allowing(""),
        };
        add(&format!("match: {{ {condition} }}"), &restriction, &marking(""));
    }
    if rng.chance(0.3) {
        let (below, start) = pick(rng, &MOUNTS);
        add(start, &allowing(below), &marking(below));
    }
    if rng.chance(0.5) {
        add(
            "match: { path_prefix: /s }, rewrite: { path_prefix: / }",
            &files(""),
            &files(""),
        );
    }
    add("match: { path_prefix: / }", &files(""), &files(""));
    routes
}

/// Every URL under which a generated site can serve a file, and some other spellings.
fn urls() -> BTreeSet<String> {
    let mut paths =
        BTreeSet::from(["/link", "/", "/d", "/d/", "/%61.html", "//d//e.html"].map(str::to_owned));
    for name in NAMES {
        let path = format!("/{}", name.replace(' ', "%20"));
        paths.extend(
            [".html", ".htm"]
                .iter()
                .filter_map(|end| Some(path.strip_suffix(end)?.to_owned())),
        );
        paths.insert(path);
    }
    let below_s = paths.iter().map(|path| format!("/s{path}"));
    let below_m = (paths.iter()).filter(|path| *path == "/d" || path.starts_with("/d/"));
    let mounted: Vec<String> = below_s
        .chain(below_m.map(|path| path.replacen("/d", "/m", 1)))
        .collect();
    paths.extend(mounted);
    paths
}

#[tokio::test]
async fn no_url_delivers_a_protected_file_and_no_public_file_is_refused() {
    const SEEDS: std::ops::Range<u64> = 0..40;
    let app = Upstream::named("app");
    let folder = tempfile::tempdir().unwrap();
    let sites: Vec<String> = SEEDS.map(|seed| generate(seed, folder.path())).collect();
    let routes = (sites.concat()).replace("root: ", &format!("root: {}/", folder.path().display()));
    let proxy = Start::new(&config(&routes, &app)).start().await;
    let mut client = Client::connect(proxy.web()).await;
    let (mut refused_aliases, mut public_files) = (0, 0);
    for (seed, site) in SEEDS.zip(&sites) {
        let mut served = Vec::new();
        for url in urls() {
            let answer = client
                .ask("GET", &url, &format!("host: marked-{seed}\r\n"), b"")
                .await;
            if NAMES.contains(&&*outcome(&answer)) {
                served.push((url, answer.text(), answer.fields.has("x-restricted")));
            }
        }
        let is_protected = |name: &str| {
            let original = name.trim_end_matches(".gz");
            (served.iter())
                .any(|(_, file, is_restricted)| *is_restricted && (file == name || file == original))
        };
        for (url, file, is_restricted) in &served {
            for coding in ["", GZIP] {
                let fields = format!("host: guarded-{seed}\r\n{coding}");
                let got = outcome(&client.ask("GET", url, &fields, b"").await);
                let is_right = match is_protected(file) {
                    true => got == "403",
                    false => got == *file || got == format!("{file}.gz"),
                };
                assert!(
                    is_right,
                    "seed {seed}: {url} {coding} is {file}, and got {got}\n{site}"
                );
            }
            refused_aliases += usize::from(is_protected(file) && !is_restricted);
            public_files += usize::from(!is_protected(file));
        }
    }
    // Without restrictions, each of these URLs has delivered its file, so both halves of the claim were put to the test.
    assert!(
        refused_aliases > 50 && public_files > 50,
        "{refused_aliases} {public_files}"
    );
}

#[tokio::test]
async fn a_public_file_is_not_the_page_that_it_resembles_but_the_application_stays_covered() {
    let app = Upstream::named("app");
    let routes = [
        "{ name: login, match: { path: /login }, rate_limit: { rate: 1/h, burst: 1 }, cluster: app }",
        "{ name: admin, match: { path_prefix: /admin }, NOBODY, files: www, cluster: app }",
        "{ name: gone, match: { path: /sitemap }, direct_response: { status: 410 } }",
        "{ name: site, files: www, cluster: app, response_headers: { set: { x-route: '{route}' } } }",
    ];
    let proxy = site(&routes, &["login.css", "admin.js", "sitemap.xml"], &app).await;
    expect(
        &proxy,
        &[
            ("/login.css", "login.css"),
            ("/admin.js", "admin.js"),
            ("/sitemap.xml", "sitemap.xml"),
            ("/admin.json", "403"),
            ("/sitemap.json", "410"),
        ],
    )
    .await;
    assert_eq!(
        get(&proxy, "/admin.js", "").await.fields.get("x-route"),
        Some("site")
    );
    assert_eq!(ask(proxy.web(), "POST", "/admin.js", "", b"x").await.status, 403);
    assert_eq!(get(&proxy, "/login", "").await.status, 200);
    assert_eq!(get(&proxy, "/login.json", "").await.status, 429);
    fs::remove_file(proxy.folder().join("www/admin.js")).unwrap();
    expect(&proxy, &[("/admin.js", "403")]).await;
}

#[tokio::test]
async fn all_urls_of_a_file_share_its_password_its_limit_and_its_rule_for_get() {
    let app = Upstream::named("app");
    let files = "files: { root: www, extensions: html }";
    let routes = format!(
        "- {{ match: {{ path: /staff }}, allow: {{ users: users }}, {files} }}\n\
         - {{ match: {{ path: /costly }}, rate_limit: {{ rate: 1/h, burst: 1, key: path }}, {files} }}\n\
         - {{ match: {{ path: /read, method: GET }}, {NOBODY}, {files} }}\n\
         - {{ {files} }}"
    );
    let start = Start::new(&config(&routes, &app)).file("users", ADA);
    for name in ["staff.html", "costly.html", "read.html"] {
        create(&start.folder().join("www"), name);
    }
    let proxy = start.start().await;
    expect(&proxy, &[("/staff.html", "401")]).await;
    assert_eq!(
        get(&proxy, "/staff.html", &basic("ada:secret")).await.text(),
        "staff.html"
    );
    assert_eq!(get(&proxy, "/costly", "").await.status, 200);
    expect(&proxy, &[("/costly.html", "429")]).await;
    for (target, status) in [("/read", 403), ("/read.html", 403), ("/missing", 404)] {
        assert_eq!(
            ask(proxy.web(), "HEAD", target, "", b"").await.status,
            status,
            "{target}"
        );
    }
}

#[tokio::test]
async fn a_route_can_publish_a_file_on_purpose() {
    let app = Upstream::named("app");
    let routes = [
        "{ match: { path: [/, /about] }, files: { root: www, extensions: html } }",
        "{ match: { path_prefix: /download }, rewrite: { path_prefix: /private }, files: www }",
        "{ match: { path_prefix: /mirror }, rewrite: { path_prefix: / }, files: www }",
        "{ match: { path_prefix: /private }, direct_response: { status: 404 } }",
        "{ NOBODY, files: www }",
    ];
    let proxy = site(&routes, &["index.html", "about.html", "private/report"], &app).await;
    expect(
        &proxy,
        &[
            ("/", "index.html"),
            ("/about", "about.html"),
            ("/about.html", "403"),
            ("/download/report", "private/report"),
            ("/private/report", "404"),
            ("/mirror/private/report", "403"),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_folder_that_is_restricted_as_a_whole_can_be_public_under_another_path() {
    let app = Upstream::named("app");
    let routes = [
        "{ match: { path_prefix: /all }, NOBODY, rewrite: { path_prefix: / }, files: www }",
        "{ match: { path_prefix: /preview }, NOBODY, rewrite: { path_prefix: / }, files: www/site }",
        "{ match: { path_prefix: /reports }, NOBODY, rewrite: { path_prefix: / }, files: www/site/data }",
        "{ match: { path: /missing.html }, direct_response: { status: 404 } }",
        "{ files: { root: www/site, fallback: /missing.html } }",
    ];
    let proxy = site(
        &routes,
        &["site/index.html", "site/missing.html", "site/data/report"],
        &app,
    )
    .await;
    expect(
        &proxy,
        &[
            ("/", "site/index.html"),
            ("/all/site/", "403"),
            ("/preview/", "403"),
            ("/data/report", "403"),
            ("/missing.html", "404"),
            ("/other", "site/missing.html"),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_protected_path_of_the_application_does_not_protect_its_styles_under_another_prefix() {
    let app = Upstream::named("app");
    let routes = [
        "{ match: { path_prefix: /admin }, NOBODY, cluster: app }",
        "{ match: { path_prefix: /static }, rewrite: { path_prefix: / }, files: www }",
        "{ files: www, cluster: app }",
    ];
    let proxy = site(&routes, &["admin/base.css"], &app).await;
    expect(
        &proxy,
        &[
            ("/static/admin/base.css", "admin/base.css"),
            ("/admin/base.css", "403"),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_restricted_fallback_does_not_protect_the_shell_and_a_protected_copy_is_not_sent() {
    let app = Upstream::named("app");
    let routes = [
        "{ match: { path_prefix: /admin }, NOBODY, files: { root: www, fallback: /index.html } }",
        "{ match: { path: /a.js.gz }, NOBODY, files: www }",
        "{ match: { path_prefix: /leak }, files: { root: www, fallback: /admin/page } }",
        "{ files: { root: www, fallback: /index.html, precompressed: true } }",
    ];
    let names = ["index.html", "admin/page", "a.js", "a.js.gz", "b.js", "b.js.gz"];
    let proxy = site(&routes, &names, &app).await;
    expect(
        &proxy,
        &[("/orders/7", "index.html"), ("/admin/7", "403"), ("/leak", "403")],
    )
    .await;
    assert_eq!(get(&proxy, "/a.js", GZIP).await.text(), "a.js");
    assert_eq!(get(&proxy, "/b.js", GZIP).await.text(), "b.js.gz");
}

#[tokio::test]
async fn the_fixed_page_of_a_restricted_route_is_protected_unless_it_is_the_front_page() {
    let app = Upstream::named("app");
    let routes = [
        "{ match: { path_prefix: /console }, NOBODY, files: { root: www, fallback: /staff.html } }",
        "{ match: { path_prefix: /report }, rewrite: { path: /q1.pdf }, NOBODY, files: www }",
        "{ match: { path: /settings }, rewrite: { path: /index.html }, NOBODY, files: www }",
        "{ match: { path_prefix: /orders }, NOBODY, files: { root: www, fallback: /shop.html } }",
        "{ match: { path_prefix: /shop }, files: { root: www, fallback: /shop.html } }",
        "{ files: { root: www, extensions: html } }",
    ];
    let names = [
        "index.html",
        "staff.html",
        "staff.html.gz",
        "shop.html",
        "q1.pdf",
        "q2.pdf",
    ];
    let proxy = site(&routes, &names, &app).await;
    expect(
        &proxy,
        &[
            ("/staff", "403"),
            ("/staff.html", "403"),
            ("/staff.html.gz", "403"),
            ("/q1.pdf", "403"),
            ("/q2.pdf", "q2.pdf"),
            ("/", "index.html"),
            ("/shop/7", "shop.html"),
        ],
    )
    .await;
}

#[tokio::test]
async fn escapes_in_a_name_do_not_hide_its_restriction() {
    let app = Upstream::named("app");
    let routes = [
        "{ match: { path: [/privé, '/a@b', '/c%3Ad', /100%25, '/e;f'] }, NOBODY, files: { root: www, extensions: html } }",
        "{ files: { root: www, extensions: html } }",
    ];
    let names = [
        "privé.html",
        "a@b.html",
        "c:d.html",
        "100%.html",
        "e;f.html",
        "g@h.html",
    ];
    let proxy = site(&routes, &names, &app).await;
    expect(
        &proxy,
        &[
            ("/priv%c3%a9.html", "403"),
            ("/a@b.html", "403"),
            ("/a%40b%2Ehtml", "403"),
            ("/c:d.html", "403"),
            ("/c%3ad.html", "403"),
            ("/100%25.html", "403"),
            ("/e%3Bf.html", "403"),
            ("/g%40h.html", "g@h.html"),
        ],
    )
    .await;
}
