//! `k3sup-rs init`: writes a commented inventory from flags or answers.

use std::io::{IsTerminal as _, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::builder::PossibleValue;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::{self, SourceDiagnostic};
use k3sup_rs_inventory::variables::{InventoryOutline, OutlineHost};
use k3sup_rs_inventory::{Inventory, InventoryDocument, InventorySources};
use k3sup_rs_ops::inventory_source::{DEFAULT_INVENTORY, address_and_port};
use k3sup_rs_protocol::layout::{Distribution, Role};

use crate::cli::output;

/// The release of upstream Kubernetes that the questions suggest, as the manual does.
const SUGGESTED_KUBERNETES: &str = "v1.34.3";

/// Arguments of `init`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
A host is written as [NAME=][USER@]ADDRESS[:PORT]. Without --servers, a terminal asks questions.
The default is K3s. A cluster cannot change its distribution later; docs/guide/concepts.md compares
them.

Examples:
  k3sup-rs init
  k3sup-rs init --kubernetes-version v1.34.3 --user ops --servers server1,server2,server3
  k3sup-rs init --distribution k3s --servers 192.0.2.11 --agents gpu=ops@192.0.2.21")]
pub(crate) struct Args {
    /// Servers, which run the control plane; comma-separated or repeated
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    servers: Vec<String>,
    /// Agents, which run workloads
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    agents: Vec<String>,
    /// Hosts that balance the servers' ports
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    loadbalancers: Vec<String>,
    /// Name of the cluster
    #[arg(long)]
    name: Option<String>,
    /// Software to install: K3s, or the built-in node [default: builtin with --kubernetes-version,
    /// otherwise k3s]
    #[arg(long, value_parser = [PossibleValue::new("k3s"), PossibleValue::new("builtin").alias("embedded")])]
    distribution: Option<String>,
    /// K3s release to install [default: the latest stable one]
    #[arg(long, value_name = "VERSION")]
    k3s_version: Option<String>,
    /// Upstream Kubernetes release to install on the built-in node, instead of K3s
    #[arg(long, value_name = "VERSION", conflicts_with = "k3s_version")]
    kubernetes_version: Option<String>,
    /// Address of the Kubernetes API for clients, and for joining K3s nodes
    #[arg(long, value_name = "HOST[:PORT]")]
    api_endpoint: Option<String>,
    /// Virtual IP for the API: a free address in the servers' subnet
    #[arg(long, value_name = "ADDRESS")]
    api_vip: Option<String>,
    /// SSH user [default: as in ~/.ssh/config]
    #[arg(long, short)]
    user: Option<String>,
    /// Private SSH key [default: the SSH agent and the usual files]
    #[arg(long, value_name = "FILE")]
    ssh_key: Option<String>,
    /// File to write, or `-` for standard output
    #[arg(long, value_name = "FILE", default_value = DEFAULT_INVENTORY)]
    file: PathBuf,
    /// Overwrite the file if it exists
    #[arg(long)]
    overwrite: bool,
}

impl Args {
    /// Returns the software that the options select, if they select any.
    fn software(&self) -> Option<Software> {
        match (self.distribution.as_deref(), &self.kubernetes_version) {
            (Some("k3s"), _) => Some(Software::K3s),
            (_, Some(_)) => Some(Software::Kubernetes),
            (Some(_), None) => Some(Software::Store),
            (None, None) => self.k3s_version.as_ref().map(|_| Software::K3s),
        }
    }
}

/// The software that an inventory installs.
#[derive(Clone, Copy, Debug, Default)]
enum Software {
    #[default]
    K3s,
    Kubernetes,
    Store,
}

impl Software {
    /// The choices of the menu, which preselects the first.
    const ALL: [Self; 3] = [Self::K3s, Self::Kubernetes, Self::Store];

    fn description(self) -> &'static str {
        match self {
            Self::Kubernetes => "upstream Kubernetes on the built-in node",
            Self::K3s => "K3s",
            Self::Store => "only the built-in node's etcd-compatible store, without Kubernetes",
        }
    }
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let path = args.file.as_path();
    let prints = path == Path::new("-");
    // Checked early, so that nobody answers the questions in vain.
    if !prints && !args.overwrite && path.symlink_metadata().is_ok() {
        return Err(Failure::new(ExitCode::BadInput, format!("{} already exists", path.display()))
            .hint("choose another file with --file, or replace it with --overwrite"));
    }
    let args = if args.servers.is_empty() { ask(args.clone())? } else { args.clone() };
    let text = outline(&args)?.to_yaml();
    for warning in validate(&text)? {
        output::error(&format!("warning: {}", without_position(&warning)));
    }
    if prints {
        return output::line(text.trim_end());
    }
    write(path, &text, args.overwrite)?;
    let name = path.display().to_string();
    let option = if name == DEFAULT_INVENTORY {
        String::new()
    } else {
        format!(" -i {}", shell_words::quote(&name))
    };
    let software = args.software().unwrap_or_default().description();
    output::line(&format!(
        "Wrote {name}, which installs {software}.\n\
         Review it, then check the hosts and create the cluster:\n  \
         k3sup-rs preflight{option}\n  k3sup-rs up{option}"
    ))
}

