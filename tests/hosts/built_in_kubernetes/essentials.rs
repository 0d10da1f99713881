//! The steps of a cluster's life that protect data, and a drain under requests.
//!
//! `.ci/run` has time for these, but not for the whole life.

use super::cluster::{Cluster, HOSTS};
use super::{
    addons, comes_up, drains, goals, reboots, removal, reset_ends_the_pods, restores, slips,
    virtual_ip,
};
use crate::support::kubernetes::VERSION;

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn applications_and_their_data_outlast_the_main_commands() {
    let cluster = &mut Cluster::boot(VERSION, &HOSTS);
    removal::link_directories(cluster);
    virtual_ip::configure(cluster);
    comes_up(cluster);
    cluster.start_clients();
    crate::scenarios![
        slips::a_copied_inventory_changes_nothing(cluster),
        drains::a_pod_stays_with_the_files_of_its_host_path(cluster),
        reboots(cluster),
        cluster.stop_clients(),
        addons::deleting_a_claim_deletes_only_its_directory(cluster),
        goals::the_advice_on_replicas_ends_the_warning(cluster),
        restores(cluster),
        virtual_ip::serves_kubectl(cluster),
        removal::remove_keeps_the_volumes(cluster),
        reset_ends_the_pods(cluster),
    ];
}
