//! The JSON gateway, served on the gRPC port. Each RPC is a `POST` to a path below `/v3/`, with the
//! paths, names and formats of the etcd 3.5 gateway.
//!
//! This module handles only bodies and paths. It calls the services as a gRPC client would, and
//! they validate and execute the requests.

mod access;
mod json;
mod socket;
mod stream;

use http::{Request, Response};
use hyper::body::Incoming;
use pb::auth_server::Auth;
use pb::cluster_server::Cluster;
use pb::kv_server::Kv;
use pb::lease_server::Lease;
use pb::maintenance_server::Maintenance;
use tonic::Status;
use tonic::body::Body;

pub use self::access::HttpAccess;
pub(crate) use self::access::{host_name, unknown_host_body};
pub(in crate::rpc) use self::json::error_response;
use self::json::{BodyLimit, unary};
use self::stream::{bidirectional, server_streaming};
use super::auth::AuthService;
use super::caller::CertificateName;
use super::cluster::ClusterService;
use super::election::ElectionService;
use super::kv::KvService;
use super::lease::LeaseService;
use super::lock::LockService;
use super::maintenance::MaintenanceService;
use super::member::Member;
use super::pb::etcdserverpb as pb;
use super::pb::v3electionpb::election_server::Election;
use super::pb::v3lockpb::lock_server::Lock;
use super::watch::WatchService;

/// Routes JSON requests to the services by path.
#[derive(Clone)]
pub(crate) struct Gateway {
    kv: KvService,
    watch: WatchService,
    lease: LeaseService,
    cluster: ClusterService,
    maintenance: MaintenanceService,
    auth: AuthService,
    lock: LockService,
    election: ElectionService,
    member: Member,
}

