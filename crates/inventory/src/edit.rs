//! Simulates inventory edits: removing a host, and changing its address.

use std::sync::Arc;

use k3sup_rs_template::Var;

use super::connection::Connection;
use super::model::Inventory;

/// Returns whether `name` is an extra variable. [`Inventory::extra`] lacks those that have been normalized.
pub fn has_extra(inventory: &Inventory, name: &str) -> bool {
    let is_given = inventory.origin.as_ref().is_some_and(|it| it.sources.extra.contains_key(name));
    is_given || inventory.extra.contains_key(name)
}

impl Inventory {
    /// Returns the inventory without the host `name`.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.hosts.retain(|host| host.name != name);
        for hosts in self.groups.values_mut() {
            hosts.retain(|host| host != name);
        }
        self
    }

    /// Returns the inventory with the host `name` at another address.
    ///
    /// # Errors
    /// Fails if the host sets `node_ip` separately from its connection address, or uses a local
    /// connection.
    pub fn moved(mut self, name: &str, address: &str) -> Result<Self, String> {
        let Some(host) = self.hosts.iter_mut().find(|host| host.name == name) else {
            return Err(format!("{name} is not in the inventory"));
        };
        if let Some(mark) = host.marks.get("node_ip") {
            return Err(format!(
                "{mark}: {name} sets node_ip, so its address must be changed in the \
                     inventory: change it there, along with ansible_host"
            ));
        }
        match &mut host.connection {
            Connection::Ssh(ssh) => address.clone_into(&mut ssh.address),
            Connection::Lab { address: lab_address } => {
                *lab_address =
                    address.parse().map_err(|_| format!("{address} is not a loopback address"))?;
            }
            Connection::Container(container) => address.clone_into(&mut container.name),
            Connection::Local => {
                return Err(format!("cannot change the address of {name}: it is the control node"));
            }
        }
        host.vars.set("ansible_host", Var::Plain(address.into()));
        if host.vars.get("ansible_ssh_host").is_some() {
            host.vars.set("ansible_ssh_host", Var::Plain(address.into()));
        }
        Ok(self)
    }

    /// Sets an extra variable, as if it had been given on the command line.
    pub fn set_extra(&mut self, name: &str, value: impl Into<serde_json::Value>) {
        let mut extra = self.extra.as_ref().clone();
        extra.insert(name.to_owned(), Var::Plain(value.into()));
        self.extra = Arc::new(extra);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn hosts_can_be_removed_moved_and_located() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("inventory.yaml");
        let text = "all:\n  children:\n    servers:\n      hosts:\n        server1: {ansible_host: 10.0.0.1}\n        server2:\n          ansible_host: 10.0.0.2\n";
        std::fs::write(&path, text).unwrap();
        let inventory = Inventory::load(&path, BTreeMap::default()).unwrap();
        let mentions = inventory.mentions_of("server2");
        assert_eq!(mentions.len(), 1);
        assert_eq!((mentions[0].line, mentions[0].text.as_str()), (6, "server2:"));
        let moved = inventory.clone().moved("server2", "10.0.0.9").unwrap();
        let host = moved.host("server2").unwrap();
        assert_matches!(host.connection(), Connection::Ssh(ssh) if ssh.address == "10.0.0.9");
        let less = inventory.without("server2");
        assert!(less.host("server2").is_none());
        assert_eq!(less.groups["servers"], ["server1"]);
    }
}
