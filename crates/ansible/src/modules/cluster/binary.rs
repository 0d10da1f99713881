//! The `binary` module: installs this program on the host by copying the pushed executor, which is
//! the copy of this program that the run uploaded to perform its tasks.
//!
//! The `true` passed to `path_read` and `HostState::path` requests the file's SHA-256 hash.

use k3sup_rs_cluster::rolling::skew;
use k3sup_rs_protocol::{CommandSpec, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{Attributes, text};
use crate::modules::files::content;
use crate::modules::files::content::{DesiredContent, DesiredFile};
use crate::modules::files::mode::Mode;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
};

/// The timeout for querying a binary's version, in milliseconds.
const VERSION_TIMEOUT_MS: u64 = 10_000;

pub(crate) static BINARY: ModuleSpec = module_spec(
    "binary",
    &["path", "dest", "mode", "owner", "group"],
    &["path|dest"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "dest")]
    path: String,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let path = text(args, &["path", "dest"]).map(|path| path_read(path, true));
    std::iter::once(Read::Facts).chain(path).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let facts = host_state.facts()?;
    if let Some(newer) = newer(host_state, &args.path, &facts.executor_sha256)? {
        let reason = format!(
            "{} is version {newer}, newer than this program ({}), and is kept",
            args.path,
            k3sup_rs_core::version::current_version()
        );
        return Ok(ModulePlan { skipped: Some(reason), ..ModulePlan::default() });
    }
    let mut attributes = Attributes::from_input(input, host_state)?;
    attributes.mode = attributes.mode.or(Some(Mode::Bits(0o755)));
    let desired = DesiredFile {
        path: args.path,
        content: DesiredContent::CopyOf {
            path: facts.executor_path.clone(),
            sha256: facts.executor_sha256.clone(),
        },
        attributes,
        mode_new: 0o755,
        backup: false,
        force: true,
        validate: Vec::new(),
    };
    content::plan(input, host_state, desired)
}

/// Returns the version of the binary at `path` if it is a different, newer build. An older control
/// node must not undo an upgrade.
fn newer(
    host_state: &HostState,
    path: &str,
    executor_sha256: &str,
) -> Result<Option<String>, PlanError> {
    let existing = host_state.path(path, true)?;
    let is_different_build = existing
        .and_then(|facts| facts.sha256.as_deref())
        .is_some_and(|hash| hash != executor_sha256);
    if !is_different_build {
        return Ok(None);
    }
    let read = Read::Command(CommandSpec {
        argv: [path, "version", "--output", "json"].map(str::to_owned).to_vec(),
        timeout_ms: VERSION_TIMEOUT_MS,
        ..CommandSpec::default()
    });
    if !host_state.has(&read) {
        return Err(PlanError::Missing(vec![read]));
    }
    // A binary that does not run is not worth keeping.
    let Some(ReadResult::Output(output)) = host_state.peek(&read) else { return Ok(None) };
    let version_info: Option<Json> = serde_json::from_slice(&output.stdout).ok();
    let version = version_info
        .as_ref()
        .and_then(|version_info| version_info.get("version"))
        .and_then(Json::as_str);
    let version = version
        .filter(|version| skew::is_newer(version, k3sup_rs_core::version::current_version()));
    Ok(version.map(str::to_owned))
}
