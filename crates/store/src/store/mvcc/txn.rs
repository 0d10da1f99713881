//! Transactions. Comparisons are evaluated first, then checks, then changes, so a rejected
//! transaction changes nothing.
//!
//! The comparisons of all nesting levels are evaluated once, against the state before the
//! transaction (etcd `server/etcdserver/txn/txn.go`, `compareToPath`).

use std::cmp::Ordering;

use super::super::lease::Leases;
use super::super::types::{
    Compare, CompareOp, CompareTarget, OpOutcome, Put, RangeQuery, StoreError, Txn, TxnOp,
    TxnOutcome,
};
use super::{History, Mvcc, OperationCounts, RevisionWriter, VersionMeta, range};

/// The branch that each transaction takes: the outer one first, then nested ones in order.
struct BranchPath(std::vec::IntoIter<bool>);

impl BranchPath {
    /// Returns the branches taken and the number of comparisons evaluated.
    fn evaluate(mvcc: &Mvcc, txn: &Txn) -> (Vec<bool>, u64) {
        let (mut branches, mut comparisons) = (Vec::with_capacity(1), 0);
        evaluate(mvcc, txn, &mut branches, &mut comparisons);
        (branches, comparisons)
    }

    fn branch<'t>(&mut self, txn: &'t Txn) -> (bool, &'t [TxnOp]) {
        let succeeded = self.0.next().unwrap_or_default();
        (succeeded, if succeeded { &txn.success } else { &txn.failure })
    }
}

fn evaluate(mvcc: &Mvcc, txn: &Txn, branches: &mut Vec<bool>, comparisons: &mut u64) {
    let succeeded = txn.compare.iter().all(|compare| {
        *comparisons += 1;
        comparison_holds(mvcc, compare)
    });
    branches.push(succeeded);
    for op in if succeeded { &txn.success } else { &txn.failure } {
        if let TxnOp::Txn(inner) = op {
            evaluate(mvcc, inner, branches, comparisons);
        }
    }
}

/// Runs a transaction that may write. A rejected transaction changes nothing. Watch events are
/// collected and returned only if `record` is set.
pub(crate) fn run(
    mvcc: &mut Mvcc,
    leases: &mut Leases,
    txn: &Txn,
    record: bool,
) -> Result<(TxnOutcome, Vec<super::super::types::Event>), StoreError> {
    let (branches, ranges) = BranchPath::evaluate(mvcc, txn);
    // etcd counts each comparison as a read.
    mvcc.counts.add(OperationCounts { ranges, ..OperationCounts::default() });
    let path = || BranchPath(branches.clone().into_iter());
    // In etcd's order (`applyTxn`): all puts, then all ranges.
    check(txn, &mut path(), &mut |op| match op {
        TxnOp::Put(put) => check_inner_put(mvcc, leases, put),
        _ => Ok(()),
    })?;
    check(txn, &mut path(), &mut |op| match op {
        TxnOp::Range(query) => check_inner_range(mvcc, query),
        _ => Ok(()),
    })?;
    let mut writer = RevisionWriter::new(mvcc, leases, record);
    let mut outcome = execute(&mut writer, txn, &mut BranchPath(branches.into_iter()))?;
    outcome.revision = writer.revision();
    Ok((outcome, writer.finish()))
}

/// Runs a transaction that satisfies [`is_read_only`]. Also returns the number of reads.
pub(crate) fn read(mvcc: &Mvcc, txn: &Txn) -> Result<(TxnOutcome, u64), StoreError> {
    let (branches, comparisons) = BranchPath::evaluate(mvcc, txn);
    let (succeeded, ops) = BranchPath(branches.into_iter()).branch(txn);
    let revision = mvcc.revision();
    let responses = ops
        .iter()
        .filter_map(|op| match op {
            TxnOp::Range(query) => Some(
                check_inner_range(mvcc, query)
                    .and_then(|()| range::range(query, mvcc, revision))
                    .map(OpOutcome::Range),
            ),
            _ => None,
        })
        .collect::<Result<Vec<_>, _>>()?;
    let ranges = comparisons + responses.len() as u64;
    Ok((TxnOutcome { revision, succeeded, responses }, ranges))
}

/// Returns whether both branches of a transaction only read. As in etcd (`IsTxnReadonly`), a nested
/// transaction counts as a write.
pub(crate) fn is_read_only(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| matches!(op, TxnOp::Range(_)))
}

/// Returns whether any branch of a transaction has a put, which a full store rejects.
pub(crate) fn puts_anything(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        TxnOp::Put(_) => true,
        TxnOp::Txn(inner) => puts_anything(inner),
        TxnOp::Range(_) | TxnOp::Delete(_) => false,
    })
}

