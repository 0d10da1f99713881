//! The variables that describe a template to itself.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

use chrono::{DateTime, Local};
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_template::Var;
use serde_json::{Value as Json, json};

/// Returns Ansible's `template_…` variables for the template at `path` that is written to `dest`,
/// plus `ansible_managed` if `ansible.cfg` defines it.
pub(crate) fn template_vars(path: &Path, dest: Option<&Json>, managed: Option<&str>) -> VarLayer {
    let date = |time: SystemTime| DateTime::<Local>::from(time).format("%F %T%.6f").to_string();
    let file = path.metadata().ok();
    let modified =
        file.as_ref().and_then(|file| file.modified().ok()).unwrap_or(SystemTime::UNIX_EPOCH);
    let vars = [
        ("destpath", json!(dest)),
        ("host", json!(rustix::system::uname().nodename().to_string_lossy())),
        ("uid", json!(file.as_ref().map(|file| user_name(file.uid())))),
        ("mtime", json!(date(modified))),
        ("run_date", json!(date(SystemTime::now()))),
    ];
    let vars = vars.map(|(name, value)| (format!("template_{name}"), Var::Plain(value)));
    let managed =
        managed.map(|format_string| Var::Template(expand_managed(format_string, modified).into()));
    vars.into_iter().chain(managed.map(|var| ("ansible_managed".to_owned(), var))).collect()
}

/// Expands the `strftime` codes in `format_string` with the file's date, and replaces `{file}`,
/// `{host}` and `{uid}` with template variables.
fn expand_managed(format_string: &str, modified: SystemTime) -> String {
    let mut text = String::new();
    if DateTime::<Local>::from(modified).format(format_string).write_to(&mut text).is_err() {
        format_string.clone_into(&mut text);
    }
    text.replace("{{", "{")
        .replace("}}", "}")
        .replace("{file}", "{{ template_path }}")
        .replace("{host}", "{{ template_host }}")
        .replace("{uid}", "{{ template_uid }}")
}

/// Returns the name of a user on the control node, falling back to the UID.
fn user_name(id: u32) -> String {
    let (id, passwd) = (id.to_string(), std::fs::read_to_string("/etc/passwd").unwrap_or_default());
    let line = passwd.lines().find(|line| line.split(':').nth(2) == Some(&id));
    line.and_then(|line| line.split(':').next()).map_or(id, str::to_owned)
}
