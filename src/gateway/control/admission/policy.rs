//! The webhook for BellwetherPolicies: what is invalid is refused, and so is a Secret that the writer may not read.

use std::sync::Arc;

use bellwether_translate::{Kind, Name, Object, Objects, PolicyReview};
use k8s_openapi::api::authentication::v1::UserInfo;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::{Admission, PATIENCE};
use crate::Result;
use crate::control::Change;
use crate::control::api::{self, Write};

impl Admission {
    /// Returns the warnings.
    pub(super) async fn check_policy(&self, policy: &Value, writer: &UserInfo) -> Result<Vec<String>> {
        let review = {
            let _place = self.compilations.acquire().await;
            let review = block_in_place(|| PolicyReview::new(Object::read(Kind::BellwetherPolicy, policy)))?;
            for secret in review.secrets() {
                self.check_right(writer, secret).await?;
            }
            Arc::new(review)
        };
        // Without the place, so that one long round does not make all writers wait in turn.
        let surroundings = timeout(PATIENCE, self.surroundings(&review)).await;
        let _place = self.compilations.acquire().await;
        let warnings = block_in_place(|| review.warnings(surroundings.ok().flatten()));
        // The API server would drop a warning with such a character.
        Ok(warnings
            .iter()
            .map(|text| text.replace(char::is_control, " "))
            .collect())
    }

    async fn surroundings(&self, review: &Arc<PolicyReview>) -> Option<Objects> {
        let (reply, answer) = oneshot::channel();
        self.rounds
            .send(Change::Review(Arc::clone(review), reply))
            .await
            .ok()?;
        answer.await.ok()
    }

    /// Whoever names a Secret in a policy can have it sent to a pod of their choice.
    async fn check_right(&self, writer: &UserInfo, secret: &Name) -> Result<()> {
        let question = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SubjectAccessReview",
            "spec": {
                "user": writer.username,
                "uid": writer.uid,
                "groups": writer.groups,
                "extra": writer.extra,
                "resourceAttributes": { "verb": "get", "resource": "secrets", "namespace": &*secret.namespace, "name": &*secret.name },
            },
        });
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let user = writer.username.as_deref().unwrap_or_default();
        let answer = api::write(&self.client, Write::Create, path, &question)
            .await
            .map_err(|error| format!("cannot tell whether {user} may read Secret {secret}: {error}"))?;
        match answer["status"]["allowed"] == true {
            true => Ok(()),
            false => Err(format!(
                "{user} may not read Secret {secret}, which this policy names; the writer of a policy needs the right to `get` it"
            )),
        }
    }
}
