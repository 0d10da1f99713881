//! Snapshots of the built-in node.

use k3sup_rs_cluster::snapshots::schedule::Schedule;
use k3sup_rs_protocol::{Change, CommandSpec};
use k3sup_rs_safeguards::NodeLocation;

use super::Builtin;
use crate::distribution::snapshots::Snapshots;
use crate::snapshot::SettingError;

/// The time that saving a snapshot may take, in milliseconds.
const SAVE_TIMEOUT_MS: u64 = 900_000;

impl Snapshots for Builtin {
    fn check_schedule(&self, schedule: &str) -> Result<(), SettingError> {
        Schedule::parse(schedule).map(drop).map_err(SettingError::Schedule)
    }

    fn snapshot_metadata_dir(&self, location: &NodeLocation, _root: &str) -> String {
        format!("{}/server/db/.metadata", location.layout.data_dir)
    }

    fn save_snapshot_request(&self, location: &NodeLocation, base: &str) -> Vec<Change> {
        let (layout, server) = (&location.layout, format!("https://{}", location.supervisor));
        let command = [&layout.binary, "etcd-snapshot", "save", "--name", base];
        let target = ["--data-dir", &layout.data_dir, "--etcd-server", &server];
        let argv = command.into_iter().chain(target).map(str::to_owned).collect();
        vec![Change::Run(CommandSpec {
            argv,
            timeout_ms: SAVE_TIMEOUT_MS,
            ..CommandSpec::default()
        })]
    }
}
