//! Builds `k3s etcd-snapshot` command lines for any K3s version. Performs no I/O.
//!
//! The command reads K3s's configuration file but not the unit's flags or environment, and some
//! settings in that file are harmful: `server` redirects the command to a peer, `log` hides its
//! result, and `etcd-s3` makes `delete` remove the copy in S3. The command therefore gets a
//! separate configuration file.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use k3sup_rs_core::limits::SUPERVISOR_PORT;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;
use k3sup_rs_protocol::layout::K3sNode;

use super::s3::S3Settings;

/// Settings that must not appear in a command line, and the variables that K3s reads them from.
const SECRET_VARIABLES: [(&str, &str); 2] =
    [("etcd-s3-access-key", "AWS_ACCESS_KEY_ID"), ("etcd-s3-secret-key", "AWS_SECRET_ACCESS_KEY")];

/// The long flags that a subcommand lists in its `--help`.
pub(super) struct SupportedFlags(BTreeSet<String>);

impl SupportedFlags {
    /// Reads lines such as `--dir value, --etcd-snapshot-dir value  (db) Directory …`.
    pub(super) fn parse(help: &str) -> Self {
        let options = help.lines().map(str::trim).filter(|line| line.starts_with('-'));
        // The description, which may mention other flags, follows two spaces.
        let names = options.filter_map(|line| line.split("  ").next());
        let words = names.flat_map(|names| names.split([' ', ',']));
        Self(words.filter_map(|word| word.strip_prefix("--")).map(str::to_owned).collect())
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.0.contains(flag)
    }

    /// Returns this version's name for a server setting. Before October 2021 the names lack the
    /// prefix: `--s3-bucket`, `--dir`. Before July 2024 `--etcd-server` is `--server`.
    fn flag_for_setting<'a>(&self, setting: &'a str) -> Option<&'a str> {
        let short = ["etcd-snapshot-", "etcd-"].map(|prefix| setting.strip_prefix(prefix));
        [setting].into_iter().chain(short.into_iter().flatten()).find(|name| self.has(name))
    }
}

/// The arguments, environment and configuration of one call.
#[derive(Default)]
pub(super) struct Invocation {
    /// Flags for the command line. They must precede the snapshot's name.
    pub(super) flags: Vec<String>,
    pub(super) env: Vec<(String, String)>,
    /// The content of the `--config` file, which may hold secrets, or `None` if this version does
    /// not support one.
    pub(super) config: Option<String>,
}

impl Invocation {
    /// Builds an invocation that targets the local server with that server's settings. S3 is used
    /// only if `s3` is given.
    pub(super) fn new(
        supported: &SupportedFlags,
        node: &K3sNode,
        installed: &K3sInstallation,
        s3: Option<&S3Settings>,
    ) -> Self {
        let mut invocation = Self::default();
        let url = supervisor_url(installed);
        let flags = [
            ("data-dir", Some(node.data_dir.as_str())),
            ("node-name", Some(node.name.as_str())),
            ("etcd-server", Some(url.as_str())),
            ("etcd-snapshot-dir", installed.setting("etcd-snapshot-dir")),
            ("etcd-snapshot-compress", installed.setting("etcd-snapshot-compress")),
            ("etcd-s3", Some(if s3.is_some() { "true" } else { "false" })),
            // Since August 2025 a save prunes S3 to this count, five by default.
            ("etcd-s3-retention", s3.map(|_| "0")),
        ];
        for (setting, value) in flags {
            if let (Some(name), Some(value)) = (supported.flag_for_setting(setting), value) {
                invocation.flags.push(format!("--{name}={value}"));
            }
        }
        let mut config = serde_json::Map::new();
        for (setting, value) in s3.into_iter().flat_map(S3Settings::iter) {
            let Some(name) = supported.flag_for_setting(setting) else { continue };
            let variable = SECRET_VARIABLES.iter().find(|(secret, _)| *secret == setting);
            if supported.has("config") {
                config.insert(name.to_owned(), value.into());
            } else if let Some((_, variable)) = variable {
                invocation.env.push(((*variable).to_owned(), value.to_owned()));
            } else {
                invocation.flags.push(format!("--{name}={value}"));
            }
        }
        let lines = config.iter().map(|(name, value)| format!("{name}: {value}\n"));
        invocation.config = supported.has("config").then(|| lines.collect());
        invocation
    }
}

