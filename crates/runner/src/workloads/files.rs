//! The variable `files`.

use k3sup_rs_ansible::template::{Engine, Var, Vars};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::{list, sources};

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct File {
    dest: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    src: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<String>,
    #[serde(skip_serializing)]
    template: Option<bool>,
    mode: Option<Json>,
    owner: Option<String>,
    group: Option<String>,
}

/// Returns the arguments of `copy` for each of a host's files. `root` is the root of a lab host.
pub(super) fn read(engine: &Engine, vars: &Vars, root: &str) -> Result<Var, String> {
    if belongs_to_a_playbook(vars) {
        return Ok(Var::data(json!([]), false));
    }
    let (mut files, mut is_secret) = list::<File>(engine, vars, "files")?;
    let mut paths = Vec::new();
    for file in &mut files {
        let dest = file.dest.clone();
        if !dest.starts_with('/') || paths.contains(&dest) {
            return Err(format!("`files`: {dest} must be an absolute path, and be listed once"));
        }
        match (file.src.take(), &file.content) {
            (None, Some(_)) => {}
            (Some(src), None) => {
                let path = sources::find(engine, vars, "files", &src)?;
                if !path.is_file() {
                    return Err(format!("`files`: {src} is not a file"));
                }
                if file
                    .template
                    .unwrap_or_else(|| path.extension().is_some_and(|suffix| suffix == "j2"))
                {
                    let rendered = sources::read(engine, vars, &path, true)?;
                    is_secret |= rendered.secret;
                    file.content = Some(rendered.text);
                } else {
                    file.src =
                        Some(std::path::absolute(&path).unwrap_or(path).display().to_string());
                }
            }
            _ => return Err(format!("`files`: {dest} needs either `src` or `content`")),
        }
        if !dest.starts_with(root) {
            file.dest = format!("{root}{dest}");
        }
        paths.push(dest);
    }
    Ok(Var::data(json!(files), is_secret))
}

/// Returns whether `files` cannot have a destination, as with a list of names for the user's own
/// playbook. The inventory's validation has warned about it.
fn belongs_to_a_playbook(vars: &Vars) -> bool {
    let Some(Var::Plain(files) | Var::Template(files) | Var::Sensitive { value: files, .. }) =
        vars.get("files")
    else {
        return false;
    };
    // A brace starts a mapping or a template.
    !files.to_string().contains('{')
}
