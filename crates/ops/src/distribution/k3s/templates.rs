//! The templates of K3s.

use k3sup_rs_distribution::network::NodeNetwork;
use k3sup_rs_inventory::Host;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::Engine;

use super::K3s;
use crate::distribution::templates::Templates;
use crate::render::HostFile;

impl Templates for K3s {
    fn template(&self, file: HostFile, role: Option<Role>) -> String {
        let node = if role == Some(Role::Agent) { "agent" } else { "server" };
        match file {
            HostFile::Systemd => "k3s/k3s.service.j2".to_owned(),
            HostFile::Openrc => "k3s/k3s.openrc.j2".to_owned(),
            HostFile::Config => format!("k3s/{node}.yaml.j2"),
            _ => file.template(role),
        }
    }

    fn render_notes(&self, file: HostFile, host: &Host) -> Vec<&'static str> {
        let mut notes = Vec::new();
        if file == HostFile::CloudInit && host.vars.get("k3s_version").is_none() {
            notes.push(
                "note: `k3s_version` is not set: on first boot the machine installs the \
                 newest release of its channel, which may be newer than the servers",
            );
        }
        if matches!(file, HostFile::Config | HostFile::CloudInit | HostFile::K3os)
            && may_need_flannel_interface(host)
        {
            notes.push(
                "warning: `flannel-iface` is left out, because only the host knows which interface has the \
                 node's address; unless that is the interface of the default route, set it in `config`",
            );
        }
        notes
    }
}

/// Returns whether the node's address is not its SSH address, and flannel has no interface set.
fn may_need_flannel_interface(host: &Host) -> bool {
    let settings = host.settings();
    let ssh_address = settings.ansible_host().unwrap_or_else(|| host.name.clone());
    let node_ip = NodeNetwork::known(&Engine::new(), &host.vars).node_ip;
    node_ip.is_some_and(|address| address != ssh_address)
        && settings.flannel_iface().is_none()
        && settings.flannel_backend().is_none_or(|backend| backend != "none")
}
