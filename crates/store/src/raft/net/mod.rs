//! The peer transport: frames over mutual TLS on the peer port.
//!
//! [`wire`] defines the frame format and `messages` the bodies of Raft's frames, [`identity`]
//! authenticates peers, [`link`] is one outgoing connection and [`links`] the set of them, [`server`]
//! handles incoming connections, `outbox` buffers writes, [`network`] implements openraft's network
//! traits, and [`traffic`] reports metrics. This module is independent of the log and the state.

pub(crate) mod identity;
pub(crate) mod link;
pub(crate) mod links;
mod messages;
pub(crate) mod network;
mod outbox;
pub(crate) mod server;
pub(crate) mod traffic;
pub(crate) mod wire;
