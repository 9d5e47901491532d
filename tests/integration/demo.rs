//! The demo, which is an acceptance test itself: the leader of a ledger is killed, frozen and cut off under load, and the
//! program says whether a client has noticed. It is shown here that it can say both.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, Command, Output, Stdio};
use std::sync::Arc;

use bellwether_core::Prng;
use parking_lot::Mutex;

use crate::support::client::ask;
use crate::support::eventually;

const ANYWHERE: [&str; 5] = ["demo", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"];

/// Runs the script, in less time than people need to follow it.
async fn chaos(further: &[&str]) -> Output {
    let mut command = Command::new(crate::support::binary());
    command
        .args(ANYWHERE)
        .args(["--script", "chaos", "--calm", "300ms"])
        .args(further)
        .stdin(Stdio::null());
    let run = move || command.output().expect("the binary was built");
    tokio::task::spawn_blocking(run).await.expect("no panic")
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_notices_that_leaders_are_killed_frozen_and_cut_off() {
    let run = chaos(&[]).await;
    let said = String::from_utf8_lossy(&run.stderr);
    assert_eq!(run.status.code(), Some(0), "{said}");
    for part in [
        "the script killed",
        "the script froze",
        "the script cut off",
        "\nok: no client saw an error",
    ] {
        assert!(said.contains(part), "no {part:?} in\n{said}");
    }
    for part in ["you ", "curl", "WARN", "INFO"] {
        assert!(!said.contains(part), "{part:?} in\n{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_hold_clients_notice_and_the_script_says_so() {
    let run = chaos(&["--no-hold"]).await;
    let said = String::from_utf8_lossy(&run.stderr);
    assert_eq!(run.status.code(), Some(1), "{said}");
    assert!(said.contains("times write: 503 no_leader"), "{said}");
    assert!(!said.contains("lost"), "refused is not lost:\n{said}");
}

/// Closed with the test; whoever runs in it ends then.
struct Terminal(Child);

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Terminal {
    /// A demo that takes keys, and runs `then` in its terminal afterwards.
    fn demo(then: &str) -> (Self, ChildStdin, Said) {
        let binary = crate::support::binary();
        let demo = format!("{binary} {}{then}", ANYWHERE.join(" "));
        // Gives the demo a terminal and passes on what it says.
        let terminal = Command::new("script")
            .args(["-qefc", &demo, "/dev/null"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut terminal = Self(terminal.expect("`script` is there (bsdutils)"));
        let keys = terminal.0.stdin.take().expect("piped");
        let output = BufReader::new(terminal.0.stdout.take().expect("piped"));
        let said = Said::default();
        let written = Arc::clone(&said);
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let mut written = written.lock();
                written.push_str(&line);
                written.push('\n');
            }
        });
        (terminal, keys, said)
    }
}

type Said = Arc<Mutex<String>>;

#[tokio::test(flavor = "multi_thread")]
async fn keys_strike_the_leader_and_the_terminal_is_left_as_it_was() {
    let (mut terminal, mut keys, said) = Terminal::demo(" && stty -a");
    for (key, then) in [
        ("", "q quit"),
        ("k", "is the leader (epoch"),
        ("r", "is running again"),
        ("q", "icanon"),
    ] {
        keys.write_all(key.as_bytes()).expect("it reads");
        eventually(&format!("{then:?} after {key:?}"), || said.lock().contains(then)).await;
    }
    let status = terminal.0.wait().expect("our child");
    let said = said.lock();
    assert!(status.success(), "{said}");
    assert!(said.contains("you killed node-"), "{said}");
    assert!(!said.contains("-icanon") && !said.contains("-echo "), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_screen_is_narrow_and_its_read_shows_its_write() {
    let (_terminal, _keys, said) = Terminal::demo("");
    eventually("it takes keys", || said.lock().contains("q quit")).await;
    let screen = said.lock().clone();
    assert!(screen.lines().all(|line| line.chars().count() <= 100), "{screen}");
    let url = screen
        .split(' ')
        .find_map(|word| word.strip_suffix("/ledger"))
        .unwrap();
    let proxy = url.trim_start_matches("http://").parse().unwrap();
    for count in 1..=3 {
        assert_eq!(ask(proxy, "POST", "/ledger", "", b"hello").await.status, 201);
        assert_eq!(
            ask(proxy, "GET", "/ledger", "", b"").await.json()["entries"],
            count
        );
    }
    let help = ask(proxy, "GET", "/help", "", b"").await.text();
    assert!(help.contains("/fail/on") && help.contains("/metrics"), "{help}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_page_survives_the_loss_of_every_server() {
    let (_terminal, mut keys, said) = Terminal::demo("");
    eventually("it takes keys", || said.lock().contains("q quit")).await;
    keys.write_all(b"h").unwrap();
    eventually("the help", || said.lock().contains("/fail/none")).await;
    let [proxy, app] = ["/news", "/fail/all"].map(|path| {
        let help = said.lock();
        let url = help.split(' ').find_map(|word| word.strip_suffix(path)).unwrap();
        url.trim_start_matches("http://").parse().unwrap()
    });
    let page = ask(proxy, "GET", "/news", "", b"").await.text();
    ask(app, "GET", "/fail/all", "", b"").await;
    assert_eq!(ask(proxy, "GET", "/", "", b"").await.status, 503);
    let reloaded = ask(proxy, "GET", "/news", "cache-control: max-age=0\r\n", b"").await;
    assert_eq!((reloaded.status, reloaded.text()), (200, page));
}

/// Control: the script without a hold, above, shows what clients see when a leader is missed.
#[tokio::test(flavor = "multi_thread")]
async fn keys_in_any_order_cost_no_client_an_answer() {
    let seed = 0x5eed;
    let mut rng = Prng::new(seed);
    let keys: String = (0..20)
        .map(|_| ['k', 'f', 'p', 'r'][rng.below(4) as usize])
        .collect();
    let strikes = keys.chars().filter(|key| *key != 'r').count();
    let (_terminal, mut terminal, said) = Terminal::demo("");
    eventually("it takes keys", || said.lock().contains("q quit")).await;
    terminal.write_all(keys.as_bytes()).expect("it reads");
    let followed = || said.lock().matches("errors so far:").count();
    let mut before = 0;
    while before < strikes {
        eventually(&format!("leader {before} of {keys} is followed"), || {
            followed() > before
        })
        .await;
        before = followed();
    }
    let said = said.lock();
    assert_eq!(
        said.matches("errors so far: 0").count(),
        strikes,
        "{keys} (seed {seed}):\n{said}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_screen_shows_what_an_order_does_and_undoes() {
    let (mut terminal, mut keys, said) = Terminal::demo("");
    eventually("it takes keys", || said.lock().contains("q quit")).await;
    keys.write_all(b"h").unwrap();
    eventually("the help", || said.lock().contains("/orders -d die")).await;
    let url = said
        .lock()
        .split(' ')
        .find_map(|word| word.strip_suffix("/orders"))
        .unwrap()
        .to_owned();
    let proxy = url.trim_start_matches("http://").parse().unwrap();
    for (body, status, shown) in [
        ("ok", 200, "shipping  booked"),
        ("refuse", 422, "payment   undo: refunded"),
        ("hang", 504, "shipping  undo: nothing to undo"),
        ("die", 502, "shipping  undo: cancelled"),
    ] {
        assert_eq!(
            ask(proxy, "POST", "/orders", "", body.as_bytes()).await.status,
            status
        );
        eventually(shown, || said.lock().contains(shown)).await;
    }
    keys.write_all(b"q").unwrap();
    assert!(terminal.0.wait().unwrap().success());
}
