//! Selects the snapshot to restore: a file on the control node, an S3 object, a name on a server,
//! or the newest one.

use std::path::Path;

use futures::future::OptionFuture;
use k3sup_rs_cluster::snapshots::is_safety_snapshot;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_node::node::snapshots::s3::Bucket;
use k3sup_rs_protocol::snapshots::SnapshotView;

use super::RestoreRequest;
use super::check::UNTOUCHED;
use super::job::RestoreJob;
use super::server::RestoreServer;
use super::servers::RestoreServers;
use crate::snapshot::file::SnapshotFile;
use crate::snapshot::lineage::Lineage;
use crate::snapshot::reader::describe_time;
use crate::snapshot::s3_folder::S3Folder;
use crate::snapshot::selection::{Candidate, describe_request, is_match, require_latest, select};
use crate::snapshot::stores::parse_s3_path;
use crate::volume::placement::Placement;
use crate::{failures, units};

/// A snapshot that was read and verified in full.
pub(super) struct SelectedSnapshot {
    /// The name or path that the user requested.
    pub(super) requested: String,
    /// The snapshot's metadata.
    pub(super) view: SnapshotView,
    /// The path on the server that is restored first.
    pub(super) path: String,
    /// The copy on the control node, if it comes from there or from S3.
    pub(super) local: Option<SnapshotFile>,
    /// Its volumes, once they have been read.
    pub(super) volumes: Placement,
}

impl SelectedSnapshot {
    /// Returns the time since it was taken, if that is recorded.
    pub(super) fn age(&self) -> Option<String> {
        let taken = Some(self.view.created_unix_s).filter(|it| *it > 0)?;
        Some(units::age(crate::journal::now_unix_s().saturating_sub(taken)))
    }

    pub(super) fn describe(&self) -> String {
        let cluster = match self.view.cluster_id.as_str() {
            "" => String::new(),
            id => format!(" of cluster {id},"),
        };
        format!(
            "snapshot {}: revision {}, {} keys,{cluster} {} ({}), verified",
            self.view.name,
            self.view.revision,
            self.view.keys.unwrap_or(0),
            describe_time(self.view.created_unix_s),
            units::bytes(self.view.bytes),
        )
    }
}

fn bad_input(message: impl Into<String>) -> Failure {
    Failure::new(ExitCode::BadInput, message).hint(UNTOUCHED)
}

/// Finds and verifies the snapshot, and returns it with the server that is restored first.
pub(super) async fn choose(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    request: &RestoreRequest,
    lineage: &Lineage,
) -> Result<(SelectedSnapshot, String), Failure> {
    let RestoreRequest { snapshot: requested_name, first_server, key, .. } = request;
    let preferred_server = first_server.as_deref();
    let is_usable = |server: &&RestoreServer| {
        !job.is_left_out(&server.name) && job.distribution.runs_store(server)
    };
    let first_usable = servers.connected.iter().find(is_usable).map(|server| server.name.clone());
    let first = preferred_server.map(str::to_owned).or(first_usable);
    let first =
        first.ok_or_else(|| Failure::new(ExitCode::Unreachable, "no server can be reached"))?;
    if job.inventory.servers().all(|host| host.name != first) || job.is_left_out(&first) {
        return Err(bad_input(format!("{first} is not a server that takes part in the restore")));
    }
    let from_file = |file: Result<SnapshotFile, Failure>| {
        let file = file.map_err(|failure| failure.hint(UNTOUCHED))?;
        file.check_name()
            .map_err(|failure| failures::prefixed(requested_name, failure).hint(UNTOUCHED))?;
        let snapshot = validated(job, requested_name, file.view.clone())?;
        Ok((SelectedSnapshot { local: Some(file), ..snapshot }, first))
    };
    if Path::new(requested_name).is_file() {
        return from_file(SnapshotFile::open(job.context, requested_name, key));
    }
    if key.is_given() {
        return Err(bad_input(format!(
            "--passphrase-file and --identity decrypt a bundle on the control node, but \
                 there is no file {requested_name}"
        )));
    }
    if let Some(path) = requested_name.strip_prefix("s3://") {
        let (bucket, name) = parse_s3_path(&job.snapshots, path)?;
        return from_file(SnapshotFile::from_s3(&bucket, name).await);
    }
    let folder = S3Folder::of(&job.snapshots, servers.connected.iter().map(|it| &it.facts));
    let bucket = OptionFuture::from(folder.as_ref().map(S3Folder::open)).await.transpose();
    let bucket = bucket.map_err(|error| bad_input(chain(&error)))?;
    match find_snapshot(job, servers, bucket.as_ref(), requested_name, preferred_server, lineage)
        .await?
    {
        SnapshotLocation::InS3(name) => {
            let bucket = bucket.ok_or_else(|| bad_input("S3 is not configured"))?;
            from_file(SnapshotFile::from_s3(&bucket, &name).await)
        }
        SnapshotLocation::OnServer(server, path) => {
            let Some(view) = servers.get(&server)?.client.verify_snapshot(path.clone()).await?
            else {
                return Err(bad_input(format!("{server}: {path} no longer exists")));
            };
            Ok((SelectedSnapshot { path, ..validated(job, requested_name, view)? }, server))
        }
    }
}

/// Rejects a snapshot that is damaged or in an unsupported format. The caller adds its location.
fn validated(
    job: &RestoreJob<'_>,
    requested: &str,
    view: SnapshotView,
) -> Result<SelectedSnapshot, Failure> {
    if let Some(problem) = &view.problem {
        let message = format!("snapshot {} cannot be used: {problem}", view.name);
        return Err(Failure::new(ExitCode::BadInput, message)
            .hint(list_snapshots())
            .hint(UNTOUCHED));
    }
    job.distribution.check_snapshot_format(&view).map_err(|failure| failure.hint(UNTOUCHED))?;
    let (requested, volumes) = (requested.to_owned(), Placement::default());
    Ok(SelectedSnapshot { requested, view, path: String::new(), local: None, volumes })
}

