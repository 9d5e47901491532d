//! Lists of addresses that are long enough to be searched by an index.

use crate::support::client::ask;
use crate::support::proxy::proxy;

#[tokio::test]
async fn a_long_list_holds_exactly_its_addresses() {
    let blocks: String = (0..200).rev().map(|n| format!("10.0.{n}.8/30, ")).collect();
    let list =
        format!("[fd00::/8, 11.0.0.0/24, {blocks} 11.0.0.0/8, 11.5.0.0/16, 255.255.255.254, 127.0.0.1]");
    let config = r"
listeners:
  web: { address: 127.0.0.1:0, trusted_proxies: 127.0.0.1 }
  trusting: { address: 127.0.0.1:0, trusted_proxies: LIST }
routes:
  - { match: { path: /entries }, allow: LIST, direct_response: { body: ok } }
  - { match: { path: /entry }, allow: { client_ip: LIST }, direct_response: { body: ok } }
  - { match: { path: /match, client_ip: LIST }, direct_response: { body: ok } }
  - { match: { path: /behind, client_ip: 192.0.2.1 }, direct_response: { body: ok } }
  - { direct_response: { status: 403 } }
";
    let proxy = proxy(&config.replace("LIST", &list)).await;
    let inside = "10.0.0.8 10.0.199.11 ::ffff:10.0.7.9 11.200.0.1 255.255.255.254 fd12::1";
    let outside = "1.1.1.1 10.0.0.7 10.0.7.12 12.0.0.0 255.255.255.255 ::2 fe00::";
    for (clients, status) in [(inside, 200), (outside, 403)] {
        for client in clients.split(' ') {
            let header = format!("x-forwarded-for: 192.0.2.1, {client}\r\n");
            for (listener, path) in [
                ("web", "/entries"),
                ("web", "/entry"),
                ("web", "/match"),
                ("trusting", "/behind"),
            ] {
                let answer = ask(proxy.listener(listener), "GET", path, &header, b"").await;
                assert_eq!(answer.status, status, "{client} {path}");
            }
        }
    }
}
