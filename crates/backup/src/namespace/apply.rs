//! Carries out the steps of a restore. Each function returns notes on what it did differently.

use k3sup_rs_kube::discovery::{Discovery, ObjectName};
use k3sup_rs_kube::{Client, escape};
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::Value as Json;

use super::adaptation::{self, is_unconfigured_account};
use super::admission::ENFORCE;
use super::plan::{Followup, is_unfinished};
use super::volumes::{self, is_same_claim};
use super::{Action, Step, UNFINISHED};
use crate::json;

/// Without strict validation, the API server drops the fields that it does not know.
const WRITE_OPTIONS: &str = "fieldManager=k3sup-rs-restore&fieldValidation=Strict";

impl Step {
    fn path(&self) -> String {
        format!("{}/{}", self.collection_path, escape(&self.object.name))
    }

    /// Returns the message of `error` without the values that it may quote from a Secret.
    fn describe(&self, error: &ApiError) -> String {
        match error.message.split_once("Invalid value") {
            Some((start, _)) if self.object.kind.is("Secret") => format!("{start}Invalid value"),
            _ => error.message.clone(),
        }
    }
}

/// Creates or changes the object of `step`.
pub async fn apply(client: &Client, step: &Step) -> Result<Vec<String>, String> {
    write(client, step).await.map_err(|error| step.describe(&error))
}

async fn write(client: &Client, step: &Step) -> Result<Vec<String>, ApiError> {
    let mut notes = Vec::new();
    match step.action {
        Action::Create => notes = create(client, step).await?,
        Action::Overwrite => overwrite(client, step).await?,
        Action::Rebind => rebind(client, step).await?,
        Action::Finish | Action::Keep => {}
    }
    match &step.followup {
        Some(Followup::Status(status)) => notes.extend(write_status(client, step, status).await?),
        Some(Followup::SecurityLevel(level)) => {
            update(client, step, |it| json::set(it, "/metadata/labels", ENFORCE, level.as_str()))
                .await?;
        }
        _ => {}
    }
    Ok(notes)
}

/// Returns the volume that the plan promises to the claim of `step`, until Kubernetes has bound it.
pub async fn missing_volume<'a>(
    client: &Client,
    step: &'a Step,
) -> Result<Option<&'a str>, ApiError> {
    let Some(Followup::Volume(name)) = &step.followup else { return Ok(None) };
    let claim: Json = client.get(&step.path()).await?;
    Ok((!volumes::is_bound_to(&claim, name)).then_some(name.as_str()))
}

async fn overwrite(client: &Client, step: &Step) -> Result<(), ApiError> {
    update(client, step, |live| *live = adaptation::replacement(&step.body, live)).await?;
    // The restore now manages the changed fields, and the next apply would conflict with it.
    let managers = step.deferred.as_ref().map(|it| &it.managed_fields).filter(|it| !it.is_empty());
    let Some(managers) = managers else { return Ok(()) };
    update(client, step, |live| json::set(live, "/metadata", "managedFields", managers.clone()))
        .await
}

/// Returns a note if the definition no longer accepts `status`.
async fn write_status(
    client: &Client,
    step: &Step,
    status: &Json,
) -> Result<Option<String>, ApiError> {
    let edit = |object: &mut Json| {
        for (key, value) in json::entries(status, "") {
            // After an interruption, what the operator has written since then stays.
            let is_missing = object.get("status").and_then(|it| it.get(key)).is_none();
            if is_unfinished(object) && (step.action == Action::Create || is_missing) {
                json::set(object, "/status", key, value.clone());
            }
        }
    };
    match client.update(&format!("{}/status?{WRITE_OPTIONS}", step.path()), edit).await {
        Err(error) if error.is("Invalid") || error.is("BadRequest") => {
            Ok(Some(format!("its status was rejected, and is not restored: {}", error.message)))
        }
        result => result.map(|()| None),
    }
}

async fn update(
    client: &Client,
    step: &Step,
    edit: impl Fn(&mut Json) + Sync,
) -> Result<(), ApiError> {
    // `Client::update` succeeds for an object that has been deleted in the meantime.
    client.text(&step.path()).await?;
    client.update(&format!("{}?{WRITE_OPTIONS}", step.path()), edit).await
}

