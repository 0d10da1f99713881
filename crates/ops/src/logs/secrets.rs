//! Collects the secrets that may appear in logs, and masks them.

use std::cmp::Reverse;

use k3sup_rs_cluster::logs::mask_credentials;
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::secret::{MASK, Secret, is_secret_name};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_template::Var;
use parking_lot::Mutex;
use serde_json::Value as Json;

use crate::client::{ClientResult, HostClient};
use crate::token::LocalTokens;

/// The minimum length of a secret to mask. Shorter ones would match too much ordinary text.
const LENGTH_MIN: usize = 6;

/// The secrets of the inventory, of the control node and of the hosts that have been read.
pub(crate) struct KnownSecrets<'a> {
    inventory: &'a Inventory,
    values: Mutex<Vec<Secret>>,
}

impl<'a> KnownSecrets<'a> {
    pub(crate) fn on_control_node(inventory: &'a Inventory) -> Self {
        let secrets = Self { inventory, values: Mutex::default() };
        for (name, var) in inventory.hosts.iter().flat_map(|host| host.vars.iter()) {
            match var {
                Var::Secret(secret) => secrets.add(secret.expose()),
                Var::Sensitive { value, .. } => secrets.add_nested(name, value),
                _ => {}
            }
        }
        // The hosts have the tokens that are in use, so damaged local files are no obstacle.
        for token in LocalTokens::new(inventory, true).and_then(|it| it.all()).unwrap_or_default() {
            secrets.add(token.password.expose());
        }
        secrets
    }

    /// Adds the tokens and the secret settings of a node, which this control node may not know.
    pub(super) async fn read_from(
        &self,
        client: &mut HostClient<'_>,
        layout: &Layout,
    ) -> ClientResult<()> {
        let Layout { config_dir, config_file, data_dir, .. } = layout;
        let mut paths = vec![
            layout.token_file.clone(),
            format!("{config_dir}/agent-token"),
            format!("{data_dir}/server/token"),
            format!("{data_dir}/server/agent-token"),
        ];
        let token_count = paths.len();
        paths.extend([config_file.clone(), layout.env_file.clone()]);
        paths.extend(client.glob(format!("{config_file}.d/*.y*ml")).await?);
        for (index, content) in client.read_files(paths).await?.iter().enumerate() {
            let text = String::from_utf8_lossy(content.as_deref().unwrap_or_default());
            if index < token_count {
                self.add(text.trim());
            } else {
                text.lines().filter_map(secret_setting).for_each(|value| self.add(value));
            }
        }
        Ok(())
    }

    pub(crate) fn mask<'m>(&self, messages: impl Iterator<Item = &'m mut String>) {
        let values = self.values.lock();
        for message in messages {
            let vault = self.inventory.outside.iter().flat_map(|it| it.vault_values_in(message));
            let known = values.iter().filter(|secret| message.contains(secret.expose())).cloned();
            let mut found: Vec<Secret> =
                known.chain(vault).filter(|secret| secret.expose().len() >= LENGTH_MIN).collect();
            // One secret may contain another.
            found.sort_by_key(|secret| Reverse(secret.expose().len()));
            for secret in found {
                *message = message.replace(secret.expose(), MASK);
            }
            *message = mask_credentials(message);
        }
    }

    fn add(&self, text: &str) {
        let secret = Token::parse(text).map_or_else(|_| Secret::new(text), |token| token.password);
        let mut values = self.values.lock();
        if !values.contains(&secret) {
            values.push(secret);
        }
    }

    fn add_nested(&self, name: &str, value: &Json) {
        match value {
            Json::String(text) if is_secret_setting(name) => self.add(text),
            Json::Array(items) => items.iter().for_each(|item| self.add_nested(name, item)),
            Json::Object(map) => map.iter().for_each(|(name, item)| self.add_nested(name, item)),
            _ => {}
        }
    }
}

fn is_secret_setting(name: &str) -> bool {
    is_secret_name(name) || name.ends_with("SECRET_ACCESS_KEY")
}

/// Returns the secret in a line of a configuration or environment file. The file is not parsed,
/// because a broken one is a reason to read the logs.
fn secret_setting(line: &str) -> Option<&str> {
    let (name, value) = line.trim_start_matches("export ").split_once([':', '='])?;
    let [name, value] = [name, value].map(|text| text.trim().trim_matches(['"', '\'']));
    is_secret_setting(name).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_settings_are_found_in_yaml_and_in_environment_files() {
        for line in
            ["etcd-s3-secret-key: \"a:b=\"", "K3S_TOKEN='a:b='", "AWS_SECRET_ACCESS_KEY=a:b="]
        {
            assert_eq!(secret_setting(line), Some("a:b="));
        }
        assert_eq!(secret_setting("token-file: /etc/token"), None);
    }
}