/// Checks that the lease of `put` exists, and that its key exists if it keeps the current value or
/// lease.
pub(crate) fn check_put(mvcc: &Mvcc, leases: &Leases, put: &Put) -> Result<(), StoreError> {
    check_lease(leases, put)?;
    check_key(mvcc, put)
}

/// Like [`check_put`], but checks the key first, as etcd does inside a transaction
/// (`checkRequestPut`).
fn check_inner_put(mvcc: &Mvcc, leases: &Leases, put: &Put) -> Result<(), StoreError> {
    check_key(mvcc, put)?;
    check_lease(leases, put)
}

fn check_lease(leases: &Leases, put: &Put) -> Result<(), StoreError> {
    if put.lease != 0 && leases.get(put.lease).is_none() {
        return Err(StoreError::LeaseNotFound);
    }
    Ok(())
}

fn check_key(mvcc: &Mvcc, put: &Put) -> Result<(), StoreError> {
    let needs_key = put.ignore_value || put.ignore_lease;
    if needs_key && mvcc.history(&put.key).and_then(History::latest).is_none() {
        return Err(StoreError::KeyNotFound);
    }
    Ok(())
}

/// Checks the revision of a range inside a transaction. Here a negative revision counts as
/// compacted instead of meaning the latest (etcd `checkRequestRange`).
fn check_inner_range(mvcc: &Mvcc, query: &RangeQuery) -> Result<(), StoreError> {
    if query.revision > mvcc.revision() {
        Err(StoreError::FutureRevision)
    } else if query.revision != 0 && query.revision < mvcc.compact_revision() {
        Err(StoreError::Compacted)
    } else {
        Ok(())
    }
}

/// Calls `check_op` for every operation in the branches taken, stopping at the first error.
fn check(
    txn: &Txn,
    path: &mut BranchPath,
    check_op: &mut impl FnMut(&TxnOp) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let (_, ops) = path.branch(txn);
    for op in ops {
        match op {
            TxnOp::Txn(inner) => check(inner, path, check_op)?,
            op => check_op(op)?,
        }
    }
    Ok(())
}

/// Runs the chosen branch. A nested response has revision 0, because etcd fills in only the outer
/// header. The only possible error, an invalid range, was ruled out by [`check`].
fn execute(
    writer: &mut RevisionWriter<'_>,
    txn: &Txn,
    path: &mut BranchPath,
) -> Result<TxnOutcome, StoreError> {
    let (succeeded, ops) = path.branch(txn);
    let mut responses = Vec::with_capacity(ops.len());
    for op in ops {
        responses.push(match op {
            TxnOp::Range(query) => OpOutcome::Range(writer.range(query)?),
            TxnOp::Put(put) => OpOutcome::Put(writer.put(put)),
            TxnOp::Delete(delete) => OpOutcome::Delete(writer.delete_range(delete)),
            TxnOp::Txn(inner) => OpOutcome::Txn(execute(writer, inner, path)?),
        });
    }
    Ok(TxnOutcome { revision: 0, succeeded, responses })
}

/// Returns whether all keys in the range satisfy the comparison. If there are no keys, a value
/// comparison fails and any other compares against zero.
fn comparison_holds(mvcc: &Mvcc, compare: &Compare) -> bool {
    let mut has_keys = false;
    for (_, history) in mvcc.histories(&compare.range, None) {
        if let Some(version) = history.latest() {
            has_keys = true;
            if !version_matches(compare, version, version.value()) {
                return false;
            }
        }
    }
    let is_value = matches!(compare.target, CompareTarget::Value(_));
    has_keys || (!is_value && version_matches(compare, &VersionMeta::default(), &[]))
}

fn version_matches(compare: &Compare, version: &VersionMeta, value: &[u8]) -> bool {
    let ordering = match &compare.target {
        CompareTarget::Version(number) => version.number.cmp(number),
        CompareTarget::Create(revision) => version.created.cmp(revision),
        CompareTarget::Mod(revision) => version.modified.cmp(revision),
        CompareTarget::Lease(lease) => version.lease.cmp(lease),
        CompareTarget::Value(expected) => value.cmp(expected),
    };
    match compare.op {
        CompareOp::Equal => ordering == Ordering::Equal,
        CompareOp::NotEqual => ordering != Ordering::Equal,
        CompareOp::Greater => ordering == Ordering::Greater,
        CompareOp::Less => ordering == Ordering::Less,
    }
}
