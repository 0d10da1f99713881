//! Human-readable descriptions of changes, without secrets.

use k3sup_rs_protocol::{ApiAction, Change, FileContent, PackageAction};

/// Describes `change` as a verb phrase that can follow "would".
pub fn describe(change: &Change) -> String {
    match change {
        Change::PutFile { path, content, mode, .. } => {
            let content_summary = match content {
                FileContent::Bytes(bytes) => format!("{} bytes", bytes.len()),
                FileContent::Secret(_) => "a secret".to_owned(),
                FileContent::CopyOf { path, .. } => format!("a copy of {path}"),
                FileContent::Local { path, size, .. } => format!("{path} ({size} bytes)"),
            };
            format!("write {content_summary} to {path} (mode {mode:04o})")
        }
        Change::PutFileOrOverwrite(change) => describe(change),
        Change::Inspect { path } => format!("inspect {path}"),
        Change::MakeDirectory { path, mode, .. } => {
            format!("create {path} (mode {:04o})", mode & 0o7777)
        }
        Change::Link { path, target } => format!("link {path} to {target}"),
        Change::SetAttributes { path, .. } => format!("set the mode and owner of {path}"),
        Change::Remove { path } => format!("remove {path}"),
        Change::UnpackSnapshot { path, to } => format!("unpack {path} to {to}"),
        Change::BumpSnapshot { path, to, revision } => {
            format!("copy {path} to {to} with revision {revision}")
        }
        Change::Move { from, to } => format!("move {from} to {to}"),
        Change::Run(command) => describe_command(&command.argv),
        Change::Service { name, action, .. } => format!("{} {name}", action.verb()),
        Change::ReloadUnits => "reload the service units".to_owned(),
        Change::HardLink { path, target } => format!("hard-link {path} to {target}"),
        Change::SetTimes { path, .. } => format!("set the timestamps of {path}"),
        Change::Http(request) => match &request.save {
            Some(save) => format!("download {} to {}", request.url, save.path),
            None => format!("send a {} request to {}", request.method, request.url),
        },
        Change::Packages { names, action: PackageAction::Install, .. } => {
            format!("install {}", names.join(", "))
        }
        Change::Packages { names, action: PackageAction::Remove, .. } => {
            format!("remove the packages {}", names.join(", "))
        }
        Change::RemoveMember { member_id, .. } => format!("remove the member {member_id}"),
        Change::RemoveK3sMember { member, .. } => {
            format!("remove the member {member} and its node")
        }
        Change::ForgetNode { name, .. } => format!("remove the node {name}"),
        Change::HandOver { .. } | Change::HandOverK3s { .. } => "transfer leadership".to_owned(),
        Change::RotateK3sToken { .. } => "rotate the cluster token".to_owned(),
        Change::Kubernetes { action, .. } => describe_api_action(action),
        Change::MakeK3sAuthorities { path, .. } => format!("generate new CAs in {path}"),
        Change::SaveK3sSnapshot { base, .. } => format!("save the snapshot {base}"),
        Change::DeleteK3sSnapshot { name, .. } => format!("delete the local snapshot {name}"),
        Change::MaintainStore { .. } => "free space in the store".to_owned(),
        Change::RemoveEmptyDirectory { path } => format!("remove {path} if it is empty"),
        Change::SetK3sPeerUrl { url, .. } => format!("set the member's peer URL to {url}"),
        Change::Require(_) => "compare the host with what was read".to_owned(),
        Change::Lock { path, .. } => format!("take the lock {path}"),
        Change::Unlock { path, .. } => format!("release the lock {path}"),
    }
}

fn describe_command(argv: &[String]) -> String {
    match argv {
        // Unlike the line of a `shell` task, a module's own script has arguments. They say enough.
        [shell, flag, script, arguments @ ..]
            if flag == "-c" && script.starts_with('\n') && !arguments.is_empty() =>
        {
            format!("run {shell} -c … {}", shell_words::join(arguments))
        }
        _ => format!("run {}", shell_words::join(argv)),
    }
}

fn describe_api_action(action: &ApiAction) -> String {
    match action {
        ApiAction::Send(request) => format!("write {}", request.path),
        ApiAction::StartMaintenance(maintenance) if maintenance.drain.is_some() => {
            format!("drain the node {}", maintenance.node)
        }
        ApiAction::StartMaintenance(maintenance) => {
            format!("record the ready pods of the node {}", maintenance.node)
        }
        ApiAction::FinishMaintenance { node, .. } => format!("return the node {node} to service"),
        ApiAction::SetNodeMetadata(_) => "set the labels and taints of nodes".to_owned(),
        ApiAction::ApplyManifestSet { .. } => "apply the manifests".to_owned(),
        ApiAction::Delete(path) => format!("delete {path}"),
        ApiAction::ProbePods { nodes, .. } => format!("start a pod on {}", nodes.join(", ")),
        _ => "change Kubernetes objects".to_owned(),
    }
}
