//! `k3sup-rs render`: renders a file for a host without contacting the host.

use std::path::PathBuf;

use clap::ValueEnum;
use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::inventory_source::DEFAULT_INVENTORY;
use k3sup_rs_ops::render::{HostFile, RenderRequest, render_with_current_token};
use k3sup_rs_ops::{Context, RunOptions};

use super::inventory::InventoryArgs;
use super::observer::Terminal;
use super::output;

/// Arguments of `render`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs render haproxy -i inventory.yaml
  k3sup-rs render keepalived -i inventory.yaml --host lb2 -e loadbalancer_interface=eth1
  k3sup-rs render config -i inventory.yaml --host server1
  k3sup-rs render cloud-init -i inventory.yaml --host agent7 --with-token > user-data

The host is not inspected, so it is assumed to run Debian with systemd and to have no data yet.
Override these facts with -e, for example `-e ansible_os_family=Alpine`.")]
pub(crate) struct Args {
    /// File to render
    what: RenderTarget,
    #[command(flatten)]
    inventory: InventoryArgs,
    /// Host to render for; optional if only one host applies
    #[arg(long)]
    host: Option<String>,
    /// Include the token and other secrets in the output; the token is read from the servers
    #[arg(long)]
    with_token: bool,
    /// For cloud-init and k3os: initialize the cluster on this server instead of joining it
    #[arg(long)]
    first: bool,
    /// Directory of templates that override the built-in ones
    #[arg(long, value_name = "DIR", value_parser = super::options::existing_directory())]
    playbook_dir: Option<PathBuf>,
}

/// The files that can be rendered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum RenderTarget {
    /// HAProxy's configuration on a load balancer
    Haproxy,
    /// keepalived's configuration on a load balancer
    Keepalived,
    /// nginx's configuration on a load balancer
    Nginx,
    /// kube-vip's manifest, for K3s
    KubeVip,
    /// The manifest of the jobs that monitor K3s's snapshots
    SnapshotMonitor,
    /// The node's systemd unit
    Systemd,
    /// The node's OpenRC init script
    Openrc,
    /// The node's config.yaml
    Config,
    /// User data for a machine that joins automatically on first boot
    CloudInit,
    /// The equivalent user data for k3OS
    K3os,
}

impl RenderTarget {
    fn file(self) -> HostFile {
        match self {
            Self::Haproxy => HostFile::Haproxy,
            Self::Keepalived => HostFile::Keepalived,
            Self::Nginx => HostFile::Nginx,
            Self::KubeVip => HostFile::KubeVip,
            Self::SnapshotMonitor => HostFile::SnapshotMonitor,
            Self::Systemd => HostFile::Systemd,
            Self::Openrc => HostFile::Openrc,
            Self::Config => HostFile::Config,
            Self::CloudInit => HostFile::CloudInit,
            Self::K3os => HostFile::K3os,
        }
    }
}

/// Prints the file.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let inventory = args.inventory.load()?;
    let mut options = RunOptions::new(DEFAULT_INVENTORY);
    options.playbook_dir.clone_from(&args.playbook_dir);
    let request = RenderRequest {
        file: args.what.file(),
        host: args.host.clone(),
        with_token: args.with_token,
        first: args.first,
    };
    let context = Context::new(options, Terminal::default());
    super::block_on(async {
        let text = render_with_current_token(&context, inventory, &request).await?;
        output::write_all(text.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_name_files_as_the_command_line_does() {
        for what in RenderTarget::value_variants() {
            assert_eq!(what.to_possible_value().unwrap().get_name(), what.file().name());
        }
    }
}
