//! The `apt_key` and `rpm_key` modules: manage trusted package signing keys.

use bytes::Bytes;
use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec, HttpRequest, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::files::edit::file_read;
use crate::modules::host_commands::{change_command, conclude_self_reported};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
    unexpected_response,
};

/// The `apt_key` script. Its arguments are `present` or `absent`, the key ID, a key server and a
/// keyring. It reads the key from stdin, and prints the IDs of the keys before and after.
const APT_KEY_SCRIPT: &str = r#"
# shellcheck disable=SC2046
state=$1 id=$2 server=$3 ring=$4
command -v apt-key >/dev/null || {
  echo "apt-key is not on the host any more: put the key into /etc/apt/keyrings and name it in the source with signed-by" >&2
  exit 1
}
set --
[ -n "$ring" ] && set -- --keyring "$ring"
list() { apt-key "$@" adv --list-public-keys --with-colons --batch 2>/dev/null | grep '^pub\|^fpr'; }
before=$(list "$@")
short=$(printf %s "$id" | tr -d ' ' | sed 's/^0[xX]//' | tr a-f A-F)
if [ "$state" = absent ]; then
  case $before in *"$short"*) apt-key "$@" del "$short" >/dev/null 2>&1 || exit 1 ;; esac
elif [ -n "$short" ] && case $before in *"$short"*) true ;; *) false ;; esac; then
  :
elif [ -n "$server" ]; then
  apt-key "$@" adv --no-tty --keyserver "$server" --recv "$short" >/dev/null || exit 1
else
  apt-key "$@" add - >/dev/null 2>&1 || { echo "the file is not a key" >&2; exit 1; }
fi
after=$(list "$@")
for keys in "$before" "$after"; do echo "ids" $(echo "$keys" | awk -F: '/^pub/ {print $5}'); done
if [ "$after" = "$before" ]; then echo unchanged; else echo changed; fi
"#;

/// The `rpm_key` script. Its arguments are `present` or `absent`, and the key ID if only the ID was
/// given.
const RPM_KEY_SCRIPT: &str = r#"
state=$1 id=$2
if [ -z "$id" ]; then
  file=$(mktemp) || exit 1
  trap 'rm -f "$file"' EXIT
  cat >"$file"
  id=$(gpg --no-tty --batch --with-colons --fixed-list-mode "$file" 2>/dev/null | awk -F: '/^pub/ {print $5; exit}')
  [ -n "$id" ] || { echo "the file is not a key" >&2; exit 1; }
fi
short=$(printf %s "$id" | tail -c 8 | tr A-F a-f)
known=$(rpm --query gpg-pubkey 2>/dev/null | grep -i "^gpg-pubkey-$short-")
if [ "$state" = present ] && [ -z "$known" ]; then
  rpm --import "$file" || exit 1
  echo changed
elif [ "$state" = absent ] && [ -n "$known" ]; then
  rpm --erase --allmatches $known || exit 1
  echo changed
else
  echo unchanged
fi
"#;

pub(crate) static APT_KEY: ModuleSpec = ModuleSpec {
    conclude: conclude_apt_key,
    ..module_spec(
        "apt_key",
        &["id", "url", "data", "file", "keyring", "keyserver", "state", "validate_certs"],
        &["id|url|data|file"],
        no_reads,
        plan_apt_key,
    )
};

pub(crate) static RPM_KEY: ModuleSpec = ModuleSpec {
    conclude: conclude_self_reported,
    ..module_spec("rpm_key", &["key", "state", "validate_certs"], &["key"], no_reads, plan_rpm_key)
};

#[derive(Deserialize)]
struct Args {
    id: Option<String>,
    url: Option<String>,
    data: Option<String>,
    file: Option<String>,
    key: Option<String>,
    keyring: Option<String>,
    keyserver: Option<String>,
    state: Option<String>,
    validate_certs: Option<bool>,
}

impl Args {
    fn state(&self) -> Result<&str, PlanError> {
        match self.state.as_deref().unwrap_or("present") {
            state @ ("present" | "absent") => Ok(state),
            other => {
                Err(PlanError::failed(format!("`state` must be present or absent, not `{other}`")))
            }
        }
    }
}

