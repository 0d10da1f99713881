//! Reports the differences between the inventory's addresses and the cluster's.

use super::finding::{Check, Finding};
use super::remedy::Remedy;
use crate::addresses::AddressPlan;

/// Returns the obstacles of `plan` or, if there are none, its changes.
pub fn address_findings(plan: &AddressPlan) -> Vec<Finding> {
    let obstacles = plan.obstacles.iter().map(|obstacle| {
        Finding::failure(Check::Identity, "address", &obstacle.message)
            .with_action(Remedy::from_hint(&obstacle.hint))
            .for_host(&obstacle.host)
    });
    let changes = plan.changes.iter().filter(|_| plan.obstacles.is_empty()).map(|change| {
        let (from, to) = (change.from, change.to);
        let message = format!("its node still has the address {from}, but should have {to}");
        let finding = if change.is_lost {
            Finding::failure(Check::Identity, "address", message)
        } else {
            Finding::warning(Check::Identity, "address", message)
        };
        finding.with_action(Remedy::up()).for_host(&change.host)
    });
    let why = "a node listens on its configured address, and the others connect to it there";
    obstacles.chain(changes).map(|finding| Finding { why, ..finding }).collect()
}
