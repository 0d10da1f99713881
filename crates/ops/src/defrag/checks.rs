//! The preconditions of `defrag`, and its advice when they fail. Performs no I/O.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{HostErrorKind, StoreStatus};

use crate::client::{ClientError, ErrorCause};
use crate::distribution::Descriptor;
use crate::units::bytes;

/// The free space that must remain next to the new database, for the write-ahead log: two segments.
const RESERVE_BYTES: u64 = 128 * 1024 * 1024;

/// A store that still uses this share of its quota is about to be full again.
const NEARLY_FULL_PERCENT: u64 = 80;

/// A store that still uses this share counts as full: etcd refuses the write that would exceed the
/// quota, so a full store can be just below it.
const FULL_PERCENT: u64 = 98;

/// Checks the responding members before anything is changed, and returns warnings. `problems`
/// explains the servers that do not respond.
pub(super) fn preconditions(
    members: &[&StoreStatus],
    problems: &[String],
    force: bool,
) -> Result<Vec<String>, Failure> {
    if members.iter().any(|member| member.is_corrupt) {
        let remedy = Remedy::run("doctor")
            .which("names the corrupt member and the command that replaces it")
            .then(Remedy::manual("run that command"))
            .then_again();
        return Err(Problem::new("the store has a CORRUPT alarm", remedy).into());
    }
    let voters = members.first().map_or_default(|member| member.voters.as_slice());
    if members.iter().any(|member| voters.iter().all(|(id, _)| *id != member.id)) {
        let remedy = Remedy::run("doctor")
            .which("shows which cluster each server belongs to")
            .then(Remedy::manual("follow its advice"))
            .then_again();
        return Err(Problem::new("the servers belong to different clusters", remedy).into());
    }
    let absent = voters.iter().filter(|(id, _)| members.iter().all(|member| member.id != *id));
    let absent: Vec<&str> = absent.map(|(_, name)| name.as_str()).collect();
    if absent.is_empty() {
        return Ok(Vec::new());
    }
    let names = absent.join(", ");
    let message = |reason: &str| {
        format!("{reason}: no answer from {names}\n{}", problems.join("\n")).trim_end().to_owned()
    };
    if absent.len() * 2 >= voters.len() {
        let start = Remedy::up().which("starts the servers that are down").then_again();
        return Err(Problem::new(message("compacting needs a quorum"), start).into());
    }
    // A full store refuses writes anyway, so there is no availability left to protect.
    if !force && !members.iter().any(|member| member.is_full) {
        let reason =
            "a member is down, and defragmenting makes each other member unavailable in turn";
        let start = Remedy::up().to("start the member first").then_again();
        let force = Remedy::again_with("--force").to("defragment the others anyway");
        return Err(Problem::new(message(reason), start).or(force).into());
    }
    Ok(vec![format!("not defragmented: {names}; run this again when all members are up")])
}

/// Checks that the new database fits next to the old one.
pub(super) fn check_free_space(
    server: &str,
    status: &StoreStatus,
    free_bytes: u64,
) -> Result<(), Failure> {
    let needed = status.in_use_bytes.saturating_add(RESERVE_BYTES);
    if free_bytes >= needed {
        return Ok(());
    }
    let (needed, free) = (bytes(needed), bytes(free_bytes));
    let message =
        format!("{server}: defragmenting needs {needed} of free disk space, it has {free}");
    let remedy = Remedy::manual(format!("free some space on {server}, for example old snapshots"));
    Err(Problem::new(message, remedy.then_again()).unchanged("no member was defragmented").into())
}

/// Checks the quota of a defragmented member: an error if it is still full, a warning if it is
/// nearly full.
pub(super) fn quota(
    server: &str,
    status: &StoreStatus,
    distribution: &Descriptor,
) -> Result<Option<String>, Failure> {
    let Some(quota) = status.quota_bytes else { return Ok(None) };
    let reaches =
        |percent: u64| status.in_use_bytes.saturating_mul(100) >= quota.saturating_mul(percent);
    let (size, quota) = (bytes(status.in_use_bytes), bytes(quota));
    let message = format!("{server}: the live data alone takes {size} of the quota of {quota}");
    if reaches(FULL_PERCENT) && status.is_full {
        return Err(with_advice(Failure::new(ExitCode::Error, message), distribution));
    }
    Ok(reaches(NEARLY_FULL_PERCENT).then(|| format!("{message}: delete data or raise the quota")))
}

