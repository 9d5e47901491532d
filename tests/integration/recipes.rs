//! Recipes of the manual whose real servers are too heavy for `tests/applications`, and which run against mocks instead.

use crate::support::client::ask;
use crate::support::eventually_async;
use crate::support::proxy::proxy;
use crate::support::upstream::Upstream;

/// The first configuration below a heading of the page.
fn recipe(heading: &str) -> &'static str {
    let page = include_str!("../../docs/recipes.md");
    let (_, section) = page.split_once(&format!("## {heading}\n")).expect("the heading");
    let (_, block) = section.split_once("```yaml fragment\n").expect("a block");
    block.split_once("```").expect("its end").0
}

#[tokio::test]
async fn a_language_model_gets_each_prompt_once_and_only_when_it_is_loaded() {
    let loading = Upstream::answers(503, "Loading model");
    let ready = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let status = if request.target == "/busy" { 503 } else { 200 };
            peer.answer(&request, status, "", b"").await?;
        }
        Ok(())
    });
    let endpoints = format!("{}, {}", loading.address(), ready.address());
    let config = recipe("Language model server").replace("127.0.0.1:9001, 127.0.0.1:9002", &endpoints);
    let proxy = proxy(&format!("listeners: {{ web: '127.0.0.1:0' }}\n{config}")).await;
    let explained = || async {
        let question = r#"{"method": "POST", "url": "http://a/v1/completions"}"#;
        proxy.admin_post("/api/v1/explain", question).await.json()
    };
    eventually_async("the health checks", || async {
        explained().await["result"] == format!("would be sent to {}", ready.address())
    })
    .await;
    assert_eq!(explained().await["route"]["timeout_seconds"], 600.0);
    for (path, status) in [("/v1/completions", 200), ("/v1/completions", 200), ("/busy", 503)] {
        assert_eq!(ask(proxy.web(), "POST", path, "", b"{}").await.status, status);
    }
    let prompts = |server: &Upstream| {
        (server.received().iter())
            .filter(|request| request.method == "POST")
            .count()
    };
    assert_eq!((prompts(&loading), prompts(&ready)), (0, 3));
}
