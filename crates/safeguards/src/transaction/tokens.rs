//! Tests that an API server still accepts the credentials that running pods hold.
//!
//! The test uses a token such as a kubelet requests, of a service account that has no roles.

use k3sup_rs_protocol::{ApiAction, ApiAnswer, ApiBody, ApiRequest, ApiVerb};
use serde_json::{Value as Json, json};

use super::api;
use crate::Run;

const REQUESTS: &str = "/api/v1/namespaces/kube-node-lease/serviceaccounts/default/token";
const REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";

/// Returns a new token that the server at `index` accepts. Like a pod's, it is valid for an hour.
pub(super) async fn issue(run: &mut Run<'_>, index: usize) -> Option<ApiBody> {
    let status = create(run, index, REQUESTS, "TokenRequest", json!({})).await?;
    let token = ApiBody(status.get("token")?.as_str()?.to_owned());
    rejection(run, index, &token).await.is_none().then_some(token)
}

/// Returns the reason for which the server at `index` rejects `token`, other than its age.
pub(super) async fn rejection(run: &mut Run<'_>, index: usize, token: &ApiBody) -> Option<String> {
    let status = create(run, index, REVIEWS, "TokenReview", json!({ "token": token.0 })).await?;
    let reason = status.get("error").and_then(Json::as_str).unwrap_or("it gives no reason");
    let is_accepted = status.get("authenticated") == Some(&Json::Bool(true));
    (!is_accepted && !reason.contains("expired")).then(|| reason.to_owned())
}

/// Returns the status of the response. The health checks judge a server that gives none.
async fn create(
    run: &mut Run<'_>,
    index: usize,
    path: &str,
    kind: &str,
    spec: Json,
) -> Option<Json> {
    let object = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": kind, "spec": spec });
    let body = Some(ApiBody(object.to_string()));
    let request = ApiRequest { verb: ApiVerb::Create, path: path.to_owned(), body };
    let answer = api::perform_on(run, Some(index), ApiAction::Send(request)).await.ok()?;
    let ApiAnswer::Response(Ok(body)) = answer else { return None };
    serde_json::from_str::<Json>(&body.0).ok()?.get_mut("status").map(Json::take)
}
