//! Finds a program for the hosts that the inventory supplies instead of a download.

use std::path::PathBuf;

use k3sup_rs_distribution::release::{check_architecture, check_completeness, expand_path};
use k3sup_rs_template::{Engine, Vars};
use serde_json::Value as Json;

use super::sources;
use super::variables::value;

pub(super) fn go_architecture(architecture: &str) -> &str {
    match architecture {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

pub(super) fn given_program(
    engine: &Engine,
    vars: &Vars,
    variable: &str,
    architecture: &str,
) -> Result<Option<PathBuf>, String> {
    let given = value(engine, vars, variable)?;
    let name = match &given {
        Json::Null => return Ok(None),
        Json::Object(all) => all.get(architecture).or(all.get(go_architecture(architecture))),
        name => Some(name),
    };
    let name = name.and_then(Json::as_str);
    let name = name.ok_or_else(|| format!("`{variable}` has no entry for {architecture}"))?;
    let path = sources::find(engine, vars, variable, name)?;
    check_architecture(&path, architecture)
        .and_then(|()| check_completeness(&path))
        .map_err(|reason| format!("`{variable}`: {name}: {reason}"))?;
    Ok(Some(expand_path(&path.to_string_lossy())))
}
