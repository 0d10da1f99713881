//! `k3sup-rs adopt`: the inventory of a K3s cluster that somebody else made.

mod look;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value as Json};

use super::ask::Passwords;
use super::{clusters, output};
use crate::cluster::k3s::adopted::{self, Adopted, Node};
use crate::error::{ExitCode, Failure};
use crate::inventory::{Inventory, Source, Sources, is_secret_name};
use crate::ops::inventory_source::address_and_port;
use crate::pki::files;
use crate::run::reach::Asked;
use crate::secret::Secret;
use crate::template::with_templates_disabled;
use crate::yaml;
use look::Living;

/// Which hosts, and where the inventory goes.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs adopt 10.0.0.1                          one server knows the others
  k3sup-rs adopt ops@10.0.0.1 -i ~/.ssh/cluster -K   with a key, and a password for sudo
  k3sup-rs adopt 10.0.0.1 203.0.113.7 -o prod.yaml   also a node with another address from here

Nothing is changed on the hosts. `up` with the inventory changes nothing either, until it says
something else than the hosts do.")]
pub struct Args {
    /// Hosts of the cluster, `[USER@]HOST[:PORT]`: at least one
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
    /// File for the inventory
    #[arg(long = "file", short = 'o', default_value = "inventory.yaml", value_name = "FILE")]
    file: PathBuf,
    /// Replace the file if it is there
    #[arg(long)]
    overwrite: bool,
    /// Name of the cluster: its token is kept by it [default: that of the file]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// User to log in as
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// Port of SSH
    #[arg(long, short, value_name = "PORT")]
    port: Option<u16>,
    /// Private key to log in with
    #[arg(long, short, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// More arguments of ssh, such as `-J jump.example.com`
    #[arg(long = "ssh-args", value_name = "ARGS", allow_hyphen_values = true)]
    more_of_ssh: Option<String>,
    #[command(flatten)]
    passwords: Passwords,
    /// Binaries for hosts on which this one does not run: `k3sup-rs-aarch64` and the like
    #[arg(long, value_name = "DIR", env = "K3SUP_BIN_DIR")]
    bin_dir: Option<PathBuf>,
}

impl Args {
    /// How a host is reached, as variables of an inventory.
    fn connection(&self, host: &str) -> Result<Map<String, Json>, Failure> {
        let (user, place) = match host.rsplit_once('@') {
            Some((user, place)) => (Some(user), place),
            None => (self.user.as_deref(), host),
        };
        let (address, port) = address_and_port(place)
            .ok_or_else(|| bad(format!("`{host}` is not `[USER@]HOST[:PORT]`")))?;
        let key = self
            .identity
            .as_ref()
            .map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
        let mut vars = Map::new();
        let mut set = |name: &str, value: Option<Json>| {
            vars.extend(value.map(|value| (name.to_owned(), value)));
        };
        set("ansible_host", Some(address.into()));
        set("ansible_port", port.or(self.port).map(Json::from));
        set("ansible_user", user.map(Json::from));
        set("ansible_ssh_private_key_file", key.map(|path| path.to_string_lossy().into()));
        set("ansible_ssh_common_args", self.more_of_ssh.as_deref().map(Json::from));
        Ok(vars)
    }

