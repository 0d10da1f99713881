//! The `yum_repository` module: manages the package repositories of dnf and yum.

use k3sup_rs_cluster::protocol::Change;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{State, file_keys};
use crate::modules::files::edit::{EditArgs, EditableFile};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

/// The keys of a repository section (yum.conf(5)), in the order in which Ansible writes them.
const KEYS: &[&str] = &[
    "async",
    "bandwidth",
    "baseurl",
    "cost",
    "countme",
    "deltarpm_percentage",
    "enabled",
    "enablegroups",
    "exclude",
    "failovermethod",
    "gpgcheck",
    "gpgkey",
    "include",
    "includepkgs",
    "ip_resolve",
    "metadata_expire",
    "metalink",
    "mirrorlist",
    "module_hotfixes",
    "name",
    "password",
    "priority",
    "proxy",
    "proxy_password",
    "proxy_username",
    "repo_gpgcheck",
    "retries",
    "s3_enabled",
    "skip_if_unavailable",
    "sslcacert",
    "sslclientcert",
    "sslclientkey",
    "sslverify",
    "throttle",
    "timeout",
    "username",
];

pub(crate) static YUM_REPOSITORY: ModuleSpec = module_spec(
    "yum_repository",
    file_keys![
        "name",
        "description",
        "file",
        "reposdir",
        "state",
        "async",
        "bandwidth",
        "baseurl",
        "cost",
        "countme",
        "deltarpm_percentage",
        "enabled",
        "enablegroups",
        "exclude",
        "excludepkgs",
        "failovermethod",
        "gpgcheck",
        "gpgkey",
        "include",
        "includepkgs",
        "ip_resolve",
        "metadata_expire",
        "metalink",
        "mirrorlist",
        "module_hotfixes",
        "password",
        "priority",
        "proxy",
        "proxy_password",
        "proxy_username",
        "repo_gpgcheck",
        "retries",
        "s3_enabled",
        "skip_if_unavailable",
        "sslcacert",
        "sslclientcert",
        "sslclientkey",
        "sslverify",
        "validate_certs",
        "throttle",
        "timeout",
        "username"
    ],
    &["name"],
    no_reads,
    plan,
);

#[derive(Deserialize)]
struct Args {
    name: String,
    description: Option<String>,
    file: Option<String>,
    reposdir: Option<String>,
    #[serde(default)]
    state: State,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let present = args.state == State::Present;
    if present && args.description.is_none() {
        return Err(PlanError::failed("argument `description` is missing"));
    }
    let directory = args.reposdir.as_deref().unwrap_or("/etc/yum.repos.d");
    let file = args.file.as_deref().unwrap_or(&args.name);
    let path = format!("{}/{file}.repo", directory.trim_end_matches('/'));
    let editable = EditableFile::open(host_state, &path)?;
    let before = editable.content.clone().unwrap_or_default();
    let section = present.then(|| section(&args, &input.args));
    let after = with_section(&before, &args.name, section.as_deref());
    let mut plan = if after == before {
        editable.plan_unchanged(input, host_state)?
    } else if after.trim().is_empty() {
        let mut plan = ModulePlan::default();
        plan.change(
            Change::Remove { path: path.clone() },
            format!("{path} has no other repository"),
        );
        plan
    } else {
        editable.plan_write(input, host_state, &EditArgs::for_path(&path), after)?
    };
    plan.set_result("repo", args.name);
    plan.set_result("state", if present { "present" } else { "absent" });
    Ok(plan)
}

fn section(args: &Args, raw_args: &Map<String, Json>) -> String {
    let value = |key: &str| {
        let value = match key {
            "name" => return args.description.clone(),
            "exclude" => raw_args.get(key).or(raw_args.get("excludepkgs")),
            "sslverify" => raw_args.get(key).or(raw_args.get("validate_certs")),
            key => raw_args.get(key),
        };
        Some(match value? {
            Json::Bool(value) => u8::from(*value).to_string(),
            // URLs go on separate lines.
            Json::Array(items) => {
                let items: Vec<&str> = items.iter().filter_map(Json::as_str).collect();
                items.join(if matches!(key, "baseurl" | "gpgkey") { "\n\t" } else { " " })
            }
            Json::String(text) => {
                match (text.as_str(), key.contains("check") || key == "enabled") {
                    ("yes" | "True" | "true", true) => "1".to_owned(),
                    ("no" | "False" | "false", true) => "0".to_owned(),
                    _ => text.clone(),
                }
            }
            other => other.to_string(),
        })
    };
    let line = |key: &&str| value(key).map(|value| format!("{key} = {value}\n"));
    format!("[{}]\n{}\n", args.name, KEYS.iter().filter_map(line).collect::<String>())
}

/// Returns `text` with the section moved to the end or removed, unless it already matches `wanted`.
fn with_section(text: &str, name: &str, wanted: Option<&str>) -> String {
    let header = format!("[{name}]");
    let mut current_section = String::new();
    let mut rest = String::new();
    let mut in_section = false;
    for line in text.split_inclusive('\n') {
        if line.starts_with('[') {
            in_section = line.trim_end() == header;
        }
        if in_section { &mut current_section } else { &mut rest }.push_str(line);
    }
    match wanted {
        Some(wanted) if current_section.trim() == wanted.trim() => text.to_owned(),
        Some(wanted) => format!("{rest}{wanted}"),
        None => rest,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_yum_repository_is_a_section() {
        let Json::Object(args) = json!({
            "name": "epel", "description": "EPEL", "baseurl": ["https://a/", "https://b/"], "gpgcheck": true
        }) else {
            panic!()
        };
        let input = ModuleInput { args, ..ModuleInput::default() };
        let text = section(&input.decode().unwrap(), &input.args);
        assert_eq!(
            text,
            "[epel]\nbaseurl = https://a/\n\thttps://b/\ngpgcheck = 1\nname = EPEL\n\n"
        );
        let other = "[other]\nname = x\n\n";
        let both = with_section(other, "epel", Some(&text));
        assert_eq!(both, format!("{other}{text}"));
        assert_eq!(with_section(&both, "epel", Some(&text)), both);
        assert_eq!(with_section(&both, "epel", None), other);
    }
}
