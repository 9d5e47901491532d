//! A leader that the configuration names. No probe confirms it, so nothing covers up a queue that has missed it.

use crate::support::group::{Member, Writes, held, leader_is, three, write, write_later};
use crate::support::proxy::{Proxy, proxy};
use crate::support::soon;

fn led_by_first(members: &[Member]) -> String {
    let endpoints = members.iter().enumerate().map(|(index, member)| {
        let role = if index == 0 { "leader" } else { "replica" };
        format!("{{ address: \"{}\", role: {role} }}", member.upstream.address())
    });
    format!(
        "listeners: {{ web: \"127.0.0.1:0\" }}\nroutes: [{{ cluster: app }}]\n\
         clusters: {{ app: {{ endpoints: [{}], leader: {{ static: true }} }} }}\n",
        endpoints.collect::<Vec<_>>().join(", ")
    )
}

async fn order(proxy: &Proxy, action: &str, body: &str) {
    let path = format!("/api/v1/leaders/app/{action}");
    assert_eq!(proxy.admin_post(&path, body).await.status, 200);
}

#[tokio::test]
async fn writes_go_on_when_a_pause_runs_out() {
    let members = three();
    let proxy = proxy(&led_by_first(&members)).await;
    leader_is(&proxy, &members[0]).await;
    order(&proxy, "pause", r#"{"max":"500ms"}"#).await;
    assert_eq!(write(&proxy, "held").await.text(), "a");
}

#[tokio::test]
async fn writes_go_on_after_the_first_held_one_has_failed() {
    let members = three();
    let proxy = proxy(&led_by_first(&members)).await;
    leader_is(&proxy, &members[0]).await;
    order(&proxy, "pause", r#"{"max":"20s"}"#).await;
    let first = write_later(&proxy, "first");
    held(&proxy, 1).await;
    members[0].set(|act| act.writes = Writes::Fails);
    order(&proxy, "resume", "").await;
    assert_eq!(
        soon("the write", first).await.expect("no panic").text(),
        "not now"
    );
    members[0].set(|act| act.writes = Writes::Executes);
    assert_eq!(write(&proxy, "second").await.text(), "a");
}
