//! Content that is in use although its Secret no longer has it: a certificate that has become invalid, or a Secret that has just
//! been deleted. The writer copies it into a Secret of the controller, from which a replica that starts takes it.

use std::time::Duration;

use bellwether_translate::{Kind, LastGoodCertificate, Name, Object};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::api::{self, Write};
use super::referenced::DeletedSecret;
use crate::Problem;

const KEY: &str = "content.json";
/// Of each list, so that both fit into a Secret.
const MAX_LIST_BYTES: usize = 500 << 10;

/// Without `Debug`, because it holds private keys.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Content {
    pub(super) certificates: Vec<LastGoodCertificate>,
    pub(super) deleted: Vec<DeletedSecret>,
}

#[derive(Clone)]
pub(super) struct LastGood {
    secret: Name,
    pub(super) content: Content,
}

impl std::fmt::Debug for LastGood {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LastGood({})", self.secret)
    }
}

impl LastGood {
    /// Waits for the API server: without the content, this replica would take certificates from pods that have them.
    pub(super) async fn load(client: &kube::Client, controller: &str) -> Self {
        let secret = Name::new(client.default_namespace(), &format!("{controller}-last-good"));
        let mut problem = Problem::default();
        loop {
            match read(client, &secret).await {
                Ok(content) => return Self { secret, content },
                Err(error) => problem.report(format!("cannot read Secret {secret}: {error}")),
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Writes the Secret, unless it has this content.
    pub(super) async fn save(self, client: &kube::Client) -> Result<(), api::Error> {
        let content = Content {
            certificates: fitting(self.content.certificates),
            deleted: fitting(self.content.deleted),
        };
        if read(client, &self.secret).await? == content {
            return Ok(());
        }
        let text = k8s_openapi::ByteString(json!(content).to_string().into_bytes());
        let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": &*self.secret.name }, "data": { KEY: text } });
        api::write(client, Write::Apply, &path(&self.secret), &secret)
            .await
            .map(drop)
    }
}

fn path(secret: &Name) -> String {
    api::path(&Kind::Secret.resource("v1"), secret)
}

async fn read(client: &kube::Client, name: &Name) -> Result<Content, api::Error> {
    let Some(secret) = api::get(client, &path(name)).await? else {
        return Ok(Content::default());
    };
    Ok(content(&secret).unwrap_or_else(|| {
        tracing::warn!("`{KEY}` in Secret {name} cannot be read, and is ignored");
        Content::default()
    }))
}

fn content(secret: &Value) -> Option<Content> {
    serde_json::from_str(Object::read(Kind::Secret, secret).entries()?.get(KEY)?).ok()
}

/// The smallest first, so that the large entries of one tenant push out no others.
fn fitting<T: Serialize>(mut entries: Vec<T>) -> Vec<T> {
    let size = |entry: &T| json!(entry).to_string().len() + 1;
    entries.sort_by_cached_key(size);
    let mut total = 0;
    entries.retain(|entry| {
        total += size(entry);
        total <= MAX_LIST_BYTES
    });
    if total > MAX_LIST_BYTES {
        tracing::warn!(
            "too many Secrets are invalid or deleted: the largest would not outlast a restart of the controller"
        );
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_stored_form_is_read_whole() {
        let secret = serde_json::from_str(include_str!("../../../tests/stored/last-good-1.json")).unwrap();
        let read = content(&secret).unwrap();
        assert_eq!((read.certificates.len(), read.deleted.len()), (1, 1));
        let stored = Object::read(Kind::Secret, &secret);
        assert_eq!(
            json!(read),
            stored.entries().unwrap()[KEY].parse::<Value>().unwrap()
        );

        let mut objects = bellwether_translate::Objects::default();
        super::super::referenced::Referenced::default().restore(&read.deleted[0], &mut objects);
        let login = objects.get(&Name::new("data", "login").of(Kind::Secret)).unwrap();
        assert_eq!(login.entries().unwrap()["password"], "only-for-web");
    }

    #[test]
    fn a_large_entry_pushes_out_no_other() {
        let large = "a".repeat(MAX_LIST_BYTES - 4);
        assert_eq!(fitting(vec![&*large, "b", "c"]), ["b", "c"]);
        assert_eq!(fitting(vec![&*large]).len(), 1);
    }
}