/// The location of a snapshot.
#[derive(Clone)]
enum SnapshotLocation {
    /// On this server, at this path.
    OnServer(String, String),
    /// In S3, under this name.
    InS3(String),
}

impl Candidate for (SnapshotView, SnapshotLocation) {
    fn view(&self) -> &SnapshotView {
        &self.0
    }

    fn is_in_s3(&self) -> bool {
        matches!(self.1, SnapshotLocation::InS3(_))
    }
}

/// Finds the newest snapshot that matches `requested_name`, preferring a copy on a server to one in
/// S3.
async fn find_snapshot(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    bucket: Option<&Bucket>,
    requested_name: &str,
    preferred_server: Option<&str>,
    lineage: &Lineage,
) -> Result<SnapshotLocation, Failure> {
    let mut candidates: Vec<(SnapshotView, SnapshotLocation)> = Vec::new();
    let mut searched = Vec::new();
    for server in &mut servers.connected {
        if job.is_left_out(&server.name)
            || preferred_server.is_some_and(|preferred_server| preferred_server != server.name)
        {
            continue;
        }
        searched.push(server.name.clone());
        let dir = job.snapshot_dir(server);
        let metadata = server.snapshot_metadata_dir();
        for view in server.client.list_snapshots(dir.clone(), metadata).await? {
            let path = format!("{dir}/{}", view.name);
            candidates.push((view, SnapshotLocation::OnServer(server.name.clone(), path)));
        }
    }
    let (mut s3_note, mut unlisted) = (String::new(), Vec::new());
    match bucket.map(Bucket::list) {
        None => {}
        Some(list) => match list.await {
            Ok(views) => {
                searched.push("S3".to_owned());
                candidates.extend(
                    views.into_iter().map(|view| (view.clone(), SnapshotLocation::InS3(view.name))),
                );
            }
            // An S3 failure is not fatal if a server has the named snapshot.
            Err(error) => {
                s3_note = format!(" (cannot list S3: {})", chain(&error));
                unlisted.push(chain(&error));
            }
        },
    }
    let is_foreign = |it: &mut (SnapshotView, SnapshotLocation)| {
        requested_name == "latest" && it.is_in_s3() && lineage.is_foreign(it.view())
    };
    let is_requested = |view: &SnapshotView| is_match(requested_name, view);
    let foreign = candidates.extract_if(.., is_foreign).map(|(view, _)| view);
    if let Some(other) = foreign.filter(is_requested).max_by_key(|it| it.created_unix_s) {
        s3_note = format!(" (S3 has {} of another cluster; name it to restore it)", other.name);
    }
    let Some((newest, location)) = select(requested_name, candidates.iter(), &unlisted)? else {
        let has_all_servers = job.inventory.servers().all(|it| searched.contains(&it.name));
        let mut skipped = servers.connected.iter().filter(|it| !searched.contains(&it.name));
        let advice = if skipped.any(|it| !job.is_left_out(&it.name)) {
            Remedy::manual("omit --to").to("search the other servers too")
        } else if requested_name == "latest" && s3_note.is_empty() {
            advise_without_latest(&candidates, has_all_servers)
        } else {
            list_snapshots()
        };
        let nor_file =
            if requested_name == "latest" { "" } else { ", and no local file of that name" };
        let message = format!(
            "there is no snapshot {}{nor_file}; these locations were searched: {}{s3_note}",
            describe_request(requested_name),
            searched.join(", ")
        );
        return Err(Failure::new(ExitCode::BadInput, message).hint(advice).hint(UNTOUCHED));
    };
    let views: Vec<_> = candidates.iter().map(|it| it.0.clone()).filter(is_requested).collect();
    if let Some(other) = lineage.alternative(newest, &views).filter(|_| requested_name == "latest")
    {
        let doubt = format!(
            "S3 has snapshots of several clusters, such as a drill, or one from before and after a restore: the newest are {} of {}, and {} of {}",
            newest.name, newest.cluster_id, other.name, other.cluster_id
        );
        require_latest(&newest.name, &[doubt])?;
    }
    Ok(location.clone())
}

/// Advises a user for whom `latest` selects none of `snapshots`. `is_complete` is false if a server was not searched.
fn advise_without_latest(
    snapshots: &[(SnapshotView, SnapshotLocation)],
    is_complete: bool,
) -> Remedy {
    let on_servers = snapshots.iter().filter(|it| !it.is_in_s3()).map(Candidate::view);
    let is_safety = |it: &&SnapshotView| it.problem.is_none() && is_safety_snapshot(&it.name);
    match on_servers.filter(is_safety).max_by_key(|it| it.created_unix_s) {
        Some(newest) => Remedy::manual(format!("name {} instead", newest.name))
            .because("`latest` skips the snapshots that commands save before a change")
            .to("restore the newest safety snapshot"),
        None if !snapshots.is_empty() => list_snapshots(),
        None if is_complete => Remedy::run("snapshot save")
            .to("take a first snapshot")
            .or_if("you keep a copy elsewhere, name its file instead of `latest`"),
        None => Remedy::manual("name the file of a snapshot instead of `latest`")
            .when("you keep a copy elsewhere"),
    }
}

fn list_snapshots() -> Remedy {
    Remedy::run("snapshot ls").which("lists the snapshots that you can name instead")
}
