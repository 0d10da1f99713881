//! Checks an inventory and its files without a host or a key.
//!
//! It reads them as `up` does, and then sorts the errors: those that a secret or a host's facts may explain are
//! reported as unchecked. A value that has caused one gets a stand-in, so that the next attempt gets further.

use std::collections::BTreeSet;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::risk::Risk;
use k3sup_rs_core::vault::STAND_IN;
use k3sup_rs_core::yaml::report;
use k3sup_rs_inventory::UNKNOWN_VARIABLES;
pub use k3sup_rs_safeguards::Validation;
use regex::Regex;
use serde_json::{Map, Value as Json};

use crate::playbook_run::{Purpose, require_servers};
use crate::{Context, snapshot};

/// Validates the inventory. Its mistakes are part of the result.
pub async fn validate(context: &Context) -> Result<Validation, Failure> {
    let vault = context.observer().vault()?.skipping();
    let (mut stand_ins, mut unchecked) = (Map::new(), BTreeSet::new());
    loop {
        let mut context = context.clone();
        context.vault = Some(vault.clone());
        context
            .options
            .extra_vars
            .extend((!stand_ins.is_empty()).then(|| Json::from(stand_ins.clone()).to_string()));
        let mut found = attempt(&context).await;
        let (skipped, known) = (vault.skipped(), stand_ins.len());
        let mut errors = Vec::new();
        for error in std::mem::take(&mut found.errors) {
            match excuse(&error, &skipped)? {
                Some(Excuse::Variable(name)) if !stand_ins.contains_key(&name) => {
                    unchecked.insert(format!("whether `{name}` is among the encrypted variables"));
                    stand_ins.insert(name, STAND_IN.into());
                }
                Some(Excuse::Variable(_)) if stand_ins.len() > known => {}
                Some(excuse) => {
                    stand_ins.extend(
                        setting_of(&error).filter(|_| found.has_stopped).map(|it| (it, Json::Null)),
                    );
                    unchecked.insert(excuse.describe(&error));
                }
                None if errors.contains(&error) => {}
                None => errors.push(error),
            }
        }
        if stand_ins.len() == known {
            unchecked.extend(skipped.into_iter().chain(found.unchecked));
            let rest = if found.has_stopped {
                "the files, manifests and charts"
            } else {
                "the hosts, and whether the cluster accepts the objects"
            };
            let unchecked = unchecked.into_iter().chain([rest.to_owned()]).collect();
            return Ok(Validation { errors, unchecked, ..found });
        }
    }
}

async fn attempt(context: &Context) -> Validation {
    let inventory = context.inventory().and_then(|inventory| {
        require_servers(&inventory)?;
        snapshot::settings(&inventory).map(|_| inventory)
    });
    let inventory = match inventory {
        Ok(inventory) => inventory,
        Err(failure) => {
            let lines = failure.message.lines().filter(|line| !line.ends_with(" findings"));
            let hints = failure.hints.iter().flat_map(|hint| ["; ", hint]).collect::<String>();
            let errors = lines.map(|line| format!("{line}{hints}")).collect();
            return Validation { errors, has_stopped: true, ..Validation::default() };
        }
    };
    let accepts_slips = context.options.accepted_risks.contains(&Risk::Slip);
    let mut found =
        k3sup_rs_safeguards::validate(&inventory, context.library(Purpose::Up), accepts_slips)
            .await;
    found.warnings.extend(report(&inventory.warnings).lines().map(str::to_owned));
    found.warnings.retain(|warning| !warning.contains(STAND_IN));
    found
}

/// What may explain an error, although `up` would not have it.
#[derive(Debug, PartialEq, Eq)]
enum Excuse {
    /// An encrypted file may define this variable.
    Variable(String),
    Secret,
    Facts,
    Network,
}

impl Excuse {
    fn describe(&self, error: &str) -> String {
        let need = match self {
            Self::Variable(_) | Self::Secret => "a secret",
            Self::Facts => "the facts of a host",
            Self::Network => "a download",
        };
        format!("what needs {need}: {}", error.split("; ").next().unwrap_or(error))
    }
}

/// Judges an `error` of an attempt that has `skipped` these secrets.
fn excuse(error: &str, skipped: &BTreeSet<String>) -> Result<Option<Excuse>, Failure> {
    let pattern = Regex::new(r"`([A-Za-z_]\w*)([^`]*)` is undefined")
        .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
    let undefined = pattern.captures(error).map(|found| found.extract::<2>().1);
    let hides_names = skipped.iter().any(|what| what.starts_with(UNKNOWN_VARIABLES));
    Ok(match undefined {
        Some([name, rest]) if name.starts_with("ansible_") || rest.contains("ansible_") => {
            Some(Excuse::Facts)
        }
        Some([name, _]) if hides_names => Some(Excuse::Variable(name.to_owned())),
        _ if error.contains("cannot decrypt ") && !error.contains("kustomize cannot") => {
            Some(Excuse::Secret)
        }
        // A message about a secret does not quote it.
        _ if error.contains(STAND_IN)
            || (error.contains(": the value ") && !skipped.is_empty()) =>
        {
            Some(Excuse::Secret)
        }
        _ if error.starts_with("`manifests`: ") && error.contains("cannot download") => {
            Some(Excuse::Network)
        }
        _ => None,
    })
}

/// Returns the variable that an error of the inventory is about, which is the first that it quotes.
fn setting_of(error: &str) -> Option<String> {
    let name = error.split('`').nth(1)?.split(['.', '[']).next()?;
    name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_').then(|| name.to_owned())
}
