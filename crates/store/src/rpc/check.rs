//! Request validation, with etcd's order of checks and errors (etcd
//! `server/etcdserver/api/v3rpc/key.go`). Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use pb::request_op::Request as Op;
use prost::Message;

use super::errors::ApiError;
use super::pb::etcdserverpb as pb;

/// Rejects a request that is too large for the log.
pub(crate) fn size(request: &impl Message, bytes_max: usize) -> Result<(), ApiError> {
    if request.encoded_len() > bytes_max {
        return Err(ApiError::REQUEST_TOO_LARGE);
    }
    Ok(())
}

fn key(key: &[u8]) -> Result<(), ApiError> {
    if key.is_empty() { Err(ApiError::EMPTY_KEY) } else { Ok(()) }
}

/// Checks that a range request has a key and valid sort options.
pub(crate) fn range(request: &pb::RangeRequest) -> Result<(), ApiError> {
    key(&request.key)?;
    if pb::range_request::SortOrder::try_from(request.sort_order).is_err()
        || pb::range_request::SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(ApiError::INVALID_SORT_OPTION);
    }
    Ok(())
}

/// Applies the checks of [`range`], and also requires key order and no filters, because chunks are
/// sent as they are read.
pub(crate) fn range_stream(request: &pb::RangeRequest) -> Result<(), ApiError> {
    use pb::range_request::{SortOrder, SortTarget};
    range(request)?;
    // Without a sort order, the sort target is ignored here.
    let is_key_order = match request.sort_order() {
        SortOrder::None => true,
        SortOrder::Ascend => request.sort_target() == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !is_key_order {
        return Err(ApiError::STREAM_SORTED);
    }
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filters == [0; 4] { Ok(()) } else { Err(ApiError::STREAM_FILTERED) }
}

/// Checks that a put has a key, and no value or lease together with the corresponding ignore flag.
pub(crate) fn put(request: &pb::PutRequest) -> Result<(), ApiError> {
    key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(ApiError::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(ApiError::LEASE_PROVIDED);
    }
    Ok(())
}

/// Checks that a delete request has a key.
pub(crate) fn delete(request: &pb::DeleteRangeRequest) -> Result<(), ApiError> {
    key(&request.key)
}

/// Checks each operation, that no list has more than `ops_max` operations, and then that no key is
/// written twice.
pub(crate) fn txn(request: &pb::TxnRequest, ops_max: usize) -> Result<(), ApiError> {
    check_operations(request, ops_max)?;
    check_writes(&request.success)?;
    check_writes(&request.failure)?;
    Ok(())
}

/// Checks one nesting level. `budget` is the number of operations that the parent transactions have
/// left.
fn check_operations(request: &pb::TxnRequest, budget: usize) -> Result<(), ApiError> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let remaining = budget.checked_sub(longest).ok_or(ApiError::TOO_MANY_OPS)?;
    for compare in &request.compare {
        key(&compare.key)?;
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Op::RequestRange(request)) => range(request)?,
            Some(Op::RequestPut(request)) => put(request)?,
            Some(Op::RequestDeleteRange(request)) => delete(request)?,
            Some(Op::RequestTxn(request)) => check_operations(request, remaining)?,
            None => return Err(ApiError::KEY_NOT_FOUND),
        }
    }
    Ok(())
}

/// The keys that a list of operations may write.
#[derive(Default)]
struct WriteSet<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Intervals<'a>,
}

impl<'a> WriteSet<'a> {
    /// Records a put, or fails if this list already puts or deletes the key.
    fn put(&mut self, key: &'a [u8]) -> Result<(), ApiError> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(ApiError::DUPLICATE_KEY);
        }
        Ok(())
    }
}

