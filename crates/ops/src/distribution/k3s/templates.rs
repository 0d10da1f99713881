//! The templates of K3s.

use k3sup_rs_ansible::inventory::Host;
use k3sup_rs_ansible::template::{Engine, Var};
use k3sup_rs_cluster::k3s::flags;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_core::error::{ExitCode, Failure};
use serde_json::json;

use super::K3s;
use crate::distribution::templates::Templates;
use crate::render::HostFile;

impl Templates for K3s {
    fn template(&self, file: HostFile, role: Option<Role>) -> String {
        let node = if role == Some(Role::Agent) { "agent" } else { "server" };
        match file {
            HostFile::Systemd => "k3s/k3s.service.j2".to_owned(),
            HostFile::Openrc => "k3s/k3s.openrc.j2".to_owned(),
            HostFile::Config => format!("k3s/{node}.yaml.j2"),
            _ => file.template(role),
        }
    }

    fn template_vars(&self, host: &Host) -> Result<Vec<(String, Var)>, Failure> {
        Ok(vec![("k3s_config".to_owned(), k3s_config(host)?)])
    }

    fn render_note(&self, file: HostFile, host: &Host) -> Option<&'static str> {
        (file == HostFile::CloudInit && host.vars.get("k3s_version").is_none()).then_some(
            "note: `k3s_version` is not set: on first boot the machine installs the \
                 newest release of its channel, which may be newer than the servers",
        )
    }
}

/// Returns the K3s settings of a host, as they are written to its configuration file.
fn k3s_config(host: &Host) -> Result<Var, Failure> {
    let bad_input =
        |reason: String| Failure::new(ExitCode::BadInput, format!("{}: {reason}", host.name));
    let config = Engine::new()
        .evaluate(&json!("{{ config | default({}) }}"), &host.vars)
        .map_err(|error| bad_input(error.to_string()))?;
    let Some(settings) = config.value.as_object() else {
        return Err(bad_input("`config` must be a mapping of K3s's settings".to_owned()));
    };
    let settings = flags::settings_for_role(host.role().unwrap_or(Role::Server), settings);
    Ok(Var::data(settings.into(), config.secret))
}
