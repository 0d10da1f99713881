//! The former names of this crate's public items.
//!
//! Each module here is re-exported, hidden, by the module that it is named after. `cargo xtask api`
//! checks that no path of an earlier release is lost.

use std::sync::Arc;

use bytes::Bytes;
use tokio::net::TcpListener;

use crate::rpc::ClientListener;
use crate::rpc::jwt::Jwt;
use crate::rpc::metrics::{Metrics, PeerMetrics};
use crate::store::auth::Auth;
use crate::store::lease::Leases;
use crate::store::state::{Import, RangeCursor, State, StoreActivity};
use crate::store::types::{MemberId, RangeQuery, StoreError};

pub(crate) mod raft {
    pub use crate::raft::{
        ClusterInfo as About, TrafficDirection as Way, fetch_cluster_info as who_is_there,
    };
}

pub(crate) mod raft_api {
    pub use crate::raft::api::AppliedCommand as Applied;
}

pub(crate) mod raft_reset {
    pub use crate::raft::reset::{LoadedState as Loaded, ResetSource as Source};
}

pub(crate) mod raft_snapfile {
    pub use crate::raft::snapfile::{
        MembershipSummary as Standing, membership_summary as standing,
    };
}

pub(crate) mod rpc {
    pub use crate::rpc::{
        ApiScope as Offer, ClientListener as Entrance, HttpAccess as Access,
        LoginSettings as Login, TokenProvider as Tokens,
    };
}

pub(crate) mod store_bolt {
    pub use crate::store::bolt::is_bolt_file as looks_like_one;
}

pub(crate) mod store_checkpoint {
    pub use crate::store::checkpoint::{
        CheckpointBatch as Batch, CheckpointCallback as Done, CheckpointLoad as Loaded,
        CheckpointMark as Mark, CheckpointSize as Size,
    };
}

pub(crate) mod store_mvcc {
    pub use crate::store::mvcc::{OperationCounts as Counts, VersionMeta as Numbers};
}

pub(crate) mod store_state {
    pub use crate::store::state::{
        AppliedPosition as Applied, DecodedRecord as Piece, RangeChunk as Part,
        RangeCursor as Reading, StateBuilder as Assembly, StateChanges as Changes,
        StateChecker as Checker, StateReplaced as Replaced, StateSize as Size,
        StateSummary as Checked, StoreActivity as Work,
    };
}

pub(crate) mod store_wal {
    pub use crate::store::wal::{
        RecoveredLog as Recovered, WalCallback as Done, WalDirLock as Claimed,
    };
}

pub(crate) mod store_watch {
    pub use crate::store::watch::WatchSubscription as Subscribed;
}

impl Import {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `from_records`")]
    pub fn of<K: AsRef<[u8]>>(records: impl IntoIterator<Item = (K, Bytes)>) -> Self {
        Self::from_records(records)
    }
}

impl ClientListener {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_full_api`")]
    pub fn to_everything(
        listeners: Vec<TcpListener>,
        tls: Option<&Arc<rustls::ServerConfig>>,
    ) -> Vec<Self> {
        Self::with_full_api(listeners, tls)
    }
}

impl Jwt {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_verify_only`")]
    pub fn only_checks(&self) -> bool {
        self.is_verify_only()
    }
}

impl Metrics {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `register_member`")]
    pub fn of_member(&self, local: MemberId) -> prometheus::Result<PeerMetrics> {
        self.register_member(local)
    }
}

impl State {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_auth`")]
    pub fn rights<R>(&self, read: impl FnOnce(&Auth, &Leases) -> R) -> R {
        self.with_auth(read)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `range_cursor`")]
    pub fn reading(self: &Arc<Self>, query: RangeQuery) -> Result<RangeCursor, StoreError> {
        self.range_cursor(query)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `activity`")]
    pub fn work(&self) -> StoreActivity {
        self.activity()
    }
}
