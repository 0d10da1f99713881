//! Predicts what applying a manifest makes of its object, for the plan and for the record of the rollouts.

use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::Value as Json;

use super::unchanged::is_applied;
use super::{account, apply_path, is_invalid, ownership, text};
use crate::Client;
use crate::client::{is_outage, retry};

/// The next object and the API server's warnings, or the reason why the manifest is rejected.
pub(super) type DryRun = Result<(Json, Vec<String>), ApiError>;

/// Says that the edits of [`ownership::prepared`] are due.
pub(super) struct Preparation {
    /// Whether the manifest would be valid for a new object.
    pub(super) is_valid_alone: bool,
    /// The result of [`ownership::replaced_manifest`], whose fields a dry run still has.
    pub(super) replaced: Option<Json>,
}

impl Preparation {
    pub(super) async fn find(
        client: &Client,
        path: &str,
        live: &Json,
        desired: &Json,
    ) -> Result<Option<Self>, ApiError> {
        if ownership::prepared(live, desired).is_none() {
            return Ok(None);
        }
        let error = validate_alone(client, path, desired).await?;
        // A manifest that only adds fields to an object must not take over the other fields.
        let is_partial = error.as_ref().is_some_and(|it| it.message.contains("Required value"));
        let replaced = ownership::replaced_manifest(live, desired);
        Ok((!is_partial).then_some(Self { is_valid_alone: error.is_none(), replaced }))
    }
}

/// Returns what follows from preparing `live` and applying `desired`.
pub(super) async fn predict(
    client: &Client,
    path: &str,
    live: Option<&Json>,
    desired: &Json,
) -> (DryRun, Option<Preparation>) {
    let mut result = match live {
        Some(live) if is_applied(desired, live) => Ok((live.clone(), Vec::new())),
        _ => dry_run(client, path, desired).await,
    };
    let Some(live) = live else { return (result, None) };
    let preparation = match Preparation::find(client, path, live, desired).await {
        Ok(preparation) => preparation,
        Err(error) => return (Err(error), None),
    };
    if let (Some(_), Ok((applied, _))) = (&preparation, &mut result) {
        account::correct_dry_run(applied, live, desired);
    }
    (result, preparation)
}

/// Returns whether applying `desired` may change more than the metadata of `live`.
pub(super) async fn changes_specification(
    client: &Client,
    path: &str,
    live: &Json,
    desired: &Json,
) -> bool {
    let (result, preparation) = predict(client, path, Some(live), desired).await;
    let replaced = preparation.and_then(|it| it.replaced);
    let specifications = replaced.as_ref().and_then(|old| old.get("spec").zip(desired.get("spec")));
    specifications.is_some_and(|(old, new)| !ownership::is_subset(old, new))
        || !result.is_ok_and(|(next, _)| next.get("spec") == live.get("spec"))
}

pub(super) async fn dry_run(client: &Client, path: &str, object: &Json) -> DryRun {
    client.apply(&format!("{}&dryRun=All", apply_path(path)), object).await
}

/// Returns the reason why `object` would be invalid if nothing existed at `path`. The API server
/// validates a new object before it finds that the name is taken.
pub(super) async fn validate_alone(
    client: &Client,
    path: &str,
    object: &Json,
) -> Result<Option<ApiError>, ApiError> {
    let collection = path.rsplit_once('/').map_or(path, |(collection, _)| collection);
    match client.write(ApiVerb::Create, &format!("{collection}?dryRun=All"), object).await {
        Err(error) if is_outage(&error) && !is_invalid(&error) => Err(error),
        result => Ok(result.err().filter(is_invalid)),
    }
}

/// Tries `object` in the place of the live one, without any of that one's fields. If this is invalid too, the edit
/// concerns an immutable field, and no preparation would help.
///
/// The replacement of a Job or a bound claim is always invalid, because it lacks the generated fields. That result
/// holds all the same: the preparation cannot remove anything from their immutable specifications either.
pub(super) async fn dry_run_replacement(
    client: &Client,
    path: &str,
    object: &Json,
) -> Result<(), ApiError> {
    retry(|| async {
        let (live, mut object): (Json, _) = (client.get(path).await?, object.clone());
        if let Some(metadata) = object.get_mut("metadata").and_then(Json::as_object_mut) {
            let version = text(&live, "/metadata/resourceVersion");
            metadata.insert("resourceVersion".to_owned(), version.into());
        }
        client.write(ApiVerb::Update, &format!("{path}?dryRun=All"), &object).await.map(drop)
    })
    .await
}
