//! In-process cluster tests with real sockets, TLS and files. Each member has its own runtime, so a
//! crash stops all of its tasks at once.

mod cluster;
mod journal;
mod proxy;
mod tally;
mod tls;

mod basics;
mod crashes;
mod failures;
mod handshake;
mod leases;
mod membership;
mod snapshots;
mod throughput;
