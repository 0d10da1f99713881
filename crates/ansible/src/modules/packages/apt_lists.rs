//! Updates apt's package lists, for `apt` and `apt_repository`.

use k3sup_rs_protocol::{Change, Read};
use serde::Deserialize;

use crate::modules::host_commands::run;
use crate::modules::types::{HostState, ModuleInput, PlanError, path_read};

/// Updates the lists in at most `$1` attempts. The delay between them doubles, up to `$2` seconds.
/// If all fail, it removes the files that the other arguments name.
const UPDATE_SCRIPT: &str = r#"
stamp() { stat -c %y /var/lib/apt/periodic/update-success-stamp 2>/dev/null || stat -c %y /var/lib/apt/lists; }
left=$1 delay=1 before=$(stamp)
# By default, apt only warns if it can keep the old lists of a repository. Ansible fails then.
until apt-get --quiet -o APT::Update::Error-Mode=any update; do
  left=$((left - 1))
  [ "$left" -gt 0 ] || { shift 2; rm -f -- "$@"; exit 1; }
  [ "$delay" -le "$2" ] || delay=$2
  sleep "$delay"
  delay=$((delay * 2))
done
[ "$(stamp)" != "$before" ] || echo "The package lists are unchanged."
"#;

/// The last line of an update that left the time of the lists as it was.
pub(super) const UNCHANGED: &str = "The package lists are unchanged.";

/// The paths whose modification time tells when the lists were updated, in order of preference.
const STAMPS: [&str; 2] = ["/var/lib/apt/periodic/update-success-stamp", "/var/lib/apt/lists"];

#[derive(Deserialize)]
struct Args {
    update_cache_retries: Option<u32>,
    update_cache_retry_max_delay: Option<u32>,
}

/// Returns the change that updates the lists. If that fails, it removes the `new_sources` files, which
/// would make every later update fail too.
pub(super) fn update(input: &ModuleInput, new_sources: &[String]) -> Result<Change, PlanError> {
    let args: Args = input.decode()?;
    let attempts = args.update_cache_retries.unwrap_or(5).to_string();
    let delay_max = args.update_cache_retry_max_delay.unwrap_or(12).to_string();
    let mut argv = vec!["/bin/sh", "-c", UPDATE_SCRIPT, "apt-update", &attempts, &delay_max];
    argv.extend(new_sources.iter().map(String::as_str));
    Ok(run(&argv))
}

/// Returns the reads that [`updated_at`] needs.
pub(super) fn reads() -> impl Iterator<Item = Read> {
    STAMPS.into_iter().map(|path| path_read(path, false))
}

/// Returns the time of the last update in seconds since the Unix epoch, or 0 if there was none.
pub(super) fn updated_at(host_state: &HostState) -> Result<u64, PlanError> {
    for path in STAMPS {
        if let Some(facts) = host_state.path(path, false)? {
            return Ok(u64::try_from(facts.inode.modified_ns / 1_000_000_000).unwrap_or_default());
        }
    }
    Ok(0)
}
