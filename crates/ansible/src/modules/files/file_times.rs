//! The access and modification times that the `file` module sets.

use chrono::NaiveDateTime;
use k3sup_rs_protocol::{Change, PathFacts};
use serde::Deserialize;

use super::times::parse_time;
use crate::modules::host_commands::run;
use crate::modules::types::{HostState, ModuleInput, ModulePlan, PlanError};

#[derive(Deserialize)]
struct Args {
    modification_time: Option<String>,
    modification_time_format: Option<String>,
    access_time: Option<String>,
    access_time_format: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FileTime {
    Preserve,
    Now,
    /// Seconds since the Unix epoch.
    At(i64),
}

/// The desired timestamps of a path.
pub(crate) struct FileTimes {
    accessed: FileTime,
    modified: FileTime,
}

impl FileTimes {
    /// Reads the task's arguments. With `touch`, a time that is not given is the current time.
    pub(crate) fn from_input(
        input: &ModuleInput,
        host_state: &HostState,
        touch: bool,
    ) -> Result<Self, PlanError> {
        let args: Args = input.decode()?;
        let time = |text: Option<String>, format: Option<String>| match text.as_deref() {
            None if touch => Ok(FileTime::Now),
            None | Some("preserve") => Ok(FileTime::Preserve),
            Some("now") => Ok(FileTime::Now),
            Some(text) => {
                let time = parse_time(text, format.as_deref().unwrap_or("%Y%m%d%H%M.%S"));
                unix_time(host_state, time.map_err(PlanError::Failed)?).map(FileTime::At)
            }
        };
        Ok(Self {
            accessed: time(args.access_time, args.access_time_format)?,
            modified: time(args.modification_time, args.modification_time_format)?,
        })
    }

    /// Returns whether any timestamp is to be set.
    pub(crate) fn is_set(&self) -> bool {
        [self.accessed, self.modified] != [FileTime::Preserve; 2]
    }

    /// Plans the timestamps of `path`, which the plan creates if nothing is `existing`.
    pub(crate) fn plan(&self, plan: &mut ModulePlan, path: &str, existing: Option<&PathFacts>) {
        let differs = |time, current_ns: Option<i64>| match time {
            FileTime::Preserve => false,
            FileTime::Now => current_ns.is_some(),
            FileTime::At(at) => current_ns.map(|ns| ns.div_euclid(1_000_000_000)) != Some(at),
        };
        if !differs(self.accessed, existing.map(|facts| facts.inode.accessed_ns))
            && !differs(self.modified, existing.map(|facts| facts.inode.modified_ns))
        {
            return;
        }
        // `SetTimes` takes 0 for the current time, so touch(1) sets the epoch and earlier times.
        let mut encode = |time, option: &str| match time {
            FileTime::Preserve => None,
            FileTime::Now => Some(0),
            FileTime::At(at @ 1..) => Some(at.unsigned_abs()),
            FileTime::At(at) => {
                plan.changes.push(run(&["touch", option, "-d", &format!("@{at}"), path]));
                None
            }
        };
        let (accessed, modified) = (encode(self.accessed, "-a"), encode(self.modified, "-m"));
        let change = Change::SetTimes { path: path.to_owned(), accessed, modified };
        plan.change(change, format!("the timestamps of {path} differ"));
    }
}

/// Converts `time` in the host's time zone to seconds since the Unix epoch. Outside UTC, only the
/// host knows the offset at that time.
fn unix_time(host_state: &HostState, time: NaiveDateTime) -> Result<i64, PlanError> {
    if matches!(&host_state.facts()?.machine.zone, (name, 0) if name == "UTC") {
        return Ok(time.and_utc().timestamp());
    }
    let seconds = host_state.command_stdout(&["date", "-d", &time.to_string(), "+%s"])?;
    seconds.and_then(|seconds| seconds.parse().ok()).ok_or_else(|| {
        PlanError::failed(format!("the time {time} does not exist in the host's time zone"))
    })
}
