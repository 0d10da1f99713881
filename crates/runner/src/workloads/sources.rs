//! Finds and renders the files on the control node that inventory variables name.

use std::path::{Path, PathBuf};

use k3sup_rs_ansible::template::{Engine, RenderedText, Vars};
use k3sup_rs_core::fs::expand_home;
use k3sup_rs_core::vault::is_encrypted;
use k3sup_rs_distribution::settings::eval_host_var;

use crate::files::source_files::source_file;

/// Returns the path for `name`, which is relative to the inventory or else to the working directory.
pub(super) fn find(
    engine: &Engine,
    vars: &Vars,
    variable: &str,
    name: &str,
) -> Result<PathBuf, String> {
    let path = expand_home(name);
    let beside_inventory =
        eval_host_var(engine, vars, "inventory_dir").map(|dir| Path::new(&dir).join(&path));
    let found = beside_inventory.into_iter().chain([path]).find(|path| path.exists());
    found.ok_or_else(|| {
        format!(
            "`{variable}`: {name} is neither next to the inventory nor in the working directory"
        )
    })
}

/// Returns the text of a file, decrypted if `ansible-vault` encrypted it.
pub(super) fn read(
    engine: &Engine,
    vars: &Vars,
    path: &Path,
    is_template: bool,
) -> Result<RenderedText, String> {
    let name = path.display();
    let mut text = source_file(path)?.text;
    let is_secret = is_encrypted(text.as_bytes());
    if is_secret {
        let control_node = vars.outside().ok_or_else(|| "no vault password was given".to_owned());
        let plain = control_node.and_then(|control_node| control_node.open_vault_bytes(&text));
        let plain = plain.map_err(|error| format!("cannot decrypt {name}: {error}"))?;
        text = String::from_utf8(plain).map_err(|_| format!("{name} is not UTF-8 text"))?;
    }
    if !is_template {
        return Ok(RenderedText { text, secret: is_secret });
    }
    let rendered = engine.render(&text, vars).map_err(|error| {
        let line = error.line.map(|line| format!(":{line}")).unwrap_or_default();
        format!("{name}{line}: {error}; if the file is not a template, list it as `{{src: …, template: false}}`")
    })?;
    Ok(RenderedText { secret: rendered.secret || is_secret, ..rendered })
}
