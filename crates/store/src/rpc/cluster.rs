//! The Cluster service, which lists, adds, removes, updates and promotes members. `barrier` waits
//! until this member has applied all earlier changes, and `admit` rejects calls that this member
//! cannot serve, for example because it is a learner.

use std::time::Duration;

use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::errors::ApiError;
use super::member::{Member, ServedBy};
use super::metrics::Rpc;
use super::pb::etcdserverpb as pb;
use crate::store::types::{MemberId, MemberRecord};

/// The maximum time to wait for the status to catch up with the applied index. It usually takes a
/// few milliseconds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The Cluster service of a member.
#[derive(Clone)]
pub(crate) struct ClusterService(pub(crate) Member);

impl ClusterService {
    /// Returns a header without a revision, as etcd does: membership is not part of the key space.
    fn header(&self) -> pb::ResponseHeader {
        self.0.header(0)
    }

    /// Lists all members known to this member.
    fn members(&self) -> Vec<pb::Member> {
        let learners = self.0.status.borrow().learners.clone();
        to_member_messages(&learners, self.0.state.members())
    }

    /// Lists all members as of the applied index. Waits for the status, which identifies learners
    /// and lags slightly, so that a newly promoted member is not listed as a learner.
    async fn members_applied(&self) -> Vec<pb::Member> {
        let records = self.0.state.members();
        let applied = self.0.state.applied_index();
        let mut status = self.0.status.clone();
        // A stopping member no longer updates its status, so use the last one.
        let _ =
            timeout(STATUS_TIMEOUT, status.wait_for(|current| current.applied_index >= applied))
                .await;
        let learners = self.0.status.borrow().learners.clone();
        to_member_messages(&learners, records)
    }

    async fn list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<pb::MemberListResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        self.0.permit_authenticated(self.0.caller(&request).await?.as_ref())?;
        let members = if request.into_inner().linearizable {
            self.0.barrier().await?;
            self.members_applied().await
        } else {
            self.members()
        };
        Ok(pb::MemberListResponse { header: Some(self.header()), members })
    }

    async fn add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<pb::MemberAddResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        self.0.permit_root(self.0.caller(&request).await?.as_ref())?;
        let pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner } = request.into_inner();
        urls(&peer_urls)?;
        let id = rand::random_range(1..=MemberId::MAX);
        let record = MemberRecord { id, peer_urls, ..MemberRecord::default() };
        self.0.consensus.member_add(record.clone(), !is_learner).await?;
        // The change is committed, so do not fail if this member cannot see it yet.
        let is_applied_locally = self.0.barrier().await.is_ok();
        let mut members = self.members_applied().await;
        let added = pb::Member { is_learner, ..to_member_message(&[], record) };
        match members.iter_mut().find(|member| member.id == id) {
            // A new voter is a learner until it has caught up, but the client requested a voter.
            Some(member) => member.is_learner = is_learner,
            None if is_applied_locally => return Err(ApiError::MEMBER_NOT_FOUND),
            None => members.push(added.clone()),
        }
        Ok(pb::MemberAddResponse { header: Some(self.header()), member: Some(added), members })
    }

    async fn remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<pb::MemberRemoveResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        self.0.permit_root(self.0.caller(&request).await?.as_ref())?;
        self.0.consensus.member_remove(request.into_inner().id).await?;
        let members = self.members_after_change().await;
        Ok(pb::MemberRemoveResponse { header: Some(self.header()), members })
    }

    async fn update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<pb::MemberUpdateResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        self.0.permit_root(self.0.caller(&request).await?.as_ref())?;
        let pb::MemberUpdateRequest { id, peer_ur_ls: peer_urls } = request.into_inner();
        urls(&peer_urls)?;
        self.0.consensus.member_update(id, peer_urls).await?;
        let members = self.members_after_change().await;
        Ok(pb::MemberUpdateResponse { header: Some(self.header()), members })
    }

    async fn promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<pb::MemberPromoteResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        self.0.permit_root(self.0.caller(&request).await?.as_ref())?;
        let result = self.0.consensus.member_promote(request.into_inner().id).await;
        match result.map_err(ApiError::from) {
            Ok(()) => self.0.metrics.requests.promoted.inc(),
            Err(refusal) => {
                self.0.metrics.requests.not_promoted.with_label_values(&[refusal.text()]).inc();
                return Err(refusal);
            }
        }
        let members = self.members_after_change().await;
        Ok(pb::MemberPromoteResponse { header: Some(self.header()), members })
    }

    /// Lists the members after a best-effort wait for the latest change. A member that removed
    /// itself cannot see the change, although it was committed.
    async fn members_after_change(&self) -> Vec<pb::Member> {
        let _ = self.0.barrier().await;
        self.members_applied().await
    }
}

/// Converts member records to messages, sorted by ID.
fn to_member_messages(learners: &[MemberId], records: Vec<MemberRecord>) -> Vec<pb::Member> {
    let mut members: Vec<_> =
        records.into_iter().map(|record| to_member_message(learners, record)).collect();
    members.sort_unstable_by_key(|member| member.id);
    members
}

fn to_member_message(learners: &[MemberId], record: MemberRecord) -> pb::Member {
    pb::Member {
        is_learner: learners.contains(&record.id),
        id: record.id,
        name: record.name,
        peer_ur_ls: record.peer_urls,
        client_ur_ls: record.client_urls,
    }
}

/// Checks that there is at least one URL and that each is exactly `http(s)://host:port` (etcd
/// `client/pkg/types/urls.go`).
fn urls(urls: &[String]) -> Result<(), ApiError> {
    let is_valid_url = |url: &String| {
        let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
        let port = rest.and_then(|rest| rest.rsplit_once(':'));
        port.is_some_and(|(host, port)| {
            let is_valid_host = !host.is_empty() && !host.contains(['/', '?', '#', '@', ' ']);
            is_valid_host && port.parse::<u16>().is_ok()
        })
    };
    if !urls.is_empty() && urls.iter().all(is_valid_url) {
        Ok(())
    } else {
        Err(ApiError::MEMBER_BAD_URLS)
    }
}

#[tonic::async_trait]
impl pb::cluster_server::Cluster for ClusterService {
    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        self.0.respond(Rpc::MemberAdd, self.add(request).await)
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        self.0.respond(Rpc::MemberRemove, self.remove(request).await)
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        self.0.respond(Rpc::MemberUpdate, self.update(request).await)
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        self.0.respond(Rpc::MemberList, self.list(request).await)
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        self.0.respond(Rpc::MemberPromote, self.promote(request).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_scheme_host_and_port() {
        let check = |list: &[&str]| urls(&list.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(check(&["https://10.0.0.1:2380", "http://[::1]:2380"]), Ok(()));
        for bad in [
            "",
            "10.0.0.1:2380",
            "https://10.0.0.1",
            "https://a:b",
            "https://a:1/x",
            "ftp://a:1",
            "https://:1",
        ] {
            assert_eq!(check(&[bad]), Err(ApiError::MEMBER_BAD_URLS), "{bad}");
        }
        assert_eq!(check(&[]), Err(ApiError::MEMBER_BAD_URLS));
    }
}