/// Finds keys that are put twice, or put and deleted, by operations that can both run. Branches of
/// one nested transaction exclude each other.
fn check_writes(ops: &[pb::RequestOp]) -> Result<WriteSet<'_>, ApiError> {
    let mut write_set = WriteSet::default();
    if let [pb::RequestOp { request: Some(Op::RequestRange(_) | Op::RequestPut(_)) }] = ops {
        return Ok(single_op_writes(ops));
    }
    for op in ops {
        if let Some(Op::RequestDeleteRange(request)) = &op.request {
            write_set.deletes.insert(&request.key, &request.range_end);
        }
    }
    for op in ops {
        if let Some(Op::RequestTxn(request)) = &op.request {
            let mut then = check_writes(&request.success)?;
            let mut otherwise = check_writes(&request.failure)?;
            otherwise.puts.retain(|key| !then.puts.contains(key));
            for key in then.puts.iter().chain(&otherwise.puts) {
                write_set.put(key)?;
            }
            write_set.deletes.append(&mut then.deletes);
            write_set.deletes.append(&mut otherwise.deletes);
        }
    }
    for op in ops {
        if let Some(Op::RequestPut(request)) = &op.request {
            write_set.put(&request.key)?;
        }
    }
    Ok(write_set)
}

/// Handles the most common case: a single operation, which cannot conflict.
fn single_op_writes(ops: &[pb::RequestOp]) -> WriteSet<'_> {
    let mut write_set = WriteSet::default();
    for op in ops {
        if let Some(Op::RequestPut(request)) = &op.request {
            write_set.puts.insert(&request.key);
        }
    }
    write_set
}

/// A set of key ranges, as a map from start to end. Ranges may overlap, but none contains another,
/// so ends increase with starts and one lookup is enough.
#[derive(Default)]
struct Intervals<'a>(BTreeMap<&'a [u8], IntervalEnd<'a>>);

/// The end of a range: inclusive, exclusive or unbounded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IntervalEnd<'a> {
    Including(&'a [u8]),
    Before(&'a [u8]),
    Unbounded,
}

impl IntervalEnd<'_> {
    fn covers(self, key: &[u8]) -> bool {
        match self {
            Self::Including(end) => key <= end,
            Self::Before(end) => key < end,
            Self::Unbounded => true,
        }
    }

    /// Returns whether `self` extends at least as far as `other`.
    fn reaches(self, other: Self) -> bool {
        match (self, other) {
            (Self::Unbounded, _) => true,
            (_, Self::Unbounded) => false,
            (Self::Before(a), Self::Including(b)) => b < a,
            (Self::Including(a) | Self::Before(a), Self::Before(b) | Self::Including(b)) => b <= a,
        }
    }
}

impl<'a> Intervals<'a> {
    fn insert(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        let end = match range_end {
            [] => IntervalEnd::Including(key),
            [0] => IntervalEnd::Unbounded,
            _ => IntervalEnd::Before(range_end),
        };
        self.add(key, end);
    }

    fn add(&mut self, start: &'a [u8], end: IntervalEnd<'a>) {
        if self.end_of_preceding(start).is_some_and(|existing| existing.reaches(end)) {
            return;
        }
        let from = (Bound::Included(start), Bound::Unbounded);
        let contained: Vec<&[u8]> = self
            .0
            .range::<[u8], _>(from)
            .take_while(|(_, existing)| end.reaches(**existing))
            .map(|(start, _)| *start)
            .collect();
        for start in contained {
            self.0.remove(start);
        }
        self.0.insert(start, end);
    }

    /// Returns the end of the last range that starts at or before `key`.
    fn end_of_preceding(&self, key: &[u8]) -> Option<IntervalEnd<'a>> {
        let upto = (Bound::Unbounded, Bound::Included(key));
        self.0.range::<[u8], _>(upto).next_back().map(|(_, end)| *end)
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.end_of_preceding(key).is_some_and(|end| end.covers(key))
    }

    fn append(&mut self, other: &mut Self) {
        for (start, end) in std::mem::take(&mut other.0) {
            self.add(start, end);
        }
    }
}

