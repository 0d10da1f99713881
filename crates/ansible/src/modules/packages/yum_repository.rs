//! The `yum_repository` module: manages the package repositories of dnf and yum.

use k3sup_rs_protocol::Change;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{State, file_keys};
use crate::modules::coerce::CoercingDeserializer;
use crate::modules::files::edit::{EditArgs, EditableFile};
use crate::modules::host_commands::observe_any_change;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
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

/// The keys whose values are booleans.
const FLAGS: &[&str] = &[
    "async",
    "countme",
    "enabled",
    "enablegroups",
    "gpgcheck",
    "module_hotfixes",
    "repo_gpgcheck",
    "s3_enabled",
    "skip_if_unavailable",
    "sslverify",
];

/// The keys that have an alias.
const ALIASES: &[(&str, &str)] = &[
    ("exclude", "excludepkgs"),
    ("sslcacert", "ca_cert"),
    ("sslclientcert", "client_cert"),
    ("sslclientkey", "client_key"),
    ("sslverify", "validate_certs"),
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
        "ca_cert",
        "client_cert",
        "client_key",
        "throttle",
        "timeout",
        "username"
    ],
    &["name"],
    observe_any_change,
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
    if present && !["baseurl", "mirrorlist", "metalink"].iter().any(|key| input.is_set(key)) {
        return Err(PlanError::failed("one of `baseurl`, `mirrorlist` and `metalink` is required"));
    }
    let directory =
        host_state.expand_path(input, args.reposdir.as_deref().unwrap_or("/etc/yum.repos.d"))?;
    let file = args.file.as_deref().unwrap_or(&args.name);
    let path = format!("{}/{file}.repo", directory.trim_end_matches('/'));
    let editable = EditableFile::open(host_state, &path)?;
    let before = editable.content.clone().unwrap_or_default();
    let section = present.then(|| section(&args, &input.args)).transpose()?;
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
    if input.is_set("password") || input.is_set("proxy_password") {
        plan.diffs.clear();
    }
    plan.set_result("dest", path);
    plan.set_result("repo", args.name);
    plan.set_result("state", if present { "present" } else { "absent" });
    Ok(plan)
}

fn section(args: &Args, raw_args: &Map<String, Json>) -> Result<String, PlanError> {
    let mut section = format!("[{}]\n", args.name);
    for key in KEYS {
        let argument = if *key == "name" { "description" } else { key };
        let alias = ALIASES.iter().find(|(name, _)| name == key).map(|(_, alias)| *alias);
        let value = raw_args.get(argument).or_else(|| raw_args.get(alias?));
        let Some(value) = value.filter(|value| !value.is_null()) else { continue };
        let value = CoercingDeserializer(value.clone());
        let text = match *key {
            "baseurl" | "gpgkey" => Vec::<String>::deserialize(value).map(|urls| urls.join("\n")),
            "exclude" | "includepkgs" => {
                Vec::<String>::deserialize(value).map(|names| names.join(" "))
            }
            key if FLAGS.contains(&key) => {
                bool::deserialize(value).map(|flag| u8::from(flag).to_string())
            }
            _ => String::deserialize(value),
        };
        let text =
            text.map_err(|error| PlanError::failed(format!("argument `{argument}`: {error}")))?;
        // An indented line continues the value.
        section.extend([key, " = ", &text.trim_end().replace('\n', "\n\t"), "\n"]);
    }
    Ok(section + "\n")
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
        let text = section(&input.decode().unwrap(), &input.args).unwrap();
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
