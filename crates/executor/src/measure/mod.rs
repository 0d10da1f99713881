//! Measurements on the host. Each one cleans up after itself by removing its files and closing its
//! listeners.

mod disk;
mod doors;
mod probe;
mod vitals;

pub(crate) use doors::Doors;
use k3sup_rs_cluster::k3s::log;
use k3sup_rs_cluster::protocol::error::HostResult;
use k3sup_rs_cluster::protocol::{Measure, Measured};

use crate::serve::blocking;
use crate::{Host, NodeAdmin};

/// The number of log lines to read for the built-in node, which logs little and ends with the cause
/// of a failure.
const BUILT_IN_LOG_LINES: u32 = 20;

/// Performs one measurement on `host`.
pub(crate) async fn measure(
    what: Measure,
    host: &Host,
    node: &dyn NodeAdmin,
) -> HostResult<Measured> {
    let doors = &host.doors;
    Ok(match what {
        Measure::Vitals => Measured::Vitals(blocking(|| Ok(vitals::read())).await?),
        Measure::DiskSpeed { directory, writes_max, timeout_ms } => {
            let work = move || disk::speed(&directory, writes_max, timeout_ms);
            Measured::DiskSpeed(blocking(work).await?)
        }
        Measure::Listen { doors: wanted, greeting, for_ms } => {
            Measured::Listening(doors.open(&wanted, &greeting, for_ms).await)
        }
        Measure::StopListening => {
            doors.close().await;
            Measured::Stopped
        }
        Measure::Probe { door, greeting, timeout_ms } => {
            Measured::Probe(probe::probe(&door, greeting.as_deref(), timeout_ms).await)
        }
        Measure::Certificates { .. }
        | Measure::Metrics(_)
        | Measure::Store(_)
        | Measure::K3sSnapshots(_) => node.measure(host, what).await?,
        Measure::NodeLog { service, is_k3s } => {
            let lines = if is_k3s { log::SEARCHED_LINES } else { BUILT_IN_LOG_LINES };
            let text = host.manager.log(&service, lines).await?;
            Measured::Log(log::relevant_lines(&text).join("\n"))
        }
    })
}
