//! The former names of this crate's public items.
//!
//! Each module here is re-exported, hidden, by the module that it is named after. `cargo xtask api`
//! checks that no path of an earlier release is lost.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use k3sup_rs_cluster::snapshots::ServerSnapshotStatus;
use k3sup_rs_core::error::Failure;

use crate::etcd::source::FlagValues;
use crate::node::config::ConfigValues;
use crate::node::context::ServerContext;
use crate::node::http::Connector;
use crate::node::records::{ClusterSettingsRecord, RecordError, SystemRecords};
use crate::node::secrets::AuthThrottle;
use crate::node::server::Server;
use crate::node::snapshots::manager::SnapshotManager;
use crate::node::trust::{TrustError, TrustedCluster};

pub(crate) mod etcd_config {
    pub use crate::etcd::config::{EtcdTlsSettings as Security, EtcdTlsVersions as Versions};
}

pub(crate) mod etcd_flags {
    pub use crate::etcd::flags::{EtcdFlag as Flag, EtcdFlagKind as Kind, EtcdFlagSupport as Use};
}

pub(crate) mod etcd_log {
    pub use crate::etcd::log::init_logging as set_up;
}

pub(crate) mod etcd_restore {
    pub use crate::etcd::restore::EtcdRestoreOptions as Restore;
}

pub(crate) mod etcd_source {
    pub use crate::etcd::source::{
        FlagOrigin as Origin, FlagValues as Values, SourcedFlagValue as Given,
    };
}

pub(crate) mod node_balancer {
    pub use crate::node::balancer::{
        BackendHealth as Health, HealthProbe as Ask, PortForward as Forward,
        SavedServerList as Saved, ServerPool as Pool,
    };
}

pub(crate) mod node_boot {
    pub use crate::node::boot::{
        ServerStartMode as Start, decide_start_mode as decide, needs_initialization as initializes,
    };
}

pub(crate) mod node_client {
    pub use crate::node::client::{transfer_leadership as hand_over, wait_until_ready as ready};
}

pub(crate) mod node_config {
    pub use k3sup_rs_cluster::snapshots::schedule::parse_duration;

    /// Parses a cron expression with five fields, or a name such as `@daily`.
    #[deprecated(note = "use `cluster::snapshots::schedule::Schedule::parse`")]
    pub fn snapshot_schedule(text: &str) -> Result<croner::Cron, String> {
        let fields = text.split_whitespace().count();
        if fields != 5 && !text.starts_with('@') {
            return Err(format!(
                "`{text}` is not a schedule: expected five fields, found {fields}"
            ));
        }
        text.parse().map_err(|error| format!("`{text}` is not a schedule: {error}"))
    }

    pub use crate::node::config::{
        ConfigValues as Values, NodeCommand as Command, merge_sources as gather,
    };
}

pub(crate) mod node_config_etcd {
    pub use crate::node::config::etcd::critical_mismatches as differences;
}

pub(crate) mod node_config_schema {
    pub use crate::node::config::schema::{
        FlagScope as Commands, NodeCommand as Command, NodeFlag as Flag, NodeFlagKind as Kind,
        unsupported_key_message as refusal,
    };
}

pub(crate) mod node_config_source {
    pub use crate::node::config::source::{
        ConfigOrigin as Origin, ConfigValues as Values, SourcedValue as Given,
    };
}

pub(crate) mod node_context {
    pub use crate::node::context::ServerContext as Context;
}

pub(crate) mod node_database {
    pub use crate::node::database::{
        DatabaseExtent as Body, DatabaseStatus as Status, find_extent as body,
        is_bolt_file as looks_like_one,
    };
}

pub(crate) mod node_fence {
    pub use crate::node::fence::mark_superseded as superseded;
}

pub(crate) mod node_host {
    pub use crate::node::host::{
        init_logging as log, node_info as about, notify_ready as ready,
        reduce_memory_usage as spare_memory,
    };
}

pub(crate) mod node_http {
    pub use crate::node::http::SupervisorResponse as Answer;
}

pub(crate) mod node_identity {
    pub use crate::node::identity::{MemberPhase as Phase, NodeMemberIdentity as Identity};
}

