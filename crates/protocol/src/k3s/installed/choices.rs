//! The defaults that a K3s cluster gets when it is created, and then keeps.
//!
//! Changing one of them under a running cluster would lock its agents out, make its Secrets
//! unreadable or hide its snapshots. So where the inventory is silent, the servers' files decide.

use serde::{Deserialize, Serialize};

use super::{Files, K3sInstallation, Settings, settings};

/// The start of an agent token that is derived from the servers' token, and changes with it.
pub const DERIVED_PREFIX: &str = "derived-";

/// What one server's files say.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerChoices {
    /// Whether the server has a configuration or data. A service alone is an interrupted installation.
    is_set_up: bool,
    encrypts_secrets: bool,
    /// The agent token that k3sup-rs has configured. It is empty if its file is missing.
    agent_token: Option<String>,
    /// The folder to which the server uploads snapshots. It is empty for the top of the bucket.
    s3_folder: Option<String>,
}

impl ServerChoices {
    /// `all` has the settings of all files, including the drop-ins that k3sup-rs has written.
    pub(super) fn read(
        files: &dyn Files,
        root: &str,
        of: &K3sInstallation,
        all: &Settings,
    ) -> Self {
        let last = |name: &str| all.get(name)?.last().cloned();
        let s3_folder = last("etcd-s3-bucket").map(|_| last("etcd-s3-folder").unwrap_or_default());
        if !of.is_own {
            return Self { is_set_up: true, s3_folder, ..Self::default() };
        }
        let default_dir = format!("{root}/var/lib/rancher/k3s");
        let data = |path| files.text(&format!("{}/{path}", of.data_dir().unwrap_or(&default_dir)));
        let text = files.text(&of.config_file).filter(|text| !text.trim().is_empty());
        let main =
            settings::from_files(text.iter().map(|it| (of.config_file.as_str(), it.as_str())));
        let has_agent_token = main.keys().any(|name| name.starts_with("agent-token"))
            || of.variables.keys().any(|name| name.starts_with("K3S_AGENT_TOKEN"));
        let directory = of.config_file.rsplit_once('/').map_or("", |(directory, _)| directory);
        let agent_token = files.text(&format!("{directory}/agent-token"));
        Self {
            is_set_up: text.is_some() || data("server/token").is_some(),
            encrypts_secrets: match text {
                Some(_) => main.get("secrets-encryption").is_some_and(|it| it == &["true"]),
                None => data("server/cred/encryption-config.json").is_some(),
            },
            agent_token: agent_token
                .map(|token| token.trim().to_owned())
                .or_else(|| has_agent_token.then(String::new)),
            s3_folder,
        }
    }
}

/// The token of the agents, if the inventory has none.
#[derive(PartialEq, Eq)]
pub enum AgentToken<'a> {
    /// They use the servers' token.
    Shared,
    /// It is derived from the servers' token.
    Derived,
    /// An earlier inventory has set this one.
    Kept(&'a str),
}

/// The choices of a cluster, from those of its servers that were reached.
pub struct ClusterChoices<'a>(Vec<&'a ServerChoices>);

impl<'a> ClusterChoices<'a> {
    /// Takes all `installations` on the servers' hosts.
    pub fn of(installations: impl IntoIterator<Item = &'a K3sInstallation>) -> Self {
        let servers = installations.into_iter().filter(|it| it.is_server).map(|it| &it.choices);
        Self(servers.filter(|it| it.is_set_up).collect())
    }

    /// Returns whether no server has been set up.
    pub fn is_new(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the servers encrypt Secrets.
    pub fn encrypts_secrets(&self) -> bool {
        self.0.iter().any(|it| it.encrypts_secrets)
    }

    /// Returns the agents' token.
    pub fn agent_token(&self) -> AgentToken<'a> {
        let mut tokens = self.0.iter().filter_map(|it| it.agent_token.as_deref()).peekable();
        if tokens.peek().is_none() && !self.is_new() {
            return AgentToken::Shared;
        }
        let given = tokens.find(|it| !it.is_empty() && !it.starts_with(DERIVED_PREFIX));
        given.map_or(AgentToken::Derived, AgentToken::Kept)
    }

    /// Returns the S3 folder that the servers use, if they use one.
    pub fn s3_folder(&self) -> Option<&'a str> {
        self.0.iter().find_map(|it| it.s3_folder.as_deref())
    }
}
