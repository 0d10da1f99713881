//! Runs k3s-ansible's playbooks with Ansible on the machines of [`crate::k3s::fleet`].

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use crate::fleet::Fleet;
use crate::k3s::{SERVER_FLAGS, beside, binary_of, node_flags, version_of};
use crate::support::{prerequisites, shown};

/// Writes the air-gap files and an inventory for the fleet's groups, and returns the inventory's path.
pub fn write_inventory(fleet: &Fleet) -> PathBuf {
    let binary = binary_of(fleet);
    let installer = beside(&binary, "install.sh");
    let directory = fleet.network.dir.path();
    let airgap = directory.join("airgap");
    std::fs::create_dir(&airgap).expect("a directory");
    for (from, to) in [
        (Path::new(&binary), "k3s"),
        (Path::new(&installer), "k3s-install.sh"),
        (&directory.join("busybox.tar"), "busybox.tar"),
    ] {
        std::fs::copy(from, airgap.join(to)).expect("copied");
    }
    let hosts = |group| {
        fleet.groups[group].iter().fold(String::new(), |mut text, name| {
            let address = &fleet.machine(name).address;
            writeln!(text, "        {name}: {{ansible_host: {address}}}").expect("text");
            text
        })
    };
    let text = format!(
        "k3s_cluster:\n  children:\n    server:\n      hosts:\n{servers}    agent:\n      hosts:\n{agents}  vars:\n    \
         ansible_user: root\n    ansible_ssh_private_key_file: {key}\n    k3s_version: {version}\n    token: s3cret\n    \
         api_endpoint: {endpoint}\n    airgap_dir: {airgap}\n    extra_server_args: {flags} {SERVER_FLAGS}\n    \
         extra_agent_args: {flags}\n",
        servers = hosts("servers"),
        agents = hosts("agents"),
        key = fleet.network.key().display(),
        version = version_of(&binary),
        endpoint = fleet.machine("server1").address,
        airgap = airgap.display(),
        flags = node_flags(),
    );
    let path = directory.join("inventory.yml");
    std::fs::write(&path, text).expect("written");
    path
}

/// Creates the cluster. An old K3s takes one etcd learner at a time, so the hosts take turns.
pub fn create(fleet: &Fleet, inventory: &Path) {
    run_site(fleet, inventory, &["--forks", "1"]);
}

/// Runs `site.yml`, and asserts that it succeeds.
pub fn run_site(fleet: &Fleet, inventory: &Path, options: &[&str]) {
    let checkout = prerequisites::variable("K3SUP_TEST_K3S_ANSIBLE", "a checkout of k3s-ansible");
    let mut ansible = fleet.network.command("ansible-playbook");
    ansible.arg("playbooks/site.yml").args(options).arg("-i").arg(inventory).current_dir(checkout);
    ansible
        // The playbook adds the cluster to ~/.kube/config.
        .env("HOME", fleet.network.home())
        .env("ANSIBLE_HOST_KEY_CHECKING", "false")
        .env("ANSIBLE_SSH_COMMON_ARGS", "-o UserKnownHostsFile=/dev/null")
        // Networks share their addresses, so they must not share their connections.
        .env("ANSIBLE_SSH_CONTROL_PATH_DIR", fleet.network.dir.path().join("ssh"));
    let output = ansible.output().expect("ansible-playbook runs");
    assert!(output.status.success(), "{}", shown(&output));
}
