//! Checks whether each server can still use its data, and chooses the repair that loses the least.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_core::quorum::quorum;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_protocol::view::{Datastore, MemberView};

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::inspection::{HostInspection, Inspections};
use super::installation::{credential_faults, describe_credentials};
use super::nodes::last_failure;
use super::store::best_view;
use crate::profile::Profile;

/// The reason that a server cannot take part with its data.
enum DataFault {
    Wiped,
    Removed,
    Damaged(String),
    /// The store is intact, but a file of the cluster's CAs is not.
    Authorities(String),
}

/// Returns the problem with the data of `host`. If too few servers are intact for its advice,
/// [`cluster_repair`] replaces that.
pub(super) fn check(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
) -> Option<Problem> {
    let failure = |value, message: String| Problem::failure(Check::Data, value, message);
    if let Some(fence) = &inspection.fence {
        let message = format!("it is fenced by an operation that has not ended: {}", fence.reason);
        return Some(failure("fenced", message).advise(Remedy::up()));
    }
    let name = &host.name;
    let replace = Remedy::replace(name);
    let can_replace = cluster.servers().any(|other| other.name != *name && other.is_ready());
    Some(match data_fault(cluster, host, inspection)? {
        DataFault::Wiped => {
            let message =
                format!("{} has no data of the store: it is empty or lost", host.data_dir);
            let remedy = Remedy::up().or_if("the disk is only unmounted, mount it first");
            failure("lost", message).advise(remedy)
        }
        DataFault::Removed => {
            failure("removed", "its member was removed from the cluster".to_owned()).advise(
                Remedy::up()
                    .or_if(format!("{name} should stay out, delete it from the inventory instead")),
            )
        }
        DataFault::Damaged(reason) => {
            let remedy = if can_replace {
                replace
            } else {
                Remedy::up().then(replace).because("that needs the other servers to run")
            };
            failure("damaged", format!("its store is damaged: {reason}")).advise(remedy)
        }
        DataFault::Authorities(message) if can_replace => {
            failure("damaged", message).advise(replace)
        }
        DataFault::Authorities(message) => failure("damaged", message).advise(
            Remedy::manual(format!("copy these files to {name} from another server or a backup"))
                .then(Remedy::up())
                .or(Remedy::run("restore latest").when("there is no copy")),
        ),
    })
}

fn data_fault(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
) -> Option<DataFault> {
    if !inspection.has_store {
        return None;
    }
    if let Some(error) = &inspection.data_error {
        return Some(DataFault::Damaged(error.clone()));
    }
    let view = best_view(cluster).filter(|view| !view.members.is_empty());
    let is_own = |member: &MemberView| {
        cluster.host_of_member(member).is_some_and(|owner| owner.name == host.name)
    };
    let is_listed = view.map(|view| view.members.iter().any(is_own));
    let Some(disk) = &host.disk else {
        let was_member =
            is_listed.unwrap_or_else(|| cluster.hosts.iter().any(HostObservation::has_service));
        return (was_member && !inspection.lacks_mount()).then_some(DataFault::Wiped);
    };
    let is_current =
        view.is_some_and(|it| it.leader_id.is_some() && it.cluster_id == disk.cluster_id);
    if disk.removed || (is_current && disk.datastore == Datastore::Etcd && is_listed == Some(false))
    {
        return Some(DataFault::Removed);
    }
    let signs = Profile::of(cluster.distribution).damaged_store_messages;
    if let Some(line) = last_failure(host).filter(|line| signs.iter().any(|it| line.contains(it)))
        && inspection.file_faults.is_empty()
        && !has_started(host)
    {
        return Some(DataFault::Damaged(line.to_owned()));
    }
    let faults = credential_faults(cluster, host, inspection, true);
    (!faults.is_empty()).then(|| DataFault::Authorities(describe_credentials(&faults)))
}

/// Returns whether the node has opened its store. OpenRC calls a crashing service started, too.
fn has_started(host: &HostObservation) -> bool {
    host.service.as_ref().is_some_and(|service| service.active)
        && host.facts.as_ref().is_none_or(|facts| facts.service_manager != "openrc")
}

/// Returns the advice for a cluster that `up` cannot repair. A server that was not inspected, or
/// whose disk is not mounted, is assumed to have its data, so that no advice discards what it may hold.
pub(super) fn cluster_repair(cluster: &ClusterFacts, inspections: &Inspections) -> Option<Remedy> {
    if let Some(fence) = inspections.values().find_map(|inspection| inspection.fence.as_ref()) {
        return Some(fence.remedy());
    }
    let (mut intact, mut lost) = (0, 0);
    // `recover` judges a store by its log alone, so it could choose one that is damaged elsewhere.
    let mut preparations = Remedy::default();
    for host in cluster.servers() {
        let inspection = inspections.get(&host.name);
        match inspection.map(|it| data_fault(cluster, host, it)) {
            Some(Some(DataFault::Wiped)) => lost += 1,
            Some(Some(DataFault::Damaged(_))) => {
                lost += 1;
                preparations = preparations.then(Remedy::manual(format!(
                    "on {}, stop the service {} and move {}/server/db/etcd aside",
                    host.name, host.service_name, host.data_dir
                )));
            }
            Some(Some(DataFault::Removed)) => {}
            Some(_)
                if host.disk.is_none() && !inspection.is_some_and(HostInspection::lacks_mount) => {}
            _ => intact += 1,
        }
    }
    let members = best_view(cluster).into_iter().flat_map(|view| &view.members);
    intact += members.filter(|it| it.voter && cluster.host_of_member(it).is_none()).count();
    if lost == 0 || intact >= quorum(intact + lost) {
        return None;
    }
    let mount = "mount them and run `k3sup-rs up` instead";
    Some(if intact > 0 {
        preparations
            .then(Remedy::run("recover"))
            .because("too few servers have their data for a quorum")
            .or_if(format!("their disks are only unmounted, or they never joined, {mount}"))
    } else {
        let mut restore = Remedy::run("restore latest");
        if cluster.distribution == Distribution::Embedded
            && inspections.values().any(|it| it.data_error.is_some())
        {
            restore =
                restore.or_if("only identity.json is damaged, run `k3sup-rs recover` instead");
        }
        restore
            .because("no server has usable data")
            .or_if("the snapshots are lost too, pass a downloaded bundle instead of `latest`")
            .or_if(format!("the disks are only unmounted, or there never was a cluster, {mount}"))
    })
}
