//! The standard gRPC health service. As in etcd, the whole server is one service named `""` that is
//! serving as long as it runs. Cluster health is reported over HTTP (`/readyz`).

use futures::stream::{self, BoxStream, StreamExt};
use pb::health_check_response::ServingStatus;
use tonic::{Request, Response, Status};

use super::member::Member;
use super::pb::grpc::health::v1 as pb;

/// The Health service of a member.
#[derive(Clone)]
pub(crate) struct HealthService(pub(crate) Member);

fn response(status: ServingStatus) -> pb::HealthCheckResponse {
    pb::HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl pb::health_server::Health for HealthService {
    async fn check(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<pb::HealthCheckResponse>, Status> {
        if !request.into_inner().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(response(ServingStatus::Serving)))
    }

    type WatchStream = BoxStream<'static, Result<pb::HealthCheckResponse, Status>>;

    async fn watch(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let is_known_service = request.into_inner().service.is_empty();
        let initial_status =
            if is_known_service { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };
        let stop = self.0.stop.clone();
        let final_status = async move {
            stop.cancelled().await;
            Ok(response(if is_known_service { ServingStatus::NotServing } else { initial_status }))
        };
        let statuses = stream::once(async move { Ok(response(initial_status)) })
            .chain(stream::once(final_status));
        Ok(Response::new(statuses.boxed()))
    }
}
