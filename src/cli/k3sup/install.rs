//! `k3sup-rs install`: installs K3s on one server and fetches its kubeconfig.

use std::sync::Arc;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::token::Token;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_ops::adopt;
use k3sup_rs_runner::reach::InventoryConnector;
use serde_json::Value as Json;

use super::login::{Login, host_name};
use super::save::KubeconfigSaveArgs;
use super::{InventoryDraft, K3sArgs, up};
use crate::cli::output;
use crate::cli::prompt::Passwords;

/// Arguments of `install`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs install --ip 192.168.0.1 --user ubuntu
  k3sup-rs install --host HOST --user ubuntu --ssh-key $HOME/ec2-key.pem --cluster
  k3sup-rs install --ip 192.168.0.1 --k3s-extra-args '--disable traefik'
  k3sup-rs install --ip 192.168.0.1 --skip-install --merge --local-path $HOME/.kube/config
  k3sup-rs install --local   install on this machine

Add servers and agents afterwards with `k3sup-rs join`. Running the command again applies only the
options that changed. To set up several hosts at once, use an inventory and `k3sup-rs up`.")]
pub(crate) struct Args {
    #[command(flatten)]
    login: Login,
    #[command(flatten)]
    k3s: K3sArgs,
    #[command(flatten)]
    save: KubeconfigSaveArgs,
    /// Only fetch the kubeconfig
    #[arg(long)]
    skip_install: bool,
    /// Migrate an existing server from SQLite to embedded etcd, which a new cluster always uses
    #[arg(long)]
    cluster: bool,
    /// Connection string of an external datastore to use instead of embedded etcd
    #[arg(long, value_name = "URL", requires = "token", conflicts_with = "cluster")]
    datastore: Option<String>,
    /// Token that nodes join with [default: generated on the first run]
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,
    /// Encrypt the pod network with IPsec
    #[arg(long)]
    ipsec: bool,
    #[command(flatten)]
    passwords: Passwords,
}

/// Installs K3s, unless `--skip-install` is set, and fetches the kubeconfig. With `--skip-install`,
/// the connector does not start stopped lab hosts (`false`).
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let login_options = args.passwords.ask()?;
    let single_host = args.login.single_server_inventory()?.inventory(&args.k3s.extra_vars())?;
    let login = &args.login;
    let ssh_options = [
        ("--user", login.user != "root"),
        ("--ssh-key", login.ssh_key.is_some()),
        ("--ssh-port", login.ssh_port != 22),
    ];
    if login.local {
        output::warn_unused("--local", ssh_options);
    }
    if args.skip_install {
        let own_options = [
            ("--cluster", args.cluster),
            ("--datastore", args.datastore.is_some()),
            ("--token", args.token.is_some()),
            ("--ipsec", args.ipsec),
        ];
        let options = args.k3s.installation_options().into_iter().chain(own_options);
        output::warn_unused("--skip-install", options);
        let connector =
            InventoryConnector::new(&single_host, &login_options, false, Arc::new(|_, _| {}));
        return args.save.fetch(&single_host, &connector, &args.login).await;
    }
    let facts = args.login.session(&single_host, &login_options).await?.1;
    let address = args.login.address()?.to_owned();
    // An existing cluster keeps its settings, token and nodes.
    let cluster = match facts.k3s.as_slice() {
        [] => None,
        installed => match adopt::find_cluster(args.login.vars()?, &login_options).await {
            Ok(cluster) => Some(cluster),
            // Every K3s service here was installed by k3sup-rs (`is_own`), so an earlier `install`
            // was interrupted.
            Err(_) if installed.iter().all(|k3s| k3s.is_own) => None,
            Err(failure) => return Err(failure),
        },
    };
    let (mut draft, host, token) = match cluster {
        Some(cluster) => {
            (InventoryDraft { tree: cluster.inventory }, cluster.name, Some(cluster.token))
        }
        None => (args.login.single_server_inventory()?, host_name(&address), None),
    };
    let password = |text: &str| Token::parse(text).ok().map(|token| token.password);
    if let (Some(current), Some(given)) = (&token, &args.token)
        && password(current.expose()) != password(given)
    {
        output::error(&format!(
            "warning: --token has no effect: the cluster on {address} keeps its token (to replace \
             it, run `k3sup-rs token rotate`)"
        ));
    }
    args.apply_to(&mut draft, &address);
    let mut inventory = draft.inventory(&args.k3s.extra_vars())?;
    inventory.token = token.or_else(|| args.token.as_deref().map(Secret::new));
    if inventory.host(&host).is_none() {
        return Err(Failure::new(ExitCode::Error, format!("{host} is not a node of the cluster")));
    }
    let run = args.k3s.run_args(&args.login, &host)?;
    let connector = up(&run, inventory.clone(), login_options).await?;
    args.save.fetch(&inventory, &connector, &args.login).await
}

impl Args {
    /// Applies the command-line options to the inventory.
    fn apply_to(&self, draft: &mut InventoryDraft, address: &str) {
        draft.remove_version();
        let mut vars = self.k3s.release_vars();
        let names: Vec<Json> = [address]
            .into_iter()
            .chain(self.k3s.tls_san.iter().map(String::as_str))
            .map(Json::from)
            .collect();
        vars.insert("tls_san".to_owned(), names.into());
        if let Some(datastore) = &self.datastore {
            vars.insert("datastore_endpoint".to_owned(), datastore.as_str().into());
        }
        if self.cluster {
            // An existing server would otherwise keep its SQLite database.
            vars.insert("k3sup_needs_etcd".to_owned(), true.into());
        }
        draft.set_vars(vars);
        let mut config = self.k3s.config();
        if self.ipsec {
            config.insert("flannel-backend".to_owned(), "ipsec".into());
        }
        draft.configure("servers", config);
    }
}
