//! Rejects transactions that change a key twice, before they are proposed (etcd
//! `server/etcdserver/api/v3rpc/key.go`, `checkIntervals`).

use std::collections::BTreeSet;

use super::super::types::{KeyRange, StoreError, Txn, TxnOp};
use super::contains;

/// The keys that a list of operations puts and deletes.
#[derive(Default)]
struct TxnChanges<'t> {
    puts: BTreeSet<&'t [u8]>,
    deletes: Vec<&'t KeyRange>,
}

impl<'t> TxnChanges<'t> {
    /// Records a put, or fails if it conflicts with an earlier change. `except` holds the puts of
    /// the other branch of the same transaction, which cannot conflict.
    fn put(&mut self, key: &'t [u8], except: Option<&BTreeSet<&[u8]>>) -> Result<(), StoreError> {
        let is_duplicate =
            !self.puts.insert(key) && !except.is_some_and(|other| other.contains(key));
        if is_duplicate || self.deletes.iter().any(|range| contains(range, key)) {
            return Err(StoreError::DuplicateKey);
        }
        Ok(())
    }
}

/// Returns [`StoreError::DuplicateKey`] if one branch puts a key twice, or both puts and deletes
/// it, including in nested transactions. A key may be put in both branches.
///
/// As in etcd, two cases are accepted and run in order: a nested put followed by a delete in a
/// *later* nested transaction, and an open-ended delete (etcd takes its end `"\0"` literally, which
/// makes the interval empty).
pub fn validate(txn: &Txn) -> Result<(), StoreError> {
    collect_changes(&txn.success)?;
    collect_changes(&txn.failure)?;
    Ok(())
}

fn collect_changes(ops: &[TxnOp]) -> Result<TxnChanges<'_>, StoreError> {
    let mut combined = TxnChanges::default();
    for op in ops {
        if let TxnOp::Delete(delete) = op
            && delete.range.end.as_ref() != [0]
        {
            combined.deletes.push(&delete.range);
        }
    }
    for op in ops {
        let TxnOp::Txn(inner) = op else { continue };
        let (then, otherwise) =
            (collect_changes(&inner.success)?, collect_changes(&inner.failure)?);
        for key in &then.puts {
            combined.put(key, None)?;
        }
        for key in &otherwise.puts {
            combined.put(key, Some(&then.puts))?;
        }
        combined.deletes.extend(then.deletes);
        combined.deletes.extend(otherwise.deletes);
    }
    for op in ops {
        if let TxnOp::Put(put) = op {
            combined.put(&put.key, None)?;
        }
    }
    Ok(combined)
}