/// Asks for the servers, and for the other common options that were not given.
fn ask(mut args: Args) -> Result<Args, Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::new(ExitCode::BadInput, "a cluster needs at least one server")
            .hint("pass --servers, such as `--servers 192.0.2.11,192.0.2.12,192.0.2.13`"));
    }
    let answer = |question: &str, is_optional: bool| {
        let input =
            dialoguer::Input::<String>::new().with_prompt(question).allow_empty(is_optional);
        input
            .interact_text()
            .map(|text| text.trim().to_owned())
            .map_err(|error| prompt_failure(&error))
    };
    let is_store_by_option = matches!(args.software(), Some(Software::Store));
    if args.software().is_none() {
        ask_for_software(&mut args).map_err(|error| prompt_failure(&error))?;
    }
    args.servers = vec![answer("Addresses of the servers (one, three or five)", false)?];
    if args.agents.is_empty() {
        args.agents = vec![answer("Addresses of the agents (optional)", true)?];
    }
    let has_endpoint = args.api_endpoint.is_some() || !args.loadbalancers.is_empty();
    let has_several_servers = args.servers.iter().any(|text| text.contains([',', ' ']));
    if has_several_servers && !has_endpoint && args.api_vip.is_none() {
        let question = "Virtual IP for the API, a free address in the servers' subnet (optional)";
        args.api_vip = Some(answer(question, true)?).filter(|text| !text.is_empty());
    }
    let mut optional = vec![
        (&mut args.user, "SSH user (empty: as in ~/.ssh/config)"),
        (&mut args.name, "Name of the cluster (empty: default)"),
    ];
    if args.distribution.as_deref() == Some("k3s") {
        optional.push((&mut args.k3s_version, "K3s release (empty: the latest stable one)"));
    } else if is_store_by_option {
        optional.push((&mut args.kubernetes_version, "Kubernetes release (empty: only the store)"));
    }
    for (value, question) in optional.into_iter().filter(|(value, _)| value.is_none()) {
        *value = Some(answer(question, true)?).filter(|text| !text.is_empty());
    }
    Ok(args)
}

/// Asks what to install, and sets the option that selects it.
fn ask_for_software(args: &mut Args) -> dialoguer::Result<()> {
    let menu = dialoguer::Select::new().with_prompt("Software to install");
    let index = menu.items(Software::ALL.map(Software::description)).default(0).interact()?;
    match Software::ALL.get(index).copied().unwrap_or_default() {
        Software::Kubernetes => {
            let input = dialoguer::Input::new().with_prompt("Kubernetes release");
            let release = input.default(SUGGESTED_KUBERNETES.to_owned()).interact_text()?;
            args.kubernetes_version = Some(release.trim().to_owned());
        }
        Software::K3s => args.distribution = Some("k3s".to_owned()),
        Software::Store => args.distribution = Some("builtin".to_owned()),
    }
    Ok(())
}

fn prompt_failure(error: &dialoguer::Error) -> Failure {
    Failure::new(ExitCode::Error, format!("cannot ask: {error}"))
}

fn outline(args: &Args) -> Result<InventoryOutline, Failure> {
    let variables = [
        ("cluster_name", &args.name),
        ("k3s_version", &args.k3s_version),
        ("kubernetes_version", &args.kubernetes_version),
        ("api_endpoint", &args.api_endpoint),
        ("api_vip", &args.api_vip),
        ("ansible_user", &args.user),
        ("ansible_ssh_private_key_file", &args.ssh_key),
    ];
    let groups = [
        (Role::Server, "server", &args.servers),
        (Role::Agent, "agent", &args.agents),
        (Role::LoadBalancer, "lb", &args.loadbalancers),
    ];
    let mut hosts = Vec::new();
    for (role, prefix, texts) in groups {
        let words =
            texts.iter().flat_map(|text| text.split([',', ' '])).filter(|word| !word.is_empty());
        for (word, number) in words.zip(1..) {
            let host = host(word, role, format!("{prefix}{number}"))?;
            if hosts.iter().any(|other: &OutlineHost| other.name == host.name) {
                let message = format!("the host `{}` is given twice", host.name);
                return Err(Failure::new(ExitCode::BadInput, message).hint("a host has one role"));
            }
            hosts.push(host);
        }
    }
    if !hosts.iter().any(|host| host.role == Role::Server) {
        return Err(Failure::new(ExitCode::BadInput, "a cluster needs at least one server"));
    }
    Ok(InventoryOutline {
        distribution: match args.software().unwrap_or_default() {
            Software::K3s => Distribution::K3s,
            Software::Kubernetes | Software::Store => Distribution::Embedded,
        },
        variables: variables
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.clone()?)))
            .collect(),
        hosts,
    })
}

