//! Snapshots of K3s.

use k3sup_rs_cluster::snapshots::endpoint::host_and_port;
use k3sup_rs_cluster::snapshots::schedule::check_k3s_schedule;
use k3sup_rs_protocol::Change;
use k3sup_rs_safeguards::NodeLocation;

use super::K3s;
use crate::distribution::snapshots::Snapshots;
use crate::snapshot::SettingError;

impl Snapshots for K3s {
    fn check_schedule(&self, schedule: &str) -> Result<(), SettingError> {
        check_k3s_schedule(schedule).map_err(SettingError::Schedule)
    }

    fn check_s3_endpoint(&self, endpoint: &str) -> Result<(), SettingError> {
        host_and_port(endpoint).map(drop).map_err(SettingError::S3)
    }

    fn snapshot_metadata_dir(&self, _location: &NodeLocation, root: &str) -> String {
        // K3s reads the metadata next to its snapshots, and has a format of its own for it.
        format!("{root}/var/lib/k3sup-rs/snapshots")
    }

    fn save_snapshot_request(&self, location: &NodeLocation, base: &str) -> Vec<Change> {
        let save = |node| Change::SaveK3sSnapshot { node, base: base.to_owned() };
        location.k3s.clone().map(save).into_iter().collect()
    }

    fn forget_snapshot_request(&self, location: &NodeLocation, name: &str) -> Option<Change> {
        location.k3s.clone().map(|node| Change::DeleteK3sSnapshot { node, name: name.to_owned() })
    }
}
