//! `k3sup-rs status --watch`: refreshes the status and each host's load over persistent sessions.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, SystemTime};

use k3sup_rs_core::error::Failure;
use k3sup_rs_node::node::host::stop_signal;
use k3sup_rs_ops::Context;
use k3sup_rs_ops::journal::now_unix_s;
use k3sup_rs_ops::status::{Monitor, Overview};
use serde::Serialize;

use crate::cli::output::{self, Format};
use crate::report::cluster;
use crate::report::loads::{HostLoad, loads};
use crate::report::overview::status_json;

/// The status at one refresh.
#[derive(Debug, Serialize)]
struct StatusFrame {
    at_unix_s: u64,
    cluster: Option<serde_json::Value>,
    #[serde(skip)]
    overview: Option<Overview>,
    hosts: Vec<HostLoad>,
}

/// Refreshes the status every `seconds` until interrupted.
pub(super) async fn run(context: &Context, format: Format, seconds: u64) -> Result<(), Failure> {
    let inventory = context.inventory()?;
    let mut monitor = Monitor::new(context, &inventory)?;
    let screen = (format == Format::Text && std::io::stdout().is_terminal()).then(Screen::open);
    let mut last_text = format!("querying {} …", inventory.cluster_name);
    if screen.is_some() {
        Screen::show(&last_text);
    }
    let mut stop = std::pin::pin!(stop_signal());
    loop {
        let status_frame = tokio::select! {
            () = &mut stop => break,
            frame = next_frame(&mut monitor) => frame,
        };
        match (format, &screen) {
            (Format::Json, _) => {
                output::line(&serde_json::to_string(&status_frame).unwrap_or_default())?;
            }
            (Format::Text, screen) => {
                last_text = text(&status_frame);
                match screen {
                    Some(_) => Screen::show(&last_text),
                    None => output::line(&format!("{last_text}\n"))?,
                }
            }
        }
        output::stop_if_unread()?;
        tokio::select! {
            () = &mut stop => break,
            () = tokio::time::sleep(Duration::from_secs(seconds)) => {}
        }
    }
    if let Some(screen) = screen {
        drop(screen);
        // Leave the last status on the screen.
        output::line(&last_text)?;
    }
    Ok(())
}

async fn next_frame(monitor: &mut Monitor<'_>) -> StatusFrame {
    let sample = monitor.sample().await;
    let overview = monitor.overview(&sample).await;
    let cluster = overview.as_ref().map(status_json);
    let hosts = sample.hosts.into_iter().map(|(host, vitals)| match vitals {
        Ok(vitals) => HostLoad {
            host,
            load_milli: Some(vitals.load_milli),
            memory_available_bytes: Some(vitals.memory_available_bytes),
            uptime_s: Some(vitals.uptime_s),
            why: None,
        },
        Err(reason) => HostLoad::unknown(&host, &reason),
    });
    StatusFrame { at_unix_s: now_unix_s(), cluster, overview, hosts: hosts.collect() }
}

fn text(frame: &StatusFrame) -> String {
    let time = humantime::format_rfc3339_seconds(SystemTime::now());
    let loads = loads(&frame.hosts);
    match &frame.overview {
        Some(overview) => {
            format!("{time}\n\n{}", cluster::compact_status(overview, &loads, frame.at_unix_s))
        }
        None => format!("{time}\n\nno server answers the status request\n\n{loads}"),
    }
}

/// The terminal's alternate screen. Dropping it restores the main screen.
struct Screen;

impl Screen {
    fn open() -> Self {
        Self::write("\u{1b}[?1049h\u{1b}[?25l");
        Self
    }

    /// Shows as much of `text` as fits.
    fn show(text: &str) {
        let (columns, rows) = output::size().unwrap_or((80, 24));
        let text = crate::report::terminal::printable(text, false);
        let lines = text.lines().take(rows.saturating_sub(1));
        let lines = lines.map(|line| line.chars().take(columns).collect::<String>());
        // Overwrite each line in place to avoid flicker.
        let lines: Vec<String> = lines.map(|line| format!("{line}\u{1b}[K\n")).collect();
        Self::write(&format!("\u{1b}[H{}\u{1b}[J", lines.concat()));
    }

    fn write(text: &str) {
        let mut out = std::io::stdout().lock();
        // If the terminal is gone, a signal ends the program.
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        Self::write("\u{1b}[?25h\u{1b}[?1049l");
    }
}