/// Returns whether a transaction is read-only and can skip the log. As in etcd, a nested
/// transaction counts as a write.
pub(crate) fn is_read_only(request: &pb::TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.all(|op| matches!(op.request, Some(Op::RequestRange(_))))
}

/// Returns whether all reads are serializable, which lets a read-only transaction skip the read
/// barrier.
pub(crate) fn is_serializable(request: &pb::TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.all(|op| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str) -> pb::RequestOp {
        let request = pb::PutRequest { key: key.into(), ..Default::default() };
        pb::RequestOp { request: Some(Op::RequestPut(request)) }
    }

    fn del(key: &'static str, end: &'static str) -> pb::RequestOp {
        let request =
            pb::DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false };
        pb::RequestOp { request: Some(Op::RequestDeleteRange(request)) }
    }

    fn nested(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
        let request = pb::TxnRequest { compare: vec![], success, failure };
        pb::RequestOp { request: Some(Op::RequestTxn(request)) }
    }

    fn check(ops: Vec<pb::RequestOp>) -> Result<(), ApiError> {
        txn(&pb::TxnRequest { compare: vec![], success: ops, failure: vec![] }, 128)
    }

    #[test]
    fn a_key_may_be_written_once() {
        let twice = Err(ApiError::DUPLICATE_KEY);
        assert_eq!(check(vec![put("a"), put("b")]), Ok(()));
        assert_eq!(check(vec![put("a"), put("a")]), twice);
        assert_eq!(check(vec![put("a"), del("a", "")]), twice);
        assert_eq!(check(vec![put("b"), del("a", "c")]), twice);
        assert_eq!(check(vec![put("c"), del("a", "c")]), Ok(()));
        assert_eq!(check(vec![put("z"), del("a", "\0")]), twice);
        assert_eq!(check(vec![put("0"), del("a", "\0")]), Ok(()));
        assert_eq!(check(vec![del("a", "c"), del("b", "")]), Ok(()));
    }

    #[test]
    fn overlapping_deletes_are_all_seen() {
        let deletes =
            || vec![del("a", "c"), del("b", "f"), del("c", "d"), del("k", ""), del("a", "b")];
        for (key, clash) in [("a", true), ("e", true), ("f", false), ("k", true), ("ka", false)] {
            let mut ops = deletes();
            ops.push(put(key));
            assert_eq!(check(ops).is_err(), clash, "{key}");
        }
    }

    #[test]
    fn branches_of_one_nested_transaction_exclude_each_other() {
        let twice = Err(ApiError::DUPLICATE_KEY);
        assert_eq!(check(vec![nested(vec![put("a")], vec![put("a")])]), Ok(()));
        assert_eq!(check(vec![nested(vec![put("a")], vec![put("a")]), put("a")]), twice);
        assert_eq!(
            check(vec![nested(vec![put("a")], vec![]), nested(vec![put("a")], vec![])]),
            twice
        );
        assert_eq!(check(vec![nested(vec![del("a", "")], vec![]), put("a")]), twice);
    }

    #[test]
    fn a_list_and_its_nesting_share_one_budget() {
        let keys: Vec<String> = (0..129).map(|n| format!("k{n}")).collect();
        let many = |count: usize| -> Vec<pb::RequestOp> {
            keys.iter()
                .take(count)
                .map(|key| {
                    let request = pb::PutRequest { key: key.clone().into(), ..Default::default() };
                    pb::RequestOp { request: Some(Op::RequestPut(request)) }
                })
                .collect()
        };
        assert_eq!(check(many(128)), Ok(()));
        assert_eq!(check(many(129)), Err(ApiError::TOO_MANY_OPS));
        assert_eq!(check(vec![nested(many(127), vec![])]), Ok(()));
        assert_eq!(check(vec![nested(many(128), vec![])]), Err(ApiError::TOO_MANY_OPS));
    }

    #[test]
    fn an_operation_without_a_request_is_refused() {
        assert_eq!(check(vec![pb::RequestOp { request: None }]), Err(ApiError::KEY_NOT_FOUND));
    }
}
