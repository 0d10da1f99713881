//! Snapshots of the built-in node.

use super::Builtin;
use crate::cluster::snapshots::schedule::Schedule;
use crate::distribution::snapshots::Snapshots;

impl Snapshots for Builtin {
    fn check_schedule(&self, schedule: &str) -> Result<(), String> {
        Schedule::parse(schedule).map(drop)
    }

    fn check_s3_endpoint(&self, _endpoint: &str) -> Result<(), String> {
        Ok(())
    }
}
