//! The interface through which the executor handles instructions about a cluster node.

use futures::future::BoxFuture;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{
    Change, ChangeResult, HostError, MeasureRequest, MeasureResult, Read, ReadResult, ServiceAction,
};

use crate::Host;

/// Inspects and administers the node that runs on a host.
///
/// These instructions need an etcd client and knowledge of a distribution, so they are implemented
/// outside of this crate.
pub trait NodeAdmin: Sync {
    /// Answers a read of the node, its store or its snapshots.
    fn read(&self, read: Read) -> BoxFuture<'_, HostResult<ReadResult>>;

    /// Takes a measurement of the node.
    fn measure<'a>(
        &self,
        host: &'a Host,
        request: MeasureRequest,
    ) -> BoxFuture<'a, HostResult<MeasureResult>>;

    /// Applies a change to the node, its store or its snapshots.
    fn change<'a>(&self, host: &'a Host, change: Change)
    -> BoxFuture<'a, HostResult<ChangeResult>>;

    /// Is called before the service `name` is started, stopped or otherwise controlled.
    fn before_service_action(&self, name: &str, action: ServiceAction);
}

/// Refuses every instruction about a node. The control node does not send any to the small
/// executor that uses this.
#[derive(Debug)]
pub(crate) struct NoNode;

impl NoNode {
    fn refuse<'a, T: Send + 'a>() -> BoxFuture<'a, HostResult<T>> {
        let error = HostError::other("this host's executor cannot manage a cluster node")
            .hint("add the host to the group `servers` or `agents`");
        Box::pin(std::future::ready(Err(error)))
    }
}

impl NodeAdmin for NoNode {
    fn read(&self, _: Read) -> BoxFuture<'_, HostResult<ReadResult>> {
        Self::refuse()
    }

    fn measure<'a>(
        &self,
        _: &'a Host,
        _: MeasureRequest,
    ) -> BoxFuture<'a, HostResult<MeasureResult>> {
        Self::refuse()
    }

    fn change<'a>(&self, _: &'a Host, _: Change) -> BoxFuture<'a, HostResult<ChangeResult>> {
        Self::refuse()
    }

    fn before_service_action(&self, _: &str, _: ServiceAction) {}
}