async fn create(client: &Client, step: &Step) -> Result<Vec<String>, ApiError> {
    let (mut body, mut notes) = (step.body.clone(), Vec::new());
    if step.deferred.is_some() {
        json::set(&mut body, "/metadata/labels", UNFINISHED, "true");
    }
    let path = format!("{}?{WRITE_OPTIONS}", step.collection_path);
    loop {
        let Err(error) = client.write(ApiVerb::Create, &path, &body).await else {
            return Ok(notes);
        };
        if error.is("AlreadyExists") {
            // A controller creates the default account as soon as the namespace exists.
            if !is_unconfigured_account(&client.get(&step.path()).await?) {
                return Ok(vec![
                    "was created by someone else in the meantime, and is kept".to_owned(),
                ]);
            }
            let replace = |live: &mut Json| {
                *live = adaptation::replacement(&body, live);
                if step.deferred.is_some() {
                    json::set(live, "/metadata/labels", UNFINISHED, "true");
                }
            };
            return update(client, step, replace).await.map(|()| notes);
        }
        // An address may be outside this cluster's range, or have been taken since the plan.
        let is_about =
            |field: &str| step.object.kind.is("Service") && error.message.contains(field);
        if is_about("spec.clusterIP") && adaptation::release_cluster_ips(&mut body) {
            notes.push(format!("got a new cluster IP: {}", error.message));
        } else if (is_about("].nodePort") || is_about("NodePort"))
            && !adaptation::release_node_ports(&mut body, |_| true).is_empty()
        {
            notes.push(format!("got new node ports: {}", error.message));
        } else {
            return Err(error);
        }
    }
}

/// Removes the UID of the deleted claim from its volume, so that the restored claim can bind it.
async fn rebind(client: &Client, step: &Step) -> Result<(), ApiError> {
    let claim = step.body.pointer("/spec/claimRef").unwrap_or(&Json::Null);
    let reserve = |volume: &mut Json| {
        let is_free = volume.pointer("/spec/claimRef").is_none_or(|it| is_same_claim(it, claim));
        if is_free {
            volumes::reserve(volume, claim.clone());
        }
    };
    update(client, step, reserve).await?;
    let volume: Json = client.get(&step.path()).await?;
    if volume.pointer("/spec/claimRef").is_some_and(|it| is_same_claim(it, claim)) {
        Ok(())
    } else {
        Err(ApiError::other("another claim has taken it in the meantime"))
    }
}

/// Gives the object of `step` its owners and field managers, after all objects have been created.
pub async fn finish(
    client: &Client,
    discovery: &mut Discovery<'_>,
    step: &Step,
) -> Result<Vec<String>, String> {
    let Some(deferred) = &step.deferred else { return Ok(Vec::new()) };
    let (mut owners, mut notes) = (Vec::new(), Vec::new());
    for reference in &deferred.owners {
        let mut name = ObjectName::of(reference);
        name.namespace.clone_from(&step.object.namespace);
        json::text(reference, "/name").clone_into(&mut name.name);
        match find_uid(client, discovery, &mut name).await.map_err(|error| error.message)? {
            Some(uid) => {
                let mut reference = reference.clone();
                json::set(&mut reference, "", "uid", uid);
                json::set(&mut reference, "", "apiVersion", name.api_version);
                owners.push(reference);
            }
            None => notes.push(format!("is no longer owned by {name}, which does not exist")),
        }
    }
    if let Some(Followup::Limits(limits)) = &step.followup {
        let complete = |range: &mut Json| {
            if is_unfinished(range) {
                json::set(range, "/spec", "limits", limits.clone());
            }
        };
        update(client, step, complete).await.map_err(|error| error.message)?;
    }
    let edit = |object: &mut Json| {
        if !is_unfinished(object) {
            return;
        }
        json::remove(object, "/metadata/labels", &[UNFINISHED]);
        // An operator may have adopted the object already.
        let mut all = json::items(object, "/metadata/ownerReferences").to_vec();
        for owner in &owners {
            if all.iter().all(|other| other.get("uid") != owner.get("uid")) {
                all.push(owner.clone());
            }
        }
        for (key, list) in [("ownerReferences", &all), ("managedFields", &deferred.managed_fields)]
        {
            if !list.is_empty() {
                json::set(object, "/metadata", key, list.clone());
            }
        }
    };
    let path = format!("{}?{WRITE_OPTIONS}", step.path());
    client.update(&path, edit).await.map_err(|error| step.describe(&error))?;
    Ok(notes)
}

/// Returns the UID of an owner. If its version is no longer served, `name` gets one that is.
async fn find_uid(
    client: &Client,
    discovery: &mut Discovery<'_>,
    name: &mut ObjectName,
) -> Result<Option<Json>, ApiError> {
    if discovery.path(name).await?.is_none() {
        let group: Json =
            client.find(&format!("/apis/{}", escape(name.group()))).await?.unwrap_or_default();
        for version in json::items(&group, "/versions") {
            json::text(version, "/groupVersion").clone_into(&mut name.api_version);
            if discovery.path(name).await?.is_some() {
                break;
            }
        }
    }
    let Some(path) = discovery.path(name).await? else { return Ok(None) };
    let object = client.find::<Json>(&path).await?;
    Ok(object.and_then(|object| object.pointer("/metadata/uid").cloned()))
}
