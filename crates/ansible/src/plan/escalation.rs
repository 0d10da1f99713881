//! The settings of privilege escalation that a playbook can change.

use k3sup_rs_template::{Engine, Vars, plain_text};

/// Checks that `method` is a supported value of `become_method`.
///
/// # Errors
/// Returns a message that lists the supported methods.
pub fn check_become_method(method: &str) -> Result<(), String> {
    if matches!(method.rsplit('.').next(), Some("sudo" | "doas" | "su")) {
        Ok(())
    } else {
        Err(format!("become_method must be `sudo`, `doas` or `su`, found `{method}`"))
    }
}

/// Returns the words of the `setting` (`exe` or `flags`) that `vars` have for the become `method`.
///
/// # Errors
/// Returns a message that names the invalid variable.
pub fn become_words(vars: &Vars, method: &str, setting: &str) -> Result<Vec<String>, String> {
    let names = [format!("ansible_{method}_{setting}"), format!("ansible_become_{setting}")];
    let Some(name) = names.iter().find(|name| vars.get(name).is_some()) else {
        return Ok(Vec::new());
    };
    let value = Engine::new().evaluate(&format!("{{{{ {name} }}}}").into(), vars);
    let value = value.map_err(|error| format!("`{name}`: {error}"))?.value;
    let text = if value.is_null() { String::new() } else { plain_text(&value) };
    let mut words = shell_words::split(&text).map_err(|error| format!("`{name}`: {error}"))?;
    // The user and the executor follow these words, and `--` is added where it belongs.
    words.retain(|word| word != "--");
    Ok(words)
}
