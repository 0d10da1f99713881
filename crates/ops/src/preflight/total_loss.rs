//! Predicts what `restore latest` would bring back after the loss of every machine.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_template::Engine;
use k3sup_rs_volumes::{BackupChoice, Volume};

use crate::journal::now_unix_s;
use crate::snapshot::reader::SnapshotReader;
use crate::snapshot::s3_probe::S3ProbeResult;
use crate::snapshot::{SnapshotAccess, latest_in_s3, settings, token};
use crate::token::LocalTokens;
use crate::volume::exposure::OwnAddresses;
use crate::volume::forecast::{Forecast, Prospect};
use crate::volume::placement::Placement;
use crate::volume::report::AfterLoss;
use crate::{Context, cluster_state, units};

/// What a total loss would leave, and what the user can do about the rest.
#[derive(Default)]
pub(super) struct Prediction {
    pub(super) summary: String,
    pub(super) risks: Vec<Problem>,
}

/// Reports a reason why an existing backup or snapshot would not come back.
fn risk(message: String, remedy: Remedy) -> Problem {
    Problem::warning(Check::Snapshots, "not off-site", message).advise(remedy)
}

/// The running cluster's volumes and repositories.
pub(super) struct Volumes<'a> {
    pub(super) placement: &'a Placement,
    pub(super) after_loss: AfterLoss,
}

fn age(time: u64) -> String {
    units::age(now_unix_s().saturating_sub(time))
}

impl Prediction {
    /// `volumes` is `None` if the API does not list them.
    pub(super) async fn new(
        context: &Context,
        inventory: &Inventory,
        bucket: Option<&S3ProbeResult>,
        own: &OwnAddresses,
        volumes: Option<Volumes<'_>>,
    ) -> Self {
        let mut prediction = Self::default();
        let mut snapshot = prediction.find_snapshot(inventory, bucket, own);
        let mut contents = None;
        let repositories = volumes.iter().flat_map(|it| &it.after_loss.repositories);
        // The download is worth its time only if there are backups whose claims it may lack.
        if let (Ok(view), true) =
            (&snapshot, repositories.flat_map(|it| &it.backups).flatten().next().is_some())
        {
            snapshot = match Box::pin(read(context, inventory, view)).await {
                Ok((view, placement)) => {
                    contents = Some(placement);
                    Ok(view)
                }
                Err(failure) => Err(prediction.refute(
                    format!("this machine cannot read the newest snapshot in S3, as a restore would: {}", failure.message),
                    Remedy::manual("remove the cause").then(Remedy::run("snapshot rehearse --from s3")),
                )),
            };
        }
        let objects = snapshot.and_then(|view| prediction.describe_token(inventory, &view));
        let files = match volumes {
            None => "; the volumes are unknown".to_owned(),
            Some(it) => prediction.describe_files(
                inventory,
                &it,
                contents.as_ref().filter(|_| objects.is_ok()),
            ),
        };
        let (Ok(objects) | Err(objects)) = objects;
        prediction.summary =
            format!("If all servers and this machine were lost now: {objects}{files}.");
        prediction
    }

    /// Notes a risk, and returns its `message`.
    fn refute(&mut self, message: String, remedy: Remedy) -> String {
        self.risks.push(risk(message.clone(), remedy));
        message
    }

    /// Returns the newest snapshot that outlasts the hosts, or says why there is none.
    fn find_snapshot(
        &mut self,
        inventory: &Inventory,
        bucket: Option<&S3ProbeResult>,
        own: &OwnAddresses,
    ) -> Result<SnapshotView, String> {
        const NONE: &str = "no snapshot is in S3, so only a bundle that you keep elsewhere could be restored, with its key";
        let Some(bucket) = bucket.filter(|it| it.failure.is_none()) else {
            let secret =
                inventory.servers().find_map(|server| server.settings().s3_config_secret());
            return Err(match secret {
                Some(name) => format!(
                    "a restore would need the settings of S3, which only the cluster's Secret {name} has"
                ),
                None if settings(inventory).is_ok_and(|it| it.s3.is_some()) => {
                    format!(
                        "a restore would need {} and a snapshot in S3, which was not listed",
                        token_place(inventory)
                    )
                }
                None => NONE.to_owned(),
            });
        };
        // The hosts of a lab share the loopback addresses with whatever else runs on this machine.
        let is_in_lab = inventory
            .servers()
            .all(|it| configured_address(&Engine::new(), &it.name, &it.vars).starts_with("127."));
        if let Some(owner) = own.owner_of(&bucket.server).filter(|_| !is_in_lab) {
            return Err(self.refute(
                format!(
                    "the snapshots in S3 would be lost too, because {} is {owner}",
                    bucket.server.name
                ),
                Remedy::manual("move `snapshot.s3` to storage outside the cluster")
                    .then(Remedy::up()),
            ));
        }
        latest_in_s3(&bucket.snapshots).ok_or_else(|| NONE.to_owned())
    }

