//! `status` names causes that no failed request points to.

use crate::support::client::get;
use crate::support::eventually_async;
use crate::support::proxy::{proxy, to};
use crate::support::upstream::Upstream;

#[tokio::test]
async fn it_says_why_an_endpoint_gets_less_traffic() {
    let (main, other) = (Upstream::named("main"), Upstream::named("other"));
    for (keys, reason) in [("weight: 9, priority: 1", "backup"), ("weight: 1", "`weight`")] {
        let [main, other] = [&main, &other].map(|upstream| upstream.address().to_string());
        let endpoints =
            format!("endpoints: [{{ address: {main}, weight: 9 }}, {{ address: {other}, {keys} }}]");
        let proxy = proxy(&to(&[]).replace("endpoints: []", &endpoints)).await;
        eventually_async(reason, || async {
            get(proxy.web(), "/").await;
            let shown = &proxy.admin_get("/api/v1/overview").await.json()["clusters"]["app"]["endpoints"];
            assert!(shown[&main]["less_traffic"].is_null());
            shown[&other]["less_traffic"].to_string().contains(reason)
        })
        .await;
    }
}
