//! `k3sup-rs kubeconfig`: fetches the administrator's credentials, or issues personal ones, and merges them
//! into the user's kubeconfig.

use std::path::{Path, PathBuf};

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::kubeconfig::{self, KubeconfigRequest, to_yaml};

use super::output::{self, Format};
use super::target::Target;

/// Arguments of `kubeconfig`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs kubeconfig -i inventory.yaml            merge into ~/.kube/config
  k3sup-rs kubeconfig -i inventory.yaml --switch   merge and switch to the new context
  k3sup-rs kubeconfig -i inventory.yaml --print    print without merging
  k3sup-rs kubeconfig --user ana --file ana.yaml   issue a credential for one of `cluster_users`
  k3sup-rs kubeconfig --user ana --replace         the same, and revoke her earlier ones

This cluster's context gets the new address, CA and credentials. The file keeps its other entries,
its owner and links, but not its comments. If all users could read it, it becomes private. The
previous contents are backed up next to it, readable only by you.")]
pub(crate) struct Args {
    /// Cluster options
    #[command(flatten)]
    target: Target,
    /// Issue a credential for this one of `cluster_users`, instead of fetching the administrator's
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Revoke the user's earlier credentials
    #[arg(long, requires = "user")]
    replace: bool,
    /// Name for the context, cluster and user entries [default: the cluster name, after that of --user]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// API server URL [default: `api_endpoint` or the load balancer, otherwise the server]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// File to merge into [default: the files in $KUBECONFIG, otherwise ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Switch to the new context
    #[arg(long)]
    switch: bool,
    /// Print the kubeconfig instead of merging it
    #[arg(long, conflicts_with_all = ["file", "switch"])]
    print: bool,
}

/// Fetches the kubeconfig and merges or prints it.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let request = KubeconfigRequest { context_name: args.context, server: args.server };
    let context = &args.target.context(Format::Text);
    let config = if let Some(user) = &args.user {
        let (config, expires) = kubeconfig::issue(context, &request, user, args.replace).await?;
        let revoked = if args.replace { "; the earlier ones end within ten seconds" } else { "" };
        output::error(&format!("note: the new credential of {user} expires at {expires}{revoked}"));
        config
    } else {
        kubeconfig::get(context, &request).await?
    };
    if args.print {
        return output::write_all(to_yaml(&config.document)?.as_bytes());
    }
    let file = args.file.as_deref().or(config.inventory_file()).map(Path::to_string_lossy);
    let file = file.map_or_default(|it| format!(" --kubeconfig {}", shell_words::quote(&it)));
    let path = config.merge(args.file, args.switch)?;
    let name = shell_words::quote(&config.context_name);
    let option = if args.switch { String::new() } else { format!(" --context {name}") };
    let kind = if args.user.is_some() { "pods" } else { "nodes" };
    output::line(&format!(
        "context {name} was saved in {}. To use it:\n  kubectl{file}{option} get {kind}",
        path.display()
    ))
}
