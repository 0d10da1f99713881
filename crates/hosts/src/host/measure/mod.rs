//! Measurements on the host. Each one cleans up after itself by removing its files and closing its
//! listeners.

mod disk;
mod doors;
mod node;
mod probe;
mod vitals;

pub(crate) use doors::Doors;
pub use node::certificates;
pub(super) use node::metrics;

use crate::cluster::k3s::log;
use crate::host::serve::blocking;
use crate::host::{Host, k3s, maintenance};
use crate::protocol::error::HostResult;
use crate::protocol::{Measure, Measured};

/// The number of log lines to read for the built-in node, which logs little and ends with the cause
/// of a failure.
const BUILT_IN_LOG_LINES: u32 = 20;

/// Performs one measurement on `host`.
pub(crate) async fn measure(what: Measure, host: &Host) -> HostResult<Measured> {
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
        Measure::Certificates { data_dir } => {
            Measured::Certificates(blocking(move || Ok(node::certificates(&data_dir))).await?)
        }
        Measure::Metrics(source) => Measured::Metrics(metrics(&source).await?),
        Measure::Store(endpoint) => Measured::Store(maintenance::status(&endpoint).await?),
        Measure::K3sSnapshots(node) => {
            let standing = k3s::snapshots::standing(host.lab_root.as_deref(), &node).await?;
            Measured::Snapshots(standing.map(Box::new))
        }
        Measure::NodeLog { service, is_k3s } => {
            let lines = if is_k3s { log::SEARCHED_LINES } else { BUILT_IN_LOG_LINES };
            let text = host.manager.log(&service, lines).await?;
            Measured::Log(log::relevant_lines(&text).join("\n"))
        }
    })
}
