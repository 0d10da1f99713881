//! Measurements on the host. Each one cleans up after itself by removing its files and closing its
//! listeners.

mod disk;
mod listeners;
mod probe;
mod vitals;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{MeasureRequest, MeasureResult};
pub(crate) use listeners::ProbeListeners;

use crate::serve::blocking;
use crate::{Host, NodeAdmin};

/// Performs one measurement on `host`.
pub(crate) async fn measure(
    request: MeasureRequest,
    host: &Host,
    node: &dyn NodeAdmin,
) -> HostResult<MeasureResult> {
    let listeners = &host.listeners;
    Ok(match request {
        MeasureRequest::Vitals => MeasureResult::Vitals(blocking(|| Ok(vitals::read())).await?),
        MeasureRequest::DiskSpeed { directory, writes_max, timeout_ms } => {
            let measure_disk = move || disk::measure_speed(&directory, writes_max, timeout_ms);
            MeasureResult::DiskSpeed(blocking(measure_disk).await?)
        }
        MeasureRequest::Listen { doors: endpoints, greeting, for_ms } => {
            MeasureResult::Listening(listeners.open(&endpoints, &greeting, for_ms).await)
        }
        MeasureRequest::StopListening => {
            listeners.close().await;
            MeasureResult::Stopped
        }
        MeasureRequest::Probe { door: endpoint, greeting, timeout_ms } => {
            MeasureResult::Probe(probe::probe(&endpoint, greeting.as_deref(), timeout_ms).await)
        }
        MeasureRequest::Certificates { .. }
        | MeasureRequest::Metrics(_)
        | MeasureRequest::Store(_)
        | MeasureRequest::NodeLog { .. }
        | MeasureRequest::K3sSnapshots(_) => node.measure(host, request).await?,
    })
}
