//! The command line and environment of `k3s server --cluster-reset`. Pure.
//!
//! The reset must run with the settings of the service: with another `--data-dir` it resets the wrong directory, and
//! with another `--node-ip` the member gets an address that the service then rejects.

use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;

/// The token that a reset uses instead of the service's.
#[derive(Clone, Copy, Debug)]
pub struct ResetToken<'a> {
    /// The token's password.
    pub password: &'a Secret,
    /// A file on the host that contains the password.
    pub file: &'a str,
}

/// The arguments and environment variables of a reset. Both may contain secrets of the service.
#[derive(Clone, PartialEq, Eq)]
pub struct ResetCommand {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// The environment variables.
    pub env: Vec<(String, String)>,
}

impl ResetCommand {
    /// Builds the reset of `installed`. Without `snapshot`, the server keeps its own data.
    pub fn new(
        installed: &K3sInstallation,
        snapshot: Option<&str>,
        token: Option<ResetToken<'_>>,
    ) -> Self {
        // Each of these is given last with a value, which overrides the configuration files. It is also removed from
        // the service's arguments, because K3s refuses a flag that is given under two aliases.
        let mut overrides = vec![
            // K3s refuses to reset a server that has a join URL (`pkg/cli/server/server.go`, since September 2023).
            ("server", ""),
            // With S3 enabled, the path would be taken for an object name (`pkg/etcd/etcd.go`, `Reset`).
            ("etcd-s3", "false"),
        ];
        if installed.setting("log").is_some() {
            // The caller reads the result from the output.
            overrides.push(("log", ""));
        }
        overrides.extend(snapshot.map(|path| ("cluster-reset-restore-path", path)));
        overrides.extend(token.map(|token| ("token-file", token.file)));
        let names: Vec<&str> = overrides.iter().map(|(name, _)| *name).collect();

        let mut argv = vec![installed.binary.clone(), "server".to_owned()];
        argv.extend(installed.arguments_without(&names));
        argv.push("--cluster-reset".to_owned());
        argv.extend(overrides.iter().map(|(name, value)| format!("--{name}={value}")));

        let mut env = installed.variables.clone();
        env.remove("K3S_URL");
        if let Some(token) = token {
            // The file takes precedence over a `token` in the configuration, but on an empty host K3s insists on
            // `token` itself before it restores (`pkg/cli/server/server.go`, since November 2021).
            env.insert("K3S_TOKEN".to_owned(), token.password.expose().to_owned());
        }
        Self { argv, env: env.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn installed(arguments: &str) -> K3sInstallation {
        let variables = [("K3S_URL", "https://a:6443"), ("K3S_TOKEN", "new"), ("NO_PROXY", "a")];
        K3sInstallation {
            binary: "/opt/k3s".to_owned(),
            arguments: arguments.split(' ').map(str::to_owned).collect(),
            variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..K3sInstallation::default()
        }
    }

    fn env(command: &ResetCommand) -> Vec<String> {
        command.env.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn a_restore_has_the_settings_of_the_service_and_the_token_of_the_snapshot() {
        let installed = installed("-d /data -s https://b:6443 --node-ip 10.0.0.7 --etcd-s3");
        let token = ResetToken { password: &"old".into(), file: "/t" };
        let command = ResetCommand::new(&installed, Some("/s.db"), Some(token));
        let expected = "/opt/k3s server -d /data --node-ip 10.0.0.7 --cluster-reset --server= \
                        --etcd-s3=false --cluster-reset-restore-path=/s.db --token-file=/t";
        assert_eq!(command.argv.join(" "), expected);
        assert_eq!(env(&command), ["K3S_TOKEN=old", "NO_PROXY=a"]);
    }

    #[test]
    fn a_recovery_keeps_the_token_and_does_not_log_to_a_file() {
        let mut installed = installed("--token-file /mine -l /var/log/k3s");
        installed.settings.insert("log".to_owned(), vec!["/var/log/k3s".to_owned()]);
        let command = ResetCommand::new(&installed, None, None);
        let expected =
            "/opt/k3s server --token-file /mine --cluster-reset --server= --etcd-s3=false --log=";
        assert_eq!(command.argv.join(" "), expected);
        assert_eq!(env(&command), ["K3S_TOKEN=new", "NO_PROXY=a"]);
    }
}
