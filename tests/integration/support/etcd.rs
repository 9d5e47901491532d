//! A cluster of etcd as Debian ships it: one member or three on ports that the kernel chose, each a process of its own.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::client::{Answer, Client, ask};
use super::soon;
use super::upstream::Refusing;

/// One member or three.
pub(crate) struct Etcd {
    members: Vec<Member>,
    /// Who begins it together.
    all: String,
    folder: tempfile::TempDir,
    /// No other test gets the ports before a member has started, or after it was killed.
    _reserved: Vec<Refusing>,
}

struct Member {
    name: String,
    client: SocketAddr,
    peer: SocketAddr,
    process: Child,
}

impl Etcd {
    /// Starts three and waits until they have elected a leader.
    pub(crate) async fn start() -> Self {
        Self::of(3).await
    }

    /// Starts one, which has a quorum by itself.
    pub(crate) async fn alone() -> Self {
        Self::of(1).await
    }

    async fn of(count: usize) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let reserved: Vec<Refusing> = (0..2 * count).map(|_| Refusing::reserve()).collect();
        let ports: Vec<SocketAddr> = reserved.iter().map(Refusing::address).collect();
        let all: Vec<String> = (0..count)
            .map(|at| format!("m{at}=http://{}", ports[count + at]))
            .collect();
        let all = all.join(",");
        let members = (0..count)
            .map(|at| {
                let (name, client, peer) = (format!("m{at}"), ports[at], ports[count + at]);
                let process = run(&name, client, peer, &all, folder.path());
                Member {
                    name,
                    client,
                    peer,
                    process,
                }
            })
            .collect();
        let etcd = Self {
            members,
            all,
            folder,
            _reserved: reserved,
        };
        etcd.next_leader().await;
        etcd
    }

    /// Ends all of them and starts them again, where clients find them, without anything they knew: what is left when
    /// somebody restores a backup from before everything.
    pub(crate) async fn forget_everything(&mut self) {
        for member in &mut self.members {
            member.end();
            std::fs::remove_dir_all(self.folder.path().join(&member.name)).expect("its folder");
        }
        for member in &mut self.members {
            let Member {
                name, client, peer, ..
            } = member;
            member.process = run(name, *client, *peer, &self.all, self.folder.path());
        }
        self.next_leader().await;
    }

    /// Where clients connect.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.client).collect()
    }

    /// Which of them leads by its own word; none while none does.
    pub(crate) async fn leader(&self) -> Option<usize> {
        for (at, member) in self.members.iter().enumerate() {
            if let Some(status) = status(member.client).await
                && status["leader"].is_string()
                && status["leader"] == status["header"]["member_id"]
            {
                return Some(at);
            }
        }
        None
    }

    /// The same, once one does.
    pub(crate) async fn next_leader(&self) -> usize {
        let waiting = async {
            loop {
                if let Some(leader) = self.leader().await {
                    return leader;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        soon("a leader of etcd", waiting).await
    }

    /// Sends a signal to a member.
    pub(crate) fn signal(&self, member: usize, signal: Signal) {
        let id = i32::try_from(self.members[member].process.id()).expect("an id");
        let id = Pid::from_raw(id).expect("a process");
        kill_process(id, signal).expect("a living process");
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.members.iter_mut().for_each(Member::end);
    }
}

impl Member {
    fn end(&mut self) {
        // Fails only on a process that has ended; SIGKILL ends stopped ones too.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

fn run(name: &str, client: SocketAddr, peer: SocketAddr, all: &str, folder: &Path) -> Child {
    let (client, peer) = (format!("http://{client}"), format!("http://{peer}"));
    Command::new("etcd")
        .args(["--name", name, "--data-dir"])
        .arg(folder.join(name))
        .args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ])
        .args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ])
        .args(["--initial-cluster", all, "--initial-cluster-state", "new"])
        .args(["--logger", "zap", "--log-level", "error"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("this test needs etcd: apt-get install etcd-server")
}

/// What a member says of itself; none from one that sleeps.
async fn status(address: SocketAddr) -> Option<Value> {
    let asking = async {
        let mut client = Client::try_connect(address).await.ok()?;
        client
            .try_ask("POST", "/v3/maintenance/status", "", b"{}")
            .await
            .ok()
    };
    let answer = tokio::time::timeout(Duration::from_secs(1), asking)
        .await
        .ok()??;
    (answer.status == 200).then(|| serde_json::from_slice(&answer.body).ok())?
}

/// Writes a key through whoever is at this address.
pub(crate) async fn put(address: SocketAddr, key: &str, value: &str) -> Answer {
    put_with(address, "", key, value).await
}

/// The same with further fields.
pub(crate) async fn put_with(address: SocketAddr, fields: &str, key: &str, value: &str) -> Answer {
    let body = json!({ "key": base64(key), "value": base64(value) }).to_string();
    ask(address, "POST", "/v3/kv/put", fields, body.as_bytes()).await
}

/// The same for the holder of a lease, with which the key ends.
pub(crate) async fn put_leased(address: SocketAddr, lease: &str, key: &str, value: &str) -> Answer {
    let body = json!({ "key": base64(key), "value": base64(value), "lease": lease }).to_string();
    ask(address, "POST", "/v3/kv/put", "", body.as_bytes()).await
}

/// A lease of ten minutes.
pub(crate) async fn grant(address: SocketAddr) -> String {
    let answer = ask(address, "POST", "/v3/lease/grant", "", br#"{"TTL":600}"#).await;
    answer.json()["ID"].as_str().expect("a lease").to_owned()
}

/// The field that shows who we are, after [`protect`].
pub(crate) async fn as_root(address: SocketAddr, password: &str) -> String {
    let who = json!({ "name": "root", "password": password }).to_string();
    let answer = ask(address, "POST", "/v3/auth/authenticate", "", who.as_bytes()).await;
    format!(
        "authorization: {}\r\n",
        answer.json()["token"].as_str().expect("a token")
    )
}

/// Forgets what was before this revision.
pub(crate) async fn compact(address: SocketAddr, revision: &str) {
    let body = json!({ "revision": revision }).to_string();
    let answer = ask(address, "POST", "/v3/kv/compaction", "", body.as_bytes()).await;
    assert_eq!(answer.status, 200, "{answer:?}");
}

/// From now on only `root` may read and write.
pub(crate) async fn protect(address: SocketAddr, password: &str) {
    for (path, body) in [
        ("user/add", json!({ "name": "root", "password": password })),
        ("role/add", json!({ "name": "root" })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
        ("enable", json!({})),
    ] {
        let path = format!("/v3/auth/{path}");
        let answer = ask(address, "POST", &path, "", body.to_string().as_bytes()).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
    }
}

/// Deletes a key.
pub(crate) async fn delete(address: SocketAddr, key: &str) -> Answer {
    let body = json!({ "key": base64(key) }).to_string();
    ask(address, "POST", "/v3/kv/deleterange", "", body.as_bytes()).await
}

/// Reads a key; `is_serializable` allows an old state.
pub(crate) async fn range(address: SocketAddr, key: &str, is_serializable: bool) -> Answer {
    range_with(address, "", key, is_serializable).await
}

/// The same with further fields.
pub(crate) async fn range_with(
    address: SocketAddr,
    fields: &str,
    key: &str,
    is_serializable: bool,
) -> Answer {
    let body = json!({ "key": base64(key), "serializable": is_serializable }).to_string();
    ask(address, "POST", "/v3/kv/range", fields, body.as_bytes()).await
}

/// The value in the answer of [`range`]; none where there is no such key.
pub(crate) fn value(answer: &Answer) -> Option<String> {
    let answer = answer.json();
    let text = answer["kvs"][0]["value"].as_str()?;
    Some(from_base64(text))
}

const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// RFC 4648 section 4.
fn base64(text: &str) -> String {
    let mut out = String::new();
    for piece in text.as_bytes().chunks(3) {
        let mut bits = [0; 3];
        bits[..piece.len()].copy_from_slice(piece);
        let number = u32::from_be_bytes([0, bits[0], bits[1], bits[2]]);
        for digit in 0..4 {
            if digit <= piece.len() {
                let index = (number >> (18 - 6 * digit)) & 63;
                out.push(char::from(DIGITS[index as usize]));
            } else {
                out.push('=');
            }
        }
    }
    out
}

fn from_base64(text: &str) -> String {
    let mut out = Vec::new();
    let digits: Vec<u32> = text
        .bytes()
        .filter_map(|byte| DIGITS.iter().position(|digit| *digit == byte))
        .map(|at| u32::try_from(at).expect("below 64"))
        .collect();
    for piece in digits.chunks(4) {
        let number = piece
            .iter()
            .enumerate()
            .fold(0, |number, (at, digit)| number | digit << (18 - 6 * at));
        let bytes = number.to_be_bytes();
        out.extend_from_slice(&bytes[1..piece.len()]);
    }
    String::from_utf8(out).expect("text")
}
