//! The etcd API, tested with stand-alone members, a real etcd and third-party clients.

mod api_settings;
mod clients;
mod downgrade;
mod etcdctl;
mod history;
mod jwt;
mod migration;
mod patroni;
mod standalone;
mod upstream_users;
