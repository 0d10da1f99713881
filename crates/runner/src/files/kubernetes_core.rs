//! Does what the action plugin of the collection `kubernetes.core` does before a module runs: renders
//! `template`, and finds the files that a module on the control node reads.

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{SourceFile, read_vars};
use k3sup_rs_core::vault::is_encrypted;
use k3sup_rs_template::Vars;
use serde_json::Value as Json;

use super::module_content::{ContentResult, decrypt, failed_outcome, supply_template};
use crate::context::RunContext;

pub(super) const PACKAGE: &str = "ansible_collections.kubernetes.core.plugins.modules";

pub(super) fn prepare(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
    input: &mut ModuleInput,
) -> ContentResult {
    if input.is_here {
        // With `from_pod`, `local_path` is written, and must not become one of the role's files.
        let is_download = input.args.get("state").is_some_and(|it| it == "from_pod");
        for key in ["src", "kubeconfig"].into_iter().chain((!is_download).then_some("local_path")) {
            if let Some(Json::String(name)) = input.args.get_mut(key)
                && !name.is_empty()
                && let Some(path) = context.library.path_at("files", name, &step.task.place)
            {
                *name = std::path::absolute(&path).unwrap_or(path).display().to_string();
            }
        }
        decrypt_kubeconfig(vars, input)?;
    }
    // The module reports that the two arguments exclude each other.
    if input.args.get("definition").is_some_and(|it| !it.is_null()) {
        return Ok(());
    }
    let templates = match input.args.shift_remove("template") {
        None | Some(Json::Null) => return Ok(()),
        Some(Json::Array(templates)) => templates,
        Some(template) => vec![template],
    };
    let mut documents = Vec::new();
    for template in templates {
        let path = template.get("path").unwrap_or(&template).as_str();
        let path = path.ok_or_else(|| failed_outcome("`template` needs a `path`".to_owned()))?;
        let args = template.as_object().cloned().unwrap_or_default();
        let mut rendered = ModuleInput { args, ..ModuleInput::default() };
        supply_template(context, step, vars, &mut rendered, path)?;
        if !rendered.secrets.is_empty() {
            input.secrets.insert("definition".to_owned());
        }
        documents.push(String::from_utf8_lossy(&rendered.content.unwrap_or_default()).into_owned());
    }
    input.args.insert("definition".to_owned(), documents.join("\n---\n").into());
    Ok(())
}

/// Replaces the path of an encrypted kubeconfig with its content.
fn decrypt_kubeconfig(vars: &Vars, input: &mut ModuleInput) -> ContentResult {
    let path = input.args.get("kubeconfig").and_then(Json::as_str).unwrap_or_default().to_owned();
    let encrypted = std::fs::read_to_string(&path).unwrap_or_default();
    if is_encrypted(encrypted.as_bytes()) {
        let text = String::from_utf8_lossy(&decrypt(vars, input, &path, &encrypted)?).into_owned();
        let settings = read_vars(&SourceFile { text, ..SourceFile::default() })
            .map_err(|_| failed_outcome(format!("{path} is not a kubeconfig")))?;
        input.args.insert("kubeconfig".to_owned(), settings.into_iter().collect());
        input.secrets.insert("kubeconfig".to_owned());
    }
    Ok(())
}