/// Returns the part of a gateway path that names the RPC, or `None` for other paths (etcd
/// `server/embed/serve.go` accepts `/v3beta/` for `/v3/`).
pub(crate) fn procedure(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

impl Gateway {
    /// Creates the gateway for a member.
    pub(crate) fn new(member: &Member) -> Self {
        Self {
            kv: KvService(member.clone()),
            watch: WatchService(member.clone()),
            lease: LeaseService(member.clone()),
            cluster: ClusterService(member.clone()),
            maintenance: MaintenanceService(member.clone()),
            auth: AuthService(member.clone()),
            lock: LockService::new(member),
            election: ElectionService::new(member),
            member: member.clone(),
        }
    }

    /// Serves a request whose path matches [`procedure`], upgrading it to a WebSocket if requested.
    pub(crate) async fn serve(self, request: Request<Incoming>) -> Response<Body> {
        if socket::is_upgrade_request(request.headers()) {
            return socket::open(self, request);
        }
        self.handle(request.map(Body::new)).await
    }

    /// Handles one call.
    async fn handle(self, mut request: Request<Body>) -> Response<Body> {
        let certificate = request.extensions_mut().remove::<CertificateName>();
        if self.member.state.auth_enabled() && certificate.is_some_and(|name| !name.0.is_empty()) {
            return common_name_refused();
        }
        let limit = BodyLimit(self.member.settings.limits.body_bytes());
        request.extensions_mut().insert(limit);
        let path = procedure(request.uri().path()).unwrap_or_default().to_owned();
        match path.split_once('/') {
            None if path == "watch" => {
                bidirectional(request, |requests| self.watch.open(requests)).await
            }
            // The lease paths used before etcd 3.4.
            Some(("kv", name)) if name.starts_with("lease/") => {
                self.lease(name.trim_start_matches("lease/"), request).await
            }
            Some(("kv", name)) => self.kv(name, request).await,
            Some(("lease", "keepalive")) => {
                bidirectional(request, |requests| self.lease.serve_keep_alive(requests)).await
            }
            Some(("lease", "grant")) => {
                unary(request, |message| self.lease.lease_grant(message)).await
            }
            Some(("lease", name)) => self.lease(name, request).await,
            Some(("cluster", name)) => self.cluster(name, request).await,
            Some(("maintenance", name)) => self.maintenance(name, request).await,
            Some(("auth", name)) => self.auth(name, request).await,
            Some(("lock", name)) => self.lock(name, request).await,
            Some(("election", name)) => self.election(name, request).await,
            _ => not_found(),
        }
    }

    async fn kv(&self, name: &str, request: Request<Body>) -> Response<Body> {
        match name {
            "range" => unary(request, |message| Kv::range(&self.kv, message)).await,
            "put" => unary(request, |message| Kv::put(&self.kv, message)).await,
            "deleterange" => unary(request, |message| Kv::delete_range(&self.kv, message)).await,
            "txn" => unary(request, |message| Kv::txn(&self.kv, message)).await,
            "compaction" => unary(request, |message| Kv::compact(&self.kv, message)).await,
            _ => not_found(),
        }
    }

    async fn lease(&self, name: &str, request: Request<Body>) -> Response<Body> {
        let lease = &self.lease;
        match name {
            "revoke" => unary(request, |message| lease.lease_revoke(message)).await,
            "timetolive" => unary(request, |message| lease.lease_time_to_live(message)).await,
            "leases" => unary(request, |message| lease.lease_leases(message)).await,
            _ => not_found(),
        }
    }

    async fn cluster(&self, name: &str, request: Request<Body>) -> Response<Body> {
        let cluster = &self.cluster;
        match name {
            "member/add" => unary(request, |message| cluster.member_add(message)).await,
            "member/remove" => unary(request, |message| cluster.member_remove(message)).await,
            "member/update" => unary(request, |message| cluster.member_update(message)).await,
            "member/list" => unary(request, |message| cluster.member_list(message)).await,
            "member/promote" => unary(request, |message| cluster.member_promote(message)).await,
            _ => not_found(),
        }
    }

    async fn maintenance(&self, name: &str, request: Request<Body>) -> Response<Body> {
        let service = &self.maintenance;
        match name {
            "alarm" => unary(request, |message| Maintenance::alarm(service, message)).await,
            "status" => unary(request, |message| Maintenance::status(service, message)).await,
            "defragment" => {
                unary(request, |message| Maintenance::defragment(service, message)).await
            }
            "hash" => unary(request, |message| Maintenance::hash(service, message)).await,
            "hashkv" => unary(request, |message| Maintenance::hash_kv(service, message)).await,
            "snapshot" => {
                server_streaming(request, |message| Maintenance::snapshot(service, message)).await
            }
            "transfer-leadership" => {
                unary(request, |message| Maintenance::move_leader(service, message)).await
            }
            "downgrade" => unary(request, |message| Maintenance::downgrade(service, message)).await,
            _ => not_found(),
        }
    }

    async fn auth(&self, name: &str, request: Request<Body>) -> Response<Body> {
        let auth = &self.auth;
        match name {
            "enable" => unary(request, |message| auth.auth_enable(message)).await,
            "disable" => unary(request, |message| auth.auth_disable(message)).await,
            "status" => unary(request, |message| auth.auth_status(message)).await,
            "authenticate" => unary(request, |message| auth.authenticate(message)).await,
            "user/add" => unary(request, |message| auth.user_add(message)).await,
            "user/get" => unary(request, |message| auth.user_get(message)).await,
            "user/list" => unary(request, |message| auth.user_list(message)).await,
            "user/delete" => unary(request, |message| auth.user_delete(message)).await,
            "user/changepw" => unary(request, |message| auth.user_change_password(message)).await,
            "user/grant" => unary(request, |message| auth.user_grant_role(message)).await,
            "user/revoke" => unary(request, |message| auth.user_revoke_role(message)).await,
            "role/add" => unary(request, |message| auth.role_add(message)).await,
            "role/get" => unary(request, |message| auth.role_get(message)).await,
            "role/list" => unary(request, |message| auth.role_list(message)).await,
            "role/delete" => unary(request, |message| auth.role_delete(message)).await,
            "role/grant" => unary(request, |message| auth.role_grant_permission(message)).await,
            "role/revoke" => unary(request, |message| auth.role_revoke_permission(message)).await,
            _ => not_found(),
        }
    }

    async fn lock(&self, name: &str, request: Request<Body>) -> Response<Body> {
        match name {
            "lock" => unary(request, |message| self.lock.lock(message)).await,
            "unlock" => unary(request, |message| self.lock.unlock(message)).await,
            _ => not_found(),
        }
    }

    async fn election(&self, name: &str, request: Request<Body>) -> Response<Body> {
        let election = &self.election;
        match name {
            "campaign" => unary(request, |message| election.campaign(message)).await,
            "proclaim" => unary(request, |message| election.proclaim(message)).await,
            "leader" => unary(request, |message| election.leader(message)).await,
            "observe" => server_streaming(request, |message| election.observe(message)).await,
            "resign" => unary(request, |message| election.resign(message)).await,
            _ => not_found(),
        }
    }
}

/// Builds the error for a client certificate with a common name. As in etcd, the gateway does not
/// authenticate by certificate.
fn common_name_refused() -> Response<Body> {
    let text = "CommonName of client sending a request against gateway will be ignored and not used \
                as expected\n";
    let mut response = Response::new(Body::new(text.to_owned()));
    *response.status_mut() = http::StatusCode::BAD_REQUEST;
    response
}

fn not_found() -> Response<Body> {
    error_response(&Status::not_found("Not Found"))
}
