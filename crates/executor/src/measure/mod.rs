//! Measurements on the host. Each one cleans up after itself by removing its files and closing its
//! listeners.

mod disk;
mod listeners;
mod probe;
mod vitals;

use k3sup_rs_cluster::k3s::log;
use k3sup_rs_cluster::protocol::error::HostResult;
use k3sup_rs_cluster::protocol::{MeasureRequest, MeasureResult};
pub(crate) use listeners::ProbeListeners;

use crate::serve::blocking;
use crate::{Host, NodeAdmin};

/// The number of log lines to read for the built-in node, which logs little and ends with the cause
/// of a failure.
const BUILT_IN_LOG_LINES: u32 = 20;

/// Performs one measurement on `host`.
pub(crate) async fn measure(
    what: MeasureRequest,
    host: &Host,
    node: &dyn NodeAdmin,
) -> HostResult<MeasureResult> {
    let listeners = &host.listeners;
    Ok(match what {
        MeasureRequest::Vitals => MeasureResult::Vitals(blocking(|| Ok(vitals::read())).await?),
        MeasureRequest::DiskSpeed { directory, writes_max, timeout_ms } => {
            let work = move || disk::speed(&directory, writes_max, timeout_ms);
            MeasureResult::DiskSpeed(blocking(work).await?)
        }
        MeasureRequest::Listen { doors: wanted, greeting, for_ms } => {
            MeasureResult::Listening(listeners.open(&wanted, &greeting, for_ms).await)
        }
        MeasureRequest::StopListening => {
            listeners.close().await;
            MeasureResult::Stopped
        }
        MeasureRequest::Probe { door, greeting, timeout_ms } => {
            MeasureResult::Probe(probe::probe(&door, greeting.as_deref(), timeout_ms).await)
        }
        MeasureRequest::Certificates { .. }
        | MeasureRequest::Metrics(_)
        | MeasureRequest::Store(_)
        | MeasureRequest::K3sSnapshots(_) => node.measure(host, what).await?,
        MeasureRequest::NodeLog { service, is_k3s } => {
            let lines = if is_k3s { log::SEARCHED_LINES } else { BUILT_IN_LOG_LINES };
            let text = host.manager.log(&service, lines).await?;
            MeasureResult::Log(log::relevant_lines(&text).join("\n"))
        }
    })
}