pub(crate) mod node_records {
    pub use crate::node::records::{ClusterSettingsRecord as Settings, SystemRecords as Records};
}

pub(crate) mod node_reset {
    pub use crate::node::reset::remove_reset_flag as forget_flag;
}

pub(crate) mod node_secrets {
    pub use crate::node::secrets::AuthThrottle as Guard;
}

pub(crate) mod node_snapshots {
    pub use crate::node::snapshots::{manager as keeper, read_recorded_metadata as noted};
}

pub(crate) mod node_snapshots_api {
    pub use crate::node::snapshots::api::{
        SnapshotApiResponse as SnapshotAnswer, SnapshotOperation as Operation,
        handle_request as answer,
    };
}

pub(crate) mod node_snapshots_bundle {
    pub use crate::node::snapshots::bundle::{BundleCryptoKey as Key, BundleManifest as Manifest};
}

pub(crate) mod node_snapshots_inspect {
    pub use crate::node::snapshots::inspect::read_metadata as glance;
}

pub(crate) mod node_snapshots_manager {
    pub use crate::node::snapshots::manager::{
        SnapshotManager as Keeper, SnapshotManagerError as KeepError, SnapshotOptions as Wish,
        SnapshotOutcome as Outcome,
    };
}

pub(crate) mod node_supervisor_rotation {
    pub use crate::node::supervisor::rotation::CaRolloverStage as Stage;
}

pub(crate) mod node_tasks {
    pub use crate::node::tasks::run_background_tasks as keep;
}

pub(crate) mod node_trust {
    pub use crate::node::trust::{TrustedCluster as Trusted, trust_saved_ca as trusting};
}

pub(crate) mod node_view {
    pub use crate::node::view::own_status as own;
}

pub(crate) mod node_wire {
    pub use crate::node::wire::{
        JoinResponse as JoinAnswer, MemberStatusReport as MemberSelf, NodeInfo as About,
        RegisterResponse as RegisterAnswer, SupervisorList as Servers,
        WireAuthorities as SentAuthorities, WireSecret as Sent,
    };
}

impl SystemRecords {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `init_settings`")]
    pub async fn begin(&self, settings: &ClusterSettingsRecord) -> Result<(), RecordError> {
        self.init_settings(settings).await
    }
}

impl TrustError {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_transient`")]
    pub fn is_passing(&self) -> bool {
        self.is_transient()
    }
}

impl TrustedCluster {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `join_connector`")]
    pub fn patient(&self) -> Connector {
        self.join_connector()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `connector_with_timeout`")]
    pub fn asking_for(&self, timeout: Duration) -> Connector {
        self.connector_with_timeout(timeout)
    }
}

impl ServerContext {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `record_heartbeat`")]
    pub fn heard_of(&self, name: &str) {
        self.record_heartbeat(name);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `collect_heartbeats`")]
    pub fn take_pulse(&self) -> BTreeMap<String, u64> {
        self.collect_heartbeats()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `load_heartbeats`")]
    pub fn remember(&self) {
        self.load_heartbeats();
    }
}

impl SnapshotManager {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `snapshot_status`")]
    pub fn standing(&self) -> ServerSnapshotStatus {
        self.snapshot_status()
    }
}

impl FlagValues {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `invalid_value`")]
    pub fn bad(&self, name: &str, reason: impl std::fmt::Display) -> Failure {
        self.invalid_value(name, reason)
    }
}

impl ConfigValues {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_fallback`")]
    pub fn over(self, lower: Self) -> Self {
        self.with_fallback(lower)
    }
}

impl AuthThrottle {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `record_failure`")]
    pub fn failed(&self, source: IpAddr, now: Instant) -> Duration {
        self.record_failure(source, now)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `record_success`")]
    pub fn succeeded(&self, source: IpAddr) {
        self.record_success(source);
    }
}

impl Server {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `wait_for_failure`")]
    pub async fn ended(&self) -> Failure {
        self.wait_for_failure().await
    }
}

/// Port inspection, which has moved to the executor.
pub mod ports {
    pub use k3sup_rs_executor::ports::{
        is_reachable as reaches, listener_after_exits as lasting_listener,
    };
}