    /// The cluster's name: the file's, unless that says nothing.
    fn cluster_name(&self) -> String {
        let stem = self.file.file_stem().map(|stem| stem.to_string_lossy().to_lowercase());
        let stem =
            stem.map(|stem| stem.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-"));
        let named = stem.map(|stem| stem.trim_matches('-').to_owned());
        let named = named.filter(|name| !["", "inventory", "hosts"].contains(&name.as_str()));
        self.name.clone().or(named).unwrap_or_else(|| "default".to_owned())
    }
}

fn bad(why: impl Into<String>) -> Failure {
    Failure::new(ExitCode::BadInput, why)
}

/// Looks, writes, and says what to do next.
pub async fn run(args: Args) -> Result<(), Failure> {
    let file = args.file.display().to_string();
    if args.file.exists() && !args.overwrite {
        let failure = Failure::new(ExitCode::Refused, format!("{file} is there already"));
        return Err(failure.hint("name another with `-o`, or add `--overwrite`"));
    }
    let given: Result<Vec<_>, Failure> =
        args.hosts.iter().map(|host| args.connection(host)).collect();
    let asked = args.passwords.ask()?;
    let living = look::living(given?, &asked, args.bin_dir.as_deref()).await?;

    let name = args.cluster_name();
    let adopted = adopted::inventory(&name, &living.nodes, is_secret);
    let text = text_of(&adopted)?;
    let inventory = understood(&file, &text)?;
    let token = keep_token(&inventory.cluster_name, &living.token)?;
    write(&args.file, &text, args.overwrite)?;
    output::line(&summary(&file, &living, &adopted, &token))
}

/// A living cluster, for verbs that work on it without a file.
pub(super) struct Found {
    /// Its inventory.
    pub(super) inventory: Json,
    /// The node on the host that was named.
    pub(super) name: String,
    /// Its token.
    pub(super) token: Secret,
}

/// The cluster of the host that is reached by `way`.
pub(super) async fn found(way: Map<String, Json>, asked: &Asked) -> Result<Found, Failure> {
    let address = way.get("ansible_host").cloned();
    let living = look::living(vec![way], asked, None).await?;
    let is_it = |node: &&Node| node.connection.get("ansible_host") == address.as_ref();
    let name = living.nodes.iter().find(is_it).map(|node| node.name.clone()).unwrap_or_default();
    let adopted = adopted::inventory("default", &living.nodes, is_secret);
    Ok(Found { inventory: adopted.inventory, name, token: living.token })
}

fn is_secret(name: &str) -> bool {
    is_secret_name(name) || name == "vpn-auth"
}

/// The inventory as a file has it.
fn text_of(adopted: &Adopted) -> Result<String, Failure> {
    // The hosts chose these values, and an inventory's strings are templates.
    let inventory = with_templates_disabled(adopted.inventory.clone());
    let body = yaml::to_text(&inventory).map_err(|why| Failure::new(ExitCode::Error, why))?;
    Ok(format!(
        "# What `k3sup-rs adopt` found. What is not in here stays as it is on the hosts; what is changed here is\n\
         # changed there by `k3sup-rs up`, one server after another.\n{body}"
    ))
}

/// The inventory as every other command will read it.
fn understood(file: &str, text: &str) -> Result<Inventory, Failure> {
    let wrong = |findings: Vec<yaml::Finding>| {
        Failure::new(
            ExitCode::Error,
            format!("no inventory came of it:\n{}", yaml::report(&findings)),
        )
    };
    let document = yaml::parse(file, text).map_err(wrong)?;
    let source = Source::new(file, document);
    let sources = Sources { inventory: vec![source], file: file.to_owned(), ..Sources::default() };
    Inventory::resolve(&sources).map_err(wrong)
}

/// Keeps the token where `up` looks for it, and says where that is.
fn keep_token(cluster: &str, token: &Secret) -> Result<PathBuf, Failure> {
    let path = clusters::token_file(cluster)?;
    let kept = files::read_private(&path).map_err(|error| clusters::failed(&path, &error))?;
    let kept = kept.map(|text| Secret::new(text.trim())).filter(|text| !text.is_empty());
    if kept.is_some_and(|kept| &kept != token) {
        let message =
            format!("{} has the token of another cluster called {cluster}", path.display());
        return Err(Failure::new(ExitCode::Refused, message)
            .hint("give this one a name of its own: `--name NAME`"));
    }
    clusters::private_directory(cluster)?;
    files::write_private(&path, token.expose().as_bytes())
        .map_err(|error| clusters::failed(&path, &error))?;
    Ok(path)
}

fn write(path: &Path, text: &str, overwrite: bool) -> Result<(), Failure> {
    let failed = |error| clusters::failed(path, &error);
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).create_new(!overwrite);
    let mut file = options.open(path).map_err(failed)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failed)
}

/// What was found, what was not, and what to type next.
fn summary(file: &str, living: &Living, adopted: &Adopted, token: &Path) -> String {
    let count = |is_server: bool, what: &str| {
        let count = living.nodes.iter().filter(|node| node.is_server == is_server).count();
        format!("{count} {what}{}", if count == 1 { "" } else { "s" })
    };
    let mut lines = vec![format!(
        "{file}: {} and {} of K3s {}",
        count(true, "server"),
        count(false, "agent"),
        versions(&living.nodes)
    )];
    lines.push(format!("the token is in {}", token.display()));
    lines.extend(living.unseen.iter().map(|(name, why)| {
        format!("not looked at: {name} ({why}). Give its address, or correct it in {file}")
    }));
    if !adopted.secrets.is_empty() {
        let names: Vec<&str> = adopted.secrets.iter().map(String::as_str).collect();
        lines.push(format!(
            "secrets that stay on the hosts: {}. A new server needs them in `config`, with `-e @file`",
            names.join(", ")
        ));
    }
    let omitted = adopted.omitted_settings(&living.nodes);
    if !omitted.is_empty() {
        lines.push(
            "settings that stay on their hosts and are not in the inventory; a new node does not get them:"
                .to_owned(),
        );
        lines.extend(omitted.iter().map(|(name, nodes)| format!("  {name}: {}", nodes.join(", "))));
    }
    if living.external {
        lines.push(
            "the data is in an external datastore; a new server needs `datastore_endpoint`, with `-e @file`"
                .to_owned(),
        );
    }
    let quoted = shell_words::quote(file);
    lines.push(format!(
        "\nNext:\n  k3sup-rs up -i {quoted} --check    # nothing to change\n  k3sup-rs status -i {quoted}"
    ));
    lines.join("\n")
}

fn versions(nodes: &[Node]) -> String {
    let mut versions: Vec<&str> = nodes.iter().map(|node| node.version.as_str()).collect();
    versions.sort_unstable();
    versions.dedup();
    versions.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_of_a_host_is_no_template_in_the_inventory() {
        let labels = serde_json::json!(["a={{ 6 * 7 }}"]);
        let inventory =
            serde_json::json!({ "all": { "hosts": { "s1": { "node_labels": labels } } } });
        let text = text_of(&Adopted { inventory, ..Adopted::default() }).unwrap();
        let inventory = understood("adopted.yaml", &text).unwrap();
        let vars = &inventory.host("s1").unwrap().vars;
        let found = crate::template::Engine::new().evaluate(&"{{ node_labels }}".into(), vars);
        assert_eq!(found.unwrap().value, labels);
    }

    #[test]
    fn hosts_are_written_as_for_ssh() {
        for (place, expected) in [
            ("10.0.0.1", Some(("10.0.0.1", None))),
            ("a.lan:2222", Some(("a.lan", Some(2222)))),
            ("fd00::1", Some(("fd00::1", None))),
            ("[fd00::1]:22", Some(("fd00::1", Some(22)))),
            ("a:b", None),
            ("", None),
        ] {
            assert_eq!(address_and_port(place), expected, "{place}");
        }
    }
}