/// Returns the URL at which K3s itself reaches its supervisor (`BindAddressOrLoopback` in
/// `pkg/daemons/config/types.go`).
fn supervisor_url(installed: &K3sInstallation) -> String {
    let port = |name| installed.setting(name)?.parse::<u16>().ok().filter(|port| *port != 0);
    let port = port("supervisor-port").or(port("https-listen-port")).unwrap_or(SUPERVISOR_PORT);
    let bind_address =
        installed.setting("bind-address").and_then(|text| text.parse::<IpAddr>().ok());
    let address = match bind_address {
        Some(address) if !address.is_unspecified() => address,
        Some(IpAddr::V6(_)) => std::net::Ipv6Addr::LOCALHOST.into(),
        _ => std::net::Ipv4Addr::LOCALHOST.into(),
    };
    format!("https://{}", SocketAddr::new(address, port))
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::layout::{Distribution, Layout, Role};

    use super::*;

    const HELP_1_21: &str = "OPTIONS:\n   --data-dir value, -d value  a\n   --s3  b\n   \
        --s3-bucket value  c\n   --s3-secret-key value  d [$AWS_SECRET_ACCESS_KEY]\n   \
        --dir value  see --config\n";

    const HELP_1_33: &str = "OPTIONS:\n   --config FILE, -c FILE  a\n   \
        --etcd-server value, -s value  b\n   --s3, --etcd-s3  c\n   \
        --s3-bucket value, --etcd-s3-bucket value  d\n   \
        --s3-secret-key value, --etcd-s3-secret-key value  e\n   \
        --s3-retention value, --etcd-s3-retention value  f\n";

    fn installed(settings: &[(&str, &str)]) -> K3sInstallation {
        let pair = |(name, value): &(&str, &str)| ((*name).to_owned(), vec![(*value).to_owned()]);
        K3sInstallation {
            settings: settings.iter().map(pair).collect(),
            ..K3sInstallation::default()
        }
    }

    fn invocation(help: &str) -> Invocation {
        let node = Layout::new(Distribution::K3s, Role::Server, None).k3s_node(Role::Server, "s1");
        let installed = installed(&[
            ("etcd-s3", "true"),
            ("etcd-s3-bucket", "b"),
            ("etcd-s3-secret-key", "hunter2"),
            ("etcd-s3-retention", "3"),
            ("etcd-snapshot-dir", "/backups"),
            ("log", "/var/log/k3s"),
            ("server", "https://peer:6443"),
        ]);
        let s3 = S3Settings::from_installation(&installed);
        Invocation::new(&SupportedFlags::parse(help), &node, &installed, s3.as_ref())
    }

    #[test]
    fn an_old_k3s_gets_only_its_own_flags_and_keys_in_the_environment() {
        let call = invocation(HELP_1_21);
        let expected = "--data-dir=/var/lib/rancher/k3s --dir=/backups --s3=true --s3-bucket=b";
        assert_eq!(call.flags.join(" "), expected);
        assert_eq!(call.env, [("AWS_SECRET_ACCESS_KEY".to_owned(), "hunter2".to_owned())]);
        assert_eq!(call.config, None);
    }

    #[test]
    fn a_new_k3s_prunes_nothing_and_reads_keys_from_a_file() {
        let call = invocation(HELP_1_33);
        let expected = "--etcd-server=https://127.0.0.1:6443 --etcd-s3=true --etcd-s3-retention=0";
        assert_eq!(call.flags.join(" "), expected);
        assert_eq!(
            call.config.unwrap(),
            "etcd-s3-bucket: \"b\"\netcd-s3-secret-key: \"hunter2\"\n"
        );
    }

    #[test]
    fn the_supervisor_is_addressed_where_it_listens() {
        let url = |settings: &[(&str, &str)]| supervisor_url(&installed(settings));
        assert_eq!(url(&[("https-listen-port", "7443")]), "https://127.0.0.1:7443");
        assert_eq!(url(&[("bind-address", "0.0.0.0")]), "https://127.0.0.1:6443");
        assert_eq!(url(&[("bind-address", "fd00::1")]), "https://[fd00::1]:6443");
        let both = [("https-listen-port", "7443"), ("supervisor-port", "9345")];
        assert_eq!(url(&both), "https://127.0.0.1:9345");
    }
}
