//! Reports the differences between the inventory's addresses and the cluster's.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};

use crate::addresses::AddressPlan;

/// Returns the obstacles of `plan` or, if there are none, its changes.
pub fn address_findings(plan: &AddressPlan) -> Vec<Problem> {
    let obstacles = plan
        .obstacles
        .iter()
        .map(|obstacle| obstacle.clone().under(Check::Identity).with_value("address"));
    let changes = plan.changes.iter().filter(|_| plan.obstacles.is_empty()).map(|change| {
        let (from, to) = (change.from, change.to);
        let message = format!("its node still has the address {from}, but should have {to}");
        let finding = if change.is_lost {
            Problem::failure(Check::Identity, "address", message)
        } else {
            Problem::warning(Check::Identity, "address", message)
        };
        finding.advise(Remedy::up()).on(&change.host)
    });
    let why = "a node listens on its configured address, and the others connect to it there";
    obstacles.chain(changes).map(|finding| finding.with_impact(why)).collect()
}
