//! Permission checks.

use super::{Access, Auth, AuthError, User, ranges};
use crate::store::lease::{Lease, Leases};
use crate::store::types::{AuthChange, Caller, Command, KeyRange, LeaseId, Put, Txn, TxnOp};

impl Auth {
    /// Checks that `caller` may apply `command`. Internal commands of the cluster have no caller.
    /// `Caller::revision` is the auth revision at which the caller was authenticated; key access is
    /// refused if users or roles have changed since.
    pub(crate) fn permit(
        &self,
        caller: Option<&Caller>,
        command: &Command,
        leases: &Leases,
    ) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        match command {
            Command::Put(put) => self.permit_put(caller, put, leases),
            Command::DeleteRange(delete) => {
                self.permit_delete(caller, &delete.range, delete.prev_kv)
            }
            Command::Txn(txn) => self.permit_txn(caller, txn, leases),
            Command::LeaseGrant { .. } => match caller {
                Some(caller) if !caller.user.is_empty() => Ok(()),
                _ => Err(AuthError::UserEmpty),
            },
            // A revocation without a caller is an expiry by the cluster itself.
            Command::LeaseRevoke { id } if caller.is_some() => {
                self.permit_lease(caller, leases.get(*id))
            }
            Command::Auth(AuthChange::Login { .. }) => Ok(()),
            Command::Auth(_) => self.permit_admin(caller),
            _ => Ok(()),
        }
    }

    /// Checks that the caller has the root role.
    pub(crate) fn permit_admin(&self, caller: Option<&Caller>) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        let name = caller.map(|caller| caller.user.as_str()).filter(|name| !name.is_empty());
        let user = self.users.get(name.ok_or(AuthError::UserEmpty)?);
        if user.ok_or(AuthError::UserNotFound)?.is_root() { Ok(()) } else { Err(AuthError::Denied) }
    }

    /// Checks that the caller may read or watch a range.
    pub(crate) fn permit_read(
        &self,
        caller: Option<&Caller>,
        range: &KeyRange,
    ) -> Result<(), AuthError> {
        self.permit_range(caller, range, Access::Read)
    }

    pub(super) fn permit_range(
        &self,
        caller: Option<&Caller>,
        range: &KeyRange,
        access: Access,
    ) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        let caller = caller.filter(|caller| caller.revision > 0).ok_or(AuthError::UserEmpty)?;
        if caller.revision < self.revision {
            return Err(AuthError::OldRevision);
        }
        let user = self.users.get(&caller.user).ok_or(AuthError::Denied)?;
        let granted = user.is_root() || ranges::covers(self.permissions(user), access, range);
        if granted { Ok(()) } else { Err(AuthError::Denied) }
    }

    fn permissions<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a super::Permission> {
        user.roles.iter().filter_map(|role| self.roles.get(role)).flatten()
    }

    fn permit_put(
        &self,
        caller: Option<&Caller>,
        put: &Put,
        leases: &Leases,
    ) -> Result<(), AuthError> {
        let range = KeyRange { key: put.key.clone(), ..KeyRange::default() };
        self.permit_range(caller, &range, Access::Write)?;
        // Attaching a key to a lease requires permission to revoke that lease.
        self.permit_lease(caller, leases.get(put.lease))?;
        if put.prev_kv { self.permit_read(caller, &range) } else { Ok(()) }
    }

    fn permit_delete(
        &self,
        caller: Option<&Caller>,
        range: &KeyRange,
        prev_kv: bool,
    ) -> Result<(), AuthError> {
        self.permit_range(caller, range, Access::Write)?;
        if prev_kv { self.permit_read(caller, range) } else { Ok(()) }
    }

    /// Checks that the caller may write all keys attached to a lease.
    fn permit_lease(
        &self,
        caller: Option<&Caller>,
        lease: Option<&Lease>,
    ) -> Result<(), AuthError> {
        let check_keys = |lease: &Lease| self.permit_keys(caller, lease, Access::Write);
        lease.map_or(Ok(()), check_keys)
    }

    fn permit_keys(
        &self,
        caller: Option<&Caller>,
        lease: &Lease,
        access: Access,
    ) -> Result<(), AuthError> {
        if self.permit_admin(caller).is_ok() {
            return Ok(());
        }
        lease.keys().into_iter().try_for_each(|key| {
            self.permit_range(caller, &KeyRange { key, ..KeyRange::default() }, access)
        })
    }

    /// Checks that the caller may renew a lease. This requires write access to all its keys, so any
    /// user may renew a lease without keys (etcd `server/etcdserver/v3_server.go`,
    /// `checkLeaseRenew`).
    pub(crate) fn permit_renewal(
        &self,
        caller: Option<&Caller>,
        leases: &Leases,
        id: LeaseId,
    ) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        caller.ok_or(AuthError::UserEmpty)?;
        self.permit_lease(caller, leases.get(id))
    }

    /// Checks that the caller may read the keys attached to a lease.
    pub(crate) fn permit_lease_keys(
        &self,
        caller: Option<&Caller>,
        leases: &Leases,
        id: LeaseId,
    ) -> Result<(), AuthError> {
        let check_keys = |lease: &Lease| self.permit_keys(caller, lease, Access::Read);
        leases.get(id).map_or(Ok(()), check_keys)
    }

    /// Checks that the caller may perform the comparisons and both branches of a transaction.
    pub(crate) fn permit_txn(
        &self,
        caller: Option<&Caller>,
        txn: &Txn,
        leases: &Leases,
    ) -> Result<(), AuthError> {
        for compare in &txn.compare {
            self.permit_read(caller, &compare.range)?;
        }
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            TxnOp::Range(query) => self.permit_read(caller, &query.range),
            TxnOp::Put(put) => self.permit_put(caller, put, leases),
            TxnOp::Delete(delete) => self.permit_delete(caller, &delete.range, delete.prev_kv),
            TxnOp::Txn(inner) => self.permit_txn(caller, inner, leases),
        })
    }
}