    fn describe_token(
        &mut self,
        inventory: &Inventory,
        view: &SnapshotView,
    ) -> Result<String, String> {
        let tokens = LocalTokens::new(inventory, true).and_then(|it| it.all()).unwrap_or_default();
        if !tokens.iter().any(|it| token::opens(view, &it.password)) {
            return Err(self.refute(
                "the newest snapshot in S3 needs a token that neither the inventory nor this machine has".to_owned(),
                // The snapshot may predate a rotation, and only the current token is stored.
                Remedy::run("snapshot save")
                    .then(Remedy::run("snapshot rehearse --from s3").which("stores the servers' token"))
                    .then(Remedy::manual("keep a copy of it")),
            ));
        }
        let (age, token) = (age(view.created_unix_s), token_place(inventory));
        Ok(format!("a snapshot in S3 ({age} old) could be restored with the inventory and {token}"))
    }

    /// Counts the volumes that would return with `snapshot`.
    fn describe_files(
        &mut self,
        inventory: &Inventory,
        volumes: &Volumes<'_>,
        snapshot: Option<&Placement>,
    ) -> String {
        let AfterLoss { repositories, exposures, mounts } = &volumes.after_loss;
        self.risks.extend(exposures.iter().map(|exposure| {
            let message = format!(
                "{}, so its backups would not be restored after a total loss",
                exposure.reason
            );
            let declare =
                "a new host would reach it all the same, set `volume_backup.off_site: true`";
            risk(
                message,
                Remedy::manual(exposure.remedy.to_string()).then(Remedy::up()).or_if(declare),
            )
        }));
        let backup_times = |placement| -> Vec<(&Volume, u64)> {
            let forecast = Forecast::new(
                &inventory.cluster_name,
                placement,
                repositories,
                &BackupChoice::Newest,
            );
            let times = forecast.volumes.into_iter().filter_map(|(volume, prospect)| {
                let Prospect::Restored(all) = prospect else { return None };
                Some((volume, all.iter().map(|it| it.backup.created_unix_s).min()?))
            });
            times.collect()
        };
        let restored = snapshot.map_or_default(backup_times);
        let (mut reached, mut stranded) = (Vec::new(), Vec::new());
        for (volume, _) in backup_times(volumes.placement) {
            match restored.iter().find(|(it, _)| it.name == volume.name && it.claim == volume.claim)
            {
                Some((_, time)) => reached.push(*time),
                None => stranded.push(volume),
            }
        }
        for volume in stranded.iter().filter(|_| snapshot.is_some()) {
            self.refute(
                format!(
                    "volume {} has a backup, but the newest snapshot in S3 does not have its claim",
                    volume.claim
                ),
                Remedy::run("snapshot save"),
            );
        }
        let total = volumes.placement.volumes.iter().filter(|it| it.is_local_and_bound()).count();
        let needs =
            mounts.iter().map(|it| format!(" and the mount {it}")).collect::<Vec<_>>().concat();
        match reached.iter().copied().min() {
            _ if total == 0 => String::new(),
            Some(oldest) => format!(
                "; {} of {total} local volumes have a backup that it would restore (up to {} old), which needs `volume_backup.password`{needs}",
                reached.len(),
                age(oldest)
            ),
            None if snapshot.is_none() && !stranded.is_empty() => format!(
                "; the backups of {} local volumes would be restored only with a snapshot that has their claims",
                stranded.len()
            ),
            None => format!(
                "; none of the {total} local volumes has a backup that a restore would reach (docs/operations/volumes.md)"
            ),
        }
    }
}

fn token_place(inventory: &Inventory) -> String {
    if inventory.token.is_some() {
        return "its `token`".to_owned();
    }
    let file = cluster_state::token_file(&inventory.cluster_name).unwrap_or_default();
    format!("a copy of {}", file.display())
}

/// Downloads and verifies a snapshot in S3, and returns its volumes.
async fn read(
    context: &Context,
    inventory: &Inventory,
    view: &SnapshotView,
) -> Result<(SnapshotView, Placement), Failure> {
    let mut reader = SnapshotReader::new(context, &SnapshotAccess::default(), &[])?
        .with_inventory(inventory)
        .without_server_tokens();
    let file = reader.fetch(&view.location).await?;
    let placement = Placement::of_snapshot(&reader.open(&file)?.contents)?;
    Ok((SnapshotView { created_unix_s: view.created_unix_s, ..file.view.clone() }, placement))
}