/// Parses `[NAME=][USER@]ADDRESS[:PORT]`. A host with only an IP address gets `default_name`.
fn host(text: &str, role: Role, default_name: String) -> Result<OutlineHost, Failure> {
    let (name, login) = text.split_once('=').map_or((None, text), |(a, b)| (Some(a), b));
    let (user, endpoint) = login.rsplit_once('@').map_or((None, login), |(a, b)| (Some(a), b));
    let (address, port) = address_and_port(endpoint).ok_or_else(|| {
        Failure::new(ExitCode::BadInput, format!("`{text}` is not [NAME=][USER@]ADDRESS[:PORT]"))
    })?;
    let is_ip = address.parse::<IpAddr>().is_ok();
    if !is_ip && address.contains('.') && address.chars().all(|c| c.is_ascii_digit() || c == '.') {
        let message = format!("`{address}` is not a valid IP address");
        return Err(Failure::new(ExitCode::BadInput, message));
    }
    let name = match name {
        Some(name) => name.to_owned(),
        None if is_ip => default_name,
        None => address.to_ascii_lowercase(),
    };
    let variables = [
        ("ansible_host", (address != name).then(|| address.to_owned())),
        ("ansible_port", port.map(|port| port.to_string())),
        ("ansible_user", user.map(str::to_owned)),
    ];
    let variables =
        variables.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    Ok(OutlineHost { name, role, variables })
}

/// Checks the inventory as the cluster commands will, and returns its warnings.
fn validate(text: &str) -> Result<Vec<SourceDiagnostic>, Failure> {
    let resolved = yaml::parse(DEFAULT_INVENTORY, text).and_then(|document| {
        let inventory = vec![InventoryDocument::new(DEFAULT_INVENTORY, document)];
        Inventory::resolve(&InventorySources { inventory, ..InventorySources::default() })
    });
    resolved.map(|inventory| inventory.warnings).map_err(|errors| {
        let lines: Vec<String> = errors.iter().map(without_position).collect();
        Failure::new(ExitCode::BadInput, lines.join("\n")).hint("nothing was written")
    })
}

/// Formats a diagnostic about a file that the user has not seen.
fn without_position(diagnostic: &SourceDiagnostic) -> String {
    let hint = diagnostic.hint.as_ref().map(|hint| format!(" ({hint})"));
    format!("{}{}", diagnostic.message, hint.unwrap_or_default())
}

fn write(path: &Path, text: &str, overwrites: bool) -> Result<(), Failure> {
    let mut options = std::fs::File::options();
    options.write(true).create(true).truncate(true).create_new(!overwrites);
    let written = std::fs::create_dir_all(k3sup_rs_core::fs::parent(path))
        .and_then(|()| options.open(path)?.write_all(text.as_bytes()));
    written.map_err(|error| {
        Failure::new(ExitCode::Error, format!("cannot write {}: {error}", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clap::Parser as _;

    use super::*;
    use crate::cli::{Cli, Command};

    fn software(line: &str) -> Option<Software> {
        let cli = Cli::try_parse_from(line.split_whitespace()).unwrap();
        let Command::Init(args) = cli.command else { panic!("{line}") };
        args.software()
    }

    #[test]
    fn the_software_is_open_until_an_option_selects_it() {
        let with = |options: &str| software(&format!("k3sup-rs init {options}"));
        assert!(with("--user ops").is_none());
        assert_matches!(with("--distribution k3s"), Some(Software::K3s));
        assert_matches!(with("--k3s-version v1.33.5+k3s1"), Some(Software::K3s));
        assert_matches!(with("--distribution embedded"), Some(Software::Store));
        assert_matches!(with("--kubernetes-version v1.34.3"), Some(Software::Kubernetes));
    }

    #[test]
    fn the_menu_preselects_what_a_script_gets() {
        assert_eq!(Software::ALL[0].description(), Software::default().description());
    }

    #[test]
    fn the_manual_and_the_inventories_start_with_the_suggested_release() {
        for (file, setting) in [
            ("README.md", "init --kubernetes-version"),
            ("docs/guide/getting-started.md", "init --kubernetes-version"),
            ("inventories/example.yaml", "\n    kubernetes_version:"),
            ("inventories/lab-kubernetes.yaml", "\n    kubernetes_version:"),
        ] {
            let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file));
            assert!(text.unwrap().contains(&format!("{setting} {SUGGESTED_KUBERNETES}")), "{file}");
        }
    }
}
