//! Merges a component's default arguments with the user's.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use crate::node::config::KubernetesConfig;

/// The suites for TLS 1.2 that K3s and the CIS benchmark share. Go would also offer those with CBC and SHA-1.
pub(super) const CIPHER_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
];

/// The arguments of one component, as names and values. A name may repeat.
#[derive(Debug, Default)]
pub(super) struct Arguments(Vec<(String, String)>);

impl Arguments {
    pub(super) fn with(mut self, name: &str, value: impl Display) -> Self {
        self.0.push((name.to_owned(), value.to_string()));
        self
    }

    pub(super) fn with_path(self, name: &str, path: impl AsRef<Path>) -> Self {
        self.with(name, path.as_ref().display())
    }

    /// Applies the user's arguments for `component`.
    pub(super) fn customized(self, config: &KubernetesConfig, component: &str) -> Self {
        self.merged(config.arguments.get(component).map_or(&[], Vec::as_slice))
    }

    /// As in K3s, `name=value` replaces the default, `name+=value` appends to its list, `name-=value`
    /// prepends to it, and a bare name means `true`.
    fn merged(mut self, extra: &[String]) -> Self {
        let mut own: Vec<(String, String)> = Vec::new();
        for argument in extra {
            let argument = argument.trim_start_matches('-');
            let (key, value) = argument.split_once('=').unwrap_or((argument, "true"));
            let name = key.trim_end_matches(['+', '-']);
            let existing = own.iter_mut().chain(&mut self.0).find(|(other, _)| other == name);
            match existing {
                Some((_, list)) if key.ends_with('+') => *list = format!("{list},{value}"),
                Some((_, list)) if key.ends_with('-') => *list = format!("{value},{list}"),
                _ => own.push((name.to_owned(), value.to_owned())),
            }
        }
        self.0.retain(|(name, _)| own.iter().all(|(other, _)| other != name));
        self.0.extend(own);
        self
    }

    /// Removes a default that the component refuses in combination with `alternative`, if the user
    /// has given that.
    pub(super) fn superseded(mut self, name: &str, default: &str, alternative: &str) -> Self {
        if self.get(alternative).is_some() {
            self.0.retain(|(other, value)| other != name || value != default);
        }
        self
    }

    /// Enables an admission plugin in addition to the user's, unless the user has disabled it.
    pub(super) fn with_admission_plugin(mut self, plugin: &str) -> Self {
        const ENABLE: &str = "enable-admission-plugins";
        let is_listed = self.0.iter().any(|(name, list)| {
            [ENABLE, "disable-admission-plugins"].contains(&name.as_str())
                && list.split(',').any(|listed| listed == plugin)
        });
        match self.0.iter_mut().find(|(name, list)| name == ENABLE && !list.is_empty()) {
            _ if is_listed => {}
            Some((_, list)) => *list = format!("{plugin},{list}"),
            None => return self.with(ENABLE, plugin),
        }
        self
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// Returns where this host reaches the listener that two arguments describe, unless its port is 0.
    pub(super) fn local_endpoint(&self, address: &str, port: &str) -> Option<String> {
        let port = self.get(port)?.parse().ok().filter(|port| *port != 0)?;
        Some(local_endpoint(SocketAddr::new(self.get(address)?.parse().ok()?, port)))
    }

    pub(super) fn to_command_line(&self) -> Vec<String> {
        self.0.iter().map(|(name, value)| format!("--{name}={value}")).collect()
    }
}

/// Returns where this host reaches a listener that is bound to `address`.
pub(super) fn local_endpoint(address: SocketAddr) -> String {
    let ip =
        if address.ip().is_unspecified() { IpAddr::from([127, 0, 0, 1]) } else { address.ip() };
    SocketAddr::new(ip, address.port()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_admission_plugin_stays_enabled_unless_it_is_disabled_by_name() {
        for (given, expected) in [
            ("v=2", "--v=2 --enable-admission-plugins=Ours"),
            ("enable-admission-plugins=A,B", "--enable-admission-plugins=Ours,A,B"),
            ("enable-admission-plugins+=A", "--enable-admission-plugins=Ours,A"),
            ("enable-admission-plugins=A,Ours", "--enable-admission-plugins=A,Ours"),
            ("disable-admission-plugins=A,Ours", "--disable-admission-plugins=A,Ours"),
        ] {
            let merged = Arguments::default().merged(&[given.to_owned()]);
            assert_eq!(merged.with_admission_plugin("Ours").to_command_line().join(" "), expected);
        }
    }

    #[test]
    fn a_superseded_default_is_removed_but_the_users_value_is_not() {
        let line = |extra: &[&str]| {
            let extra: Vec<_> = extra.iter().map(ToString::to_string).collect();
            let merged = Arguments::default().with("mode", "Node").merged(&extra);
            merged.superseded("mode", "Node", "config").to_command_line().join(" ")
        };
        assert_eq!(line(&[]), "--mode=Node");
        assert_eq!(line(&["config=/a"]), "--config=/a");
        assert_eq!(line(&["config=/a", "mode=RBAC"]), "--config=/a --mode=RBAC");
    }

    #[test]
    fn the_users_arguments_replace_extend_or_repeat() {
        let defaults = Arguments::default()
            .with("plugins", "A")
            .with("modes", "Node")
            .with("port", 1)
            .with("bind", "0.0.0.0");
        let extra =
            ["plugins+=B", "--modes-=Webhook", "port=2", "debug", "key=a=1", "key=b", "gates+=X"];
        let merged = defaults.merged(&extra.map(str::to_owned));
        assert_eq!(
            merged.to_command_line().join(" "),
            "--plugins=A,B --modes=Webhook,Node --bind=0.0.0.0 --port=2 --debug=true --key=a=1 --key=b --gates=X"
        );
        assert_eq!(merged.local_endpoint("bind", "port").as_deref(), Some("127.0.0.1:2"));
    }
}