/// Downloads the content at `url`.
fn download(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    url: &str,
) -> Result<Bytes, PlanError> {
    let request = HttpRequest {
        url: url.to_owned(),
        method: "GET".to_owned(),
        follow: "all".to_owned(),
        insecure: !args.validate_certs.unwrap_or(true),
        use_proxy: true,
        env: input.environment.clone(),
        timeout_ms: 30_000,
        ..HttpRequest::default()
    };
    match host_state.get(&Read::Http(Box::new(request)))? {
        ReadResult::Http(response) if response.status == 200 => Ok(response.body.clone()),
        ReadResult::Http(response) => {
            let reason = format!(
                "cannot download the key from {url}: {} {}",
                response.status, response.reason
            );
            Err(PlanError::Failed(reason))
        }
        other => Err(unexpected_response(other)),
    }
}

fn file(input: &ModuleInput, host_state: &HostState, path: &str) -> Result<Bytes, PlanError> {
    let path = host_state.expand_path(input, path)?;
    match host_state.get(&file_read(&path))? {
        ReadResult::File(Some(bytes)) => Ok(bytes.clone()),
        ReadResult::File(None) => Err(PlanError::failed(format!("{path} does not exist"))),
        other => Err(unexpected_response(other)),
    }
}

fn plan_apt_key(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let state = args.state()?;
    if !input.is_set("id") && (state == "absent" || args.keyserver.is_some()) {
        return Err(PlanError::failed(
            "`id` is required with `keyserver` and with `state: absent`",
        ));
    }
    let key = match (&args.data, &args.url, &args.file) {
        _ if state == "absent" => None,
        (Some(data), ..) => Some(Bytes::from(data.clone())),
        (None, Some(url), _) => Some(download(input, host_state, &args, url)?),
        (None, None, Some(path)) => Some(file(input, host_state, path)?),
        (None, None, None) => None,
    };
    let id = args.id.as_deref().unwrap_or_default();
    let server = args.keyserver.as_deref().unwrap_or_default();
    let keyring = args.keyring.as_deref().unwrap_or_default();
    let spec =
        change_command(&["/bin/sh", "-c", APT_KEY_SCRIPT, "apt_key", state, id, server, keyring]);
    let mut plan = ModulePlan::default();
    let change = Change::Run(CommandSpec { stdin: key, ..spec });
    plan.change(change, "the host's trusted keys may differ");
    Ok(plan)
}

fn conclude_apt_key(
    input: &ModuleInput,
    result: &mut Map<String, Json>,
    change_results: &[ChangeResult],
) {
    conclude_self_reported(input, result, change_results);
    let Some(Json::String(stdout)) = result.remove("stdout") else { return };
    let lists = stdout.lines().filter_map(|line| line.strip_prefix("ids"));
    let lists: Vec<Vec<&str>> = lists.map(|line| line.split_whitespace().collect()).collect();
    let [before, after] = lists.as_slice() else { return };
    result.insert("before".to_owned(), before.clone().into());
    result.insert("after".to_owned(), after.clone().into());
    let given = input.decode::<Args>().ok().and_then(|args| args.id);
    let added = after.iter().find(|id| !before.contains(id));
    let Some(id) = given.as_deref().or(added.copied()) else { return };
    let id = id.to_uppercase().replace(' ', "");
    let id = id.trim_start_matches("0X");
    for (key, length) in [("id", id.len()), ("key_id", id.len()), ("fp", 16), ("short_id", 8)] {
        result.insert(key.to_owned(), id.get(id.len().saturating_sub(length)..).into());
    }
}

fn plan_rpm_key(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let state = args.state()?;
    let key = args.key.as_deref().unwrap_or_default();
    let hex = key.trim_start_matches("0x");
    let is_id = hex.len() >= 8 && hex.chars().all(|c| c.is_ascii_hexdigit() || c == ' ');
    let (stdin, id) = match key {
        _ if is_id && state == "present" => {
            return Err(PlanError::failed("`key` must be a file or a URL for state: present"));
        }
        _ if is_id => (None, hex.replace(' ', "")),
        key if key.contains("://") => {
            (Some(download(input, host_state, &args, key)?), String::new())
        }
        key => (Some(file(input, host_state, key)?), String::new()),
    };
    let spec = change_command(&["/bin/sh", "-c", RPM_KEY_SCRIPT, "rpm_key", state, &id]);
    let mut plan = ModulePlan::default();
    plan.change(Change::Run(CommandSpec { stdin, ..spec }), "the host's trusted keys may differ");
    Ok(plan)
}
