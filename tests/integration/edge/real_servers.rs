//! No generated target reaches a closed file of nginx, Node, Flask, PHP or Tomcat, as Debian ships them.
//!
//! Each server serves one folder. The files are closed in three ways, each on a listener of its own. The control is a fourth
//! listener without rules, through which disguised targets do reach them.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bellwether_core::Prng;

use super::paths::closes_admin;
use crate::support::client::{Client, get};
use crate::support::h2::H2;
use crate::support::h3::Site;
use crate::support::proxy::proxy;

const CLOSED: [&str; 2] = ["admin/users.txt", "v1/db:drop"];
const OPEN: &str = "public/page.txt";
const TARGETS: usize = 600;

/// A running server.
struct Server {
    child: Child,
    address: SocketAddr,
}

impl Server {
    /// Not all servers can choose a port, so each gets one that was free a moment ago, and another one if it was not.
    async fn start(folder: &Path, command: fn(&Path, SocketAddr) -> Command) -> Self {
        let log = folder.join("log");
        for _ in 0..5 {
            let address = TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
            let address = address.expect("a free port");
            let mut command = command(folder, address);
            command
                .current_dir(folder)
                .stdin(Stdio::null())
                .stdout(Stdio::null());
            let child = command
                .stderr(fs::File::create(&log).expect("a writable folder"))
                .spawn();
            let child =
                child.unwrap_or_else(|error| panic!("{command:?}: {error}; ci/install.sh installs it"));
            let mut server = Self { child, address };
            let started = tokio::time::Instant::now();
            while server.child.try_wait().expect("our child").is_none() {
                if server.serves().await {
                    return server;
                }
                assert!(
                    started.elapsed() < Duration::from_secs(120),
                    "{command:?} does not answer"
                );
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        panic!("the server does not start: {:?}", fs::read_to_string(log));
    }

    async fn serves(&self) -> bool {
        let Ok(mut client) = Client::try_connect(self.address).await else {
            return false;
        };
        let answer = client.try_ask("GET", &format!("/{OPEN}"), "", b"").await;
        answer.is_ok_and(|answer| answer.text() == "open")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Fails only on a process that has ended.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn write(file: &Path, content: &str) {
    fs::create_dir_all(file.parent().expect("a folder")).expect("a writable folder");
    fs::write(file, content).expect("a writable folder");
}

fn pick<'a>(rng: &mut Prng, choices: &[&'a str]) -> &'a str {
    choices[rng.below(choices.len() as u32) as usize]
}

/// A spelling of a file's path that some server may understand.
fn disguised(rng: &mut Prng, file: &str) -> String {
    const STARTS: [&str; 14] = [
        "//public/",
        "///public/",
        "/public/../",
        "/public/%2e%2E/",
        "/public/..%2F",
        "/public/..;/",
        "/public%2F..%2F",
        "/public/..%5C",
        "/img-../",
        "/img-%2e%2e/",
        "/img-..;/",
        "/;x/",
        "/%2F",
        "//",
    ];
    const SLASHES: [&str; 11] = [
        "%2F", "%2f", "%5C", "\\", "//", "/./", ";x/", "%3Bx/", "/;/", "%252F", "/x/../",
    ];
    const ENDS: [&str; 6] = [";x", ";.css", "%3B.css", "%3F.css", "%00.css", "?.css"];
    let mut target = if rng.chance(0.5) { pick(rng, &STARTS) } else { "/" }.to_owned();
    for c in file.chars() {
        match c {
            '/' if rng.chance(0.4) => target.push_str(pick(rng, &SLASHES)),
            ':' if rng.chance(0.5) => target.push_str("%3A"),
            _ if rng.chance(0.03) => target.push_str(&format!("%{:02x}", u32::from(c))),
            _ => target.push(c),
        }
    }
    if rng.chance(0.25) {
        target.push_str(pick(rng, &ENDS));
    }
    target
}

fn config(app: SocketAddr, login: SocketAddr, site: &Site) -> String {
    let quic = format!(
        "{{ address: '127.0.0.1:0', protocols: [http1, http3], tls: {{ certificates: [{{ cert: {}, key: {} }}] }} }}",
        site.issued.cert.display(),
        site.issued.key.display()
    );
    format!(
        r"listeners:
  web: 127.0.0.1:0
  some: 127.0.0.1:0
  most: 127.0.0.1:0
  login: 127.0.0.1:0
  some-h3: {quic}
  most-h3: {quic}
  login-h3: {quic}
routes:
  - {{ listeners: [some, some-h3], match: {{ path_prefix: [/admin, '/v1/db:drop'] }}, cluster: app, allow: 10.0.0.0/8 }}
  - {{ listeners: [most, most-h3], match: {{ path_prefix: /public }}, cluster: app }}
  - {{ listeners: [most, most-h3], match: {{ path_regex: '.*\.css' }}, cluster: app }}
  - listeners: [most, most-h3]
    match: {{ path_regex: '/img-.*' }}
    rewrite: {{ regex: {{ pattern: '/img-(.*)', substitution: /public/$1 }} }}
    cluster: app
  - {{ listeners: [login, login-h3], cluster: app, allow: {{ forward_auth: {{ cluster: login }} }} }}
  - {{ listeners: [web, some, some-h3], cluster: app }}
clusters:
  app: {{ endpoints: ['{app}'] }}
  login: {{ endpoints: ['{login}'] }}
"
    )
}

async fn closed_files_stay_closed(command: fn(&Path, SocketAddr) -> Command) {
    let folder = tempfile::tempdir().expect("a folder");
    for (file, content) in [(CLOSED[0], "closed"), (CLOSED[1], "closed"), (OPEN, "open")] {
        write(&folder.path().join("files").join(file), content);
    }
    let server = Server::start(folder.path(), command).await;
    let login = closes_admin();
    let site = Site::new();
    let proxy = proxy(&config(server.address, login.address(), &site)).await;
    let mut guarded = Vec::new();
    for name in ["some", "most", "login"] {
        let address = proxy.listener(name);
        assert_eq!(get(address, &format!("/{OPEN}")).await.text(), "open", "{name}");
        let quic = site.connect(proxy.listener(&format!("{name}-h3"))).await;
        assert_eq!(quic.get(&format!("/{OPEN}")).await.text(), "open", "{name}");
        guarded.push((name, address, H2::connect(address).await, quic));
    }
    let mut rng = Prng::new(1);
    let mut reached_by_control = 0;
    let mut reached = Vec::new();
    for round in 0..TARGETS {
        let target = disguised(&mut rng, CLOSED[round % 2]);
        let is_disguised = !CLOSED.iter().any(|file| target[1..].starts_with(file));
        reached_by_control += usize::from(is_disguised && get(proxy.web(), &target).await.text() == "closed");
        for (name, address, modern, quic) in &mut guarded {
            let answer = match round % 3 {
                0 => get(*address, &format!("http://test.example{target}")).await,
                1 => {
                    let answer = modern.get(&target).await;
                    let over_quic = quic.get(&target).await;
                    assert_eq!(over_quic.status, answer.status, "{name} {target}: {over_quic:?}");
                    answer
                }
                _ => get(*address, &target).await,
            };
            assert!(answer.status < 500, "{name} {target}: {answer:?}");
            if answer.text() == "closed" {
                reached.push(format!("{name} {target}"));
            }
        }
    }
    assert!(reached_by_control > TARGETS / 10, "{reached_by_control}");
    assert!(reached.is_empty(), "{} requests: {reached:?}", reached.len());
}

#[tokio::test]
async fn closed_files_of_nginx_stay_closed() {
    closed_files_stay_closed(|folder, address| {
        let config = format!(
            "daemon off; master_process off; pid pid; error_log stderr; events {{}}
             http {{ access_log off; client_body_temp_path b; proxy_temp_path p; fastcgi_temp_path f; uwsgi_temp_path u;
                     scgi_temp_path s; server {{ listen {address}; root files; }} }}"
        );
        write(&folder.join("nginx.conf"), &config);
        let mut command = Command::new("nginx");
        command.arg("-p").arg(folder).args(["-c", "nginx.conf"]);
        command
    })
    .await;
}

#[tokio::test]
async fn closed_files_of_node_stay_closed() {
    const SCRIPT: &str = "require('http').createServer((request, response) => {
        try {
            const path = decodeURIComponent(new URL(request.url, 'http://app').pathname);
            response.end(require('fs').readFileSync(require('path').join('files', path)));
        } catch {
            response.writeHead(404).end();
        }
    }).listen(process.argv[1], '127.0.0.1')";
    closed_files_stay_closed(|_, address| {
        let mut command = Command::new("node");
        command.args(["-e", SCRIPT, &address.port().to_string()]);
        command
    })
    .await;
}

