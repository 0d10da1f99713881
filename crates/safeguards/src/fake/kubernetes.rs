//! The answers of a Kubernetes API without any objects.

use k3sup_rs_protocol::health::{Applications, ClusterObjects};
use k3sup_rs_protocol::{
    ApiAnswer, ApiBody, ApiError, ApiQuery, Change, DrainObstacles, MaintenancePlan,
    ManifestReport, ReadResult,
};

fn answer(query: &ApiQuery) -> ReadResult {
    ReadResult::Kubernetes(match query {
        ApiQuery::SandboxFailures => return ReadResult::Names(None),
        ApiQuery::NodesReady(_) => return ReadResult::Ready(Ok(())),
        ApiQuery::ReadyMovablePods(_) => return ReadResult::Names(Some(Vec::new())),
        ApiQuery::Readmission(_) => ApiAnswer::PodRejections(Vec::new()),
        ApiQuery::NodeEffects(_) => ApiAnswer::NodeEffects(Vec::new()),
        ApiQuery::DrainObstacles(_) => ApiAnswer::DrainObstacles(DrainObstacles::default()),
        ApiQuery::Get(path) if path == "/readyz" => {
            ApiAnswer::Response(Ok(ApiBody("ok".to_owned())))
        }
        ApiQuery::Get(path) => ApiAnswer::Response(Err(ApiError {
            reason: Some("NotFound".to_owned()),
            message: path.clone(),
        })),
        ApiQuery::Maintenance(_) => ApiAnswer::Maintenance(MaintenancePlan::default()),
        ApiQuery::InMaintenance(_) => ApiAnswer::Flag(false),
        ApiQuery::Conditions(_) => ApiAnswer::Conditions(Some(Vec::new())),
        ApiQuery::Workloads => ApiAnswer::Workloads(Vec::new()),
        ApiQuery::Applications => ApiAnswer::Applications(Applications::default()),
        ApiQuery::ClusterHealth => {
            let objects =
                ClusterObjects { workloads: Some(Vec::new()), ..ClusterObjects::default() };
            ApiAnswer::Health(objects.into())
        }
        ApiQuery::ManifestSet(_) => ApiAnswer::Manifests(ManifestReport::default()),
        _ => ApiAnswer::Changes(Vec::new()),
    })
}

pub(super) fn refusal() -> ReadResult {
    ReadResult::Kubernetes(ApiAnswer::Response(Err(ApiError::other("connection refused"))))
}

impl super::FakeWorld {
    pub(super) fn answer(&self, query: &ApiQuery) -> ReadResult {
        if self.lists_volumes && matches!(query, ApiQuery::Get(path) if path.contains("volume")) {
            return ReadResult::Kubernetes(ApiAnswer::Response(Ok(ApiBody("{}".to_owned()))));
        }
        if let ApiQuery::Get(path) = query
            && let Some((_, body)) = self.objects.iter().find(|it| path.contains(it.0))
        {
            return ReadResult::Kubernetes(ApiAnswer::Response(Ok(ApiBody(body.to_string()))));
        }
        if let (ApiQuery::WorkloadsRecovered(_), Some(application)) = (query, &self.application)
            && application.is_recorded
        {
            return ReadResult::Ready(application.recovery());
        }
        let of_application = self.application.as_ref().and_then(|it| it.answer(query));
        of_application.map_or_else(|| answer(query), ReadResult::Kubernetes)
    }

    pub(super) fn update_application(&mut self, change: &Change) {
        let Some(application) = &mut self.application else { return };
        if let Change::Kubernetes { action, .. } = change {
            application.perform(action);
        }
        application.reconcile(&self.hosts);
        application.is_degraded |= !self.started.is_empty();
        application.is_flapping = application.flaps_after_a_start && !self.started.is_empty();
    }

    /// Returns whether `query` is a readiness check that the API server on `host` fails.
    pub(super) fn fails_readiness(&self, host: &str, query: &ApiQuery) -> bool {
        if !matches!(query, ApiQuery::Get(path) if path == "/readyz") {
            return false;
        }
        if !self.started.iter().any(|name| name == host) {
            return self.broken_apis.iter().any(|name| name == host);
        }
        let mut left = self.unready_replies.lock();
        let fails = *left > 0;
        *left = left.saturating_sub(1);
        fails
    }
}
