//! All outgoing connections, one for each peer and lane (traffic class).

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::super::types::MemberNode;
use super::identity::PeerContext;
use super::link::Link;
use super::wire::Lane;
use crate::store::types::MemberId;

/// The connections of this member to its peers.
pub(crate) struct Links {
    pub(crate) context: Arc<PeerContext>,
    open: Mutex<HashMap<(MemberId, Lane), Arc<Link>>>,
}

impl Links {
    pub(crate) fn new(context: Arc<PeerContext>) -> Self {
        Self { context, open: Mutex::default() }
    }

    /// Returns the link to a member, replacing it if the member's addresses changed. The roster
    /// (the newest membership in the local log) takes precedence over `node`, which may come from
    /// an earlier membership.
    pub(crate) fn get(&self, target: MemberId, node: &MemberNode, lane: Lane) -> Arc<Link> {
        let roster = self.context.roster.load();
        let node = roster.nodes.get(&target).unwrap_or(node);
        let mut open = self.open.lock();
        if let Some(link) = open.get(&(target, lane))
            && link.has_addresses_of(node)
        {
            return link.clone();
        }
        let link = Arc::new(Link::new(self.context.clone(), target, node, lane));
        open.insert((target, lane), link.clone());
        link
    }

    /// Returns the link to a member of the roster.
    pub(crate) fn link_to(&self, target: MemberId, lane: Lane) -> Option<Arc<Link>> {
        let roster = self.context.roster.load();
        let node = roster.nodes.get(&target)?;
        Some(self.get(target, node, lane))
    }

    /// Opens the links that elections and client requests need in advance, and closes links to
    /// removed members.
    pub(crate) fn maintain(&self) {
        let roster = self.context.roster.load_full();
        self.open.lock().retain(|(target, _), _| roster.nodes.contains_key(target));
        for (target, node) in &roster.nodes {
            if *target != self.context.id {
                self.get(*target, node, Lane::Urgent).ensure_connected();
                self.get(*target, node, Lane::Client).ensure_connected();
            }
        }
    }

    /// Closes all connections.
    pub(crate) fn close(&self) {
        self.open.lock().clear();
    }
}
