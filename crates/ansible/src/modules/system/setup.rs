//! The `setup`, `gather_facts` and `ping` modules: gather facts and test the connection.

use k3sup_rs_protocol::Read;
use k3sup_rs_template::fnmatch;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::facts::{facts, local_facts, subsets};
use crate::modules::host_commands::query_command;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

/// The directory of the local facts that are always gathered.
const FACT_PATH_DEFAULT: &str = "/etc/ansible/facts.d";

/// Prints the name and the content or output of each local fact in the directory `$0`, each
/// followed by a NUL.
const LOCAL_FACTS_SCRIPT: &str = r#"
for file in "$0"/*.fact; do
  [ -f "$file" ] || continue
  printf '%s\0' "$(basename "$file" .fact)"
  if [ -x "$file" ]; then "$file"; else cat "$file"; fi
  printf '\0'
done
"#;

const KEYS: &[&str] = &["gather_subset", "filter", "gather_timeout", "fact_path", "parallel"];

pub(crate) static SETUP: ModuleSpec = module_spec("setup", KEYS, &[], observe, plan);
pub(crate) static GATHER_FACTS: ModuleSpec = module_spec("gather_facts", KEYS, &[], observe, plan);
pub(crate) static PING: ModuleSpec = module_spec("ping", &["data"], &[], observe, ping);

#[derive(Deserialize)]
struct Args {
    #[serde(default)]
    filter: Vec<String>,
    #[serde(default)]
    gather_subset: Vec<String>,
    fact_path: Option<String>,
}

fn observe(_: &Map<String, Json>) -> Vec<Read> {
    vec![Read::Facts]
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut facts = facts(host_state.facts()?);
    if let Some(path) = args.fact_path.filter(|path| !path.is_empty() && path != FACT_PATH_DEFAULT)
    {
        let local = read_local_facts(host_state, &host_state.expand_path(input, &path)?)?;
        facts.insert("ansible_local".to_owned(), local.into());
    }
    subsets::select(&mut facts, &args.gather_subset).map_err(PlanError::Failed)?;
    let filters = args.filter.iter().filter(|filter| !filter.is_empty());
    let patterns: Vec<_> = filters.map(|filter| fnmatch::compile(filter)).collect();
    if !patterns.is_empty() {
        // A filter matches names with or without the `ansible_` prefix.
        let matches_filter = |name: &str| patterns.iter().any(|pattern| pattern.matches(name));
        facts.retain(|name, _| {
            matches_filter(name) || name.strip_prefix("ansible_").is_some_and(matches_filter)
        });
    }
    let mut plan = ModulePlan::default();
    plan.set_result("ansible_facts", Json::Object(facts.clone()));
    plan.facts = facts;
    plan.warn_unused(input, &["gather_timeout", "parallel"], "all facts are read in one request");
    for subset in
        args.gather_subset.iter().filter(|name| subsets::UNAVAILABLE.contains(&name.as_str()))
    {
        plan.warn(format!("the facts of the subset `{subset}` are not available"));
    }
    Ok(plan)
}

fn read_local_facts(
    host_state: &HostState,
    directory: &str,
) -> Result<Map<String, Json>, PlanError> {
    let output =
        host_state.output(&query_command(&["/bin/sh", "-c", LOCAL_FACTS_SCRIPT, directory]))?;
    let output = String::from_utf8_lossy(&output.stdout);
    let mut fields = output.split('\0').map(str::to_owned);
    let files: Vec<_> = std::iter::from_fn(|| fields.next().zip(fields.next())).collect();
    Ok(local_facts(&files))
}

#[derive(Deserialize)]
struct PingArgs {
    data: Option<String>,
}

fn ping(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: PingArgs = input.decode()?;
    host_state.facts()?;
    if args.data.as_deref() == Some("crash") {
        return Err(PlanError::failed("boom: `data: crash` makes `ping` fail"));
    }
    let mut plan = ModulePlan::default();
    plan.set_result("ping", args.data.as_deref().unwrap_or("pong"));
    Ok(plan)
}