/// Adds advice to the failure of a step.
pub(super) fn step_failure(error: ClientError) -> Failure {
    Failure::from(error).hint(
        "no key was lost; run the same command again to continue, with a longer --timeout \
             to retry for longer",
    )
}

/// Adds the advice for a full store to the failure of the write that follows clearing the alarm.
pub(super) fn explain_failed_write(error: ClientError, distribution: &Descriptor) -> Failure {
    if !matches!(&error.cause, ErrorCause::Instruction(it) if it.kind == HostErrorKind::DiskFull) {
        return step_failure(error);
    }
    with_advice(Failure::new(ExitCode::Error, error.to_string()), distribution)
        .hint("`k3sup-rs doctor` shows whether a member's disk is full instead")
}

fn with_advice(failure: Failure, distribution: &Descriptor) -> Failure {
    failure
        .hint(distribution.raise_quota_hint)
        .hint("or delete keys, which a full store still allows")
        .hint("then run this again; docs/operations/defrag.md has the steps")
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::HostError;
    use k3sup_rs_protocol::layout::Distribution;

    use super::*;

    fn member(id: u64, is_full: bool) -> StoreStatus {
        let voters = (1..=3).map(|id| (id, format!("s{id}"))).collect();
        StoreStatus { id, is_full, voters, ..StoreStatus::default() }
    }

    fn code(members: &[StoreStatus], force: bool) -> Result<usize, ExitCode> {
        let members: Vec<&StoreStatus> = members.iter().collect();
        let checked = preconditions(&members, &[], force);
        checked.map(|warnings| warnings.len()).map_err(|failure| failure.code)
    }

    #[test]
    fn missing_member_blocks_defrag_unless_the_store_is_full() {
        assert_eq!(code(&[1, 2, 3].map(|id| member(id, false)), false), Ok(0));
        let two = [1, 2].map(|id| member(id, false));
        assert_eq!((code(&two, false), code(&two, true)), (Err(ExitCode::Refused), Ok(1)));
        assert_eq!(code(&[1, 2].map(|id| member(id, true)), false), Ok(1));
        assert_eq!(code(&[member(1, true)], true), Err(ExitCode::Refused), "no quorum");
    }

    #[test]
    fn a_corrupt_or_split_store_is_left_alone() {
        let corrupt = [1, 2, 3].map(|id| StoreStatus { is_corrupt: true, ..member(id, true) });
        assert_eq!(code(&corrupt, true), Err(ExitCode::Refused));
        assert_eq!(code(&[1, 2, 9].map(|id| member(id, true)), true), Err(ExitCode::Refused));
    }

    #[test]
    fn only_a_full_store_gets_the_advice_on_its_quota() {
        let k3s = crate::distribution::describe(Distribution::K3s);
        let has_advice = |kind| {
            let cause = ErrorCause::Instruction(HostError::new(kind, "cannot write"));
            let failure = explain_failed_write(ClientError { host: "s1".to_owned(), cause }, k3s);
            failure.hints.iter().any(|hint| hint == k3s.raise_quota_hint)
        };
        assert!(has_advice(HostErrorKind::DiskFull) && !has_advice(HostErrorKind::Other));
    }

    #[test]
    fn the_new_database_must_fit_on_the_disk() {
        let status = StoreStatus { size_bytes: 1 << 31, in_use_bytes: 1 << 28, ..member(1, true) };
        assert!(check_free_space("s1", &status, 1 << 29).is_ok());
        assert_eq!(check_free_space("s1", &status, 1 << 28).unwrap_err().code, ExitCode::Refused);
    }
}