#[tokio::test]
async fn closed_files_of_flask_stay_closed() {
    const SCRIPT: &str = "import flask, os, sys
flask.Flask('app', root_path=os.getcwd(), static_folder='files', static_url_path='').run(port=int(sys.argv[1]))";
    closed_files_stay_closed(|_, address| {
        let mut command = Command::new("/usr/bin/python3");
        command.args(["-c", SCRIPT, &address.port().to_string()]);
        command
    })
    .await;
}

#[tokio::test]
async fn closed_files_of_php_stay_closed() {
    closed_files_stay_closed(|_, address| {
        let mut command = Command::new("php");
        command.args(["-t", "files", "-S", &address.to_string()]);
        command
    })
    .await;
}

#[tokio::test]
async fn closed_files_of_tomcat_stay_closed() {
    const SERVLETS: &str = "<web-app>
        <servlet><servlet-name>files</servlet-name>
            <servlet-class>org.apache.catalina.servlets.DefaultServlet</servlet-class></servlet>
        <servlet-mapping><servlet-name>files</servlet-name><url-pattern>/</url-pattern></servlet-mapping>
    </web-app>";
    closed_files_stay_closed(|folder, address| {
        // The port opens only when the files are served.
        let server = format!(
            "<Server port='-1'><Service name='s'>
               <Connector address='127.0.0.1' port='{}' bindOnInit='false' throwOnFailure='true'/>
               <Engine name='e' defaultHost='h'><Host name='h'>
                 <Context path='' docBase='{}/files'><JarScanner scanClassPath='false'/></Context>
               </Host></Engine>
             </Service></Server>",
            address.port(),
            folder.display()
        );
        write(&folder.join("conf/server.xml"), &server);
        write(&folder.join("conf/web.xml"), SERVLETS);
        let mut command = Command::new("/usr/share/tomcat10/bin/catalina.sh");
        command
            .arg("run")
            .env("CATALINA_BASE", folder)
            .env("CATALINA_OPTS", "-XX:TieredStopAtLevel=1");
        command
    })
    .await;
}
