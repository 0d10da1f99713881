//! Snapshots of K3s.

use super::K3s;
use crate::cluster::snapshots::endpoint::host_and_port;
use crate::cluster::snapshots::schedule::k3s_takes;
use crate::distribution::snapshots::Snapshots;

impl Snapshots for K3s {
    fn check_schedule(&self, schedule: &str) -> Result<(), String> {
        k3s_takes(schedule)
    }

    fn check_s3_endpoint(&self, endpoint: &str) -> Result<(), String> {
        host_and_port(endpoint).map(drop)
    }
}
