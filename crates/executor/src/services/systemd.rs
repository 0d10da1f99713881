//! Controls systemd services through `systemctl` and `journalctl`, which are available wherever
//! systemd is.

use std::collections::HashMap;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{HostError, HostErrorKind, ServiceAction, ServiceFacts};

use super::sources::{SOURCES, fingerprint};
use super::{check_action_result, query, run};
use crate::files::unix_ms;

/// The unit properties to query (systemctl(1), `show`).
const PROPERTIES: &str =
    "LoadState,ActiveState,UnitFileState,MainPID,ActiveEnterTimestampMonotonic";

/// The file that holds the fingerprint of systemd's inputs at our last reload. Its directory is
/// cleared on boot.
const FINGERPRINT_FILE: &str = "/run/k3sup-rs-units";

/// A reload runs all generators, which takes long on a slow host while its node starts.
const RELOAD_TIMEOUT_MS: u64 = 180_000;

/// The suffixes of unit types other than services (systemd.unit(5)).
const KINDS: &[&str] = &[
    "automount",
    "device",
    "mount",
    "path",
    "scope",
    "slice",
    "socket",
    "swap",
    "target",
    "timer",
];

/// Returns the unit name for `name`, which is a service unless it has another type's suffix.
fn unit_name(name: &str) -> String {
    match name.rsplit_once('.') {
        Some((_, kind)) if KINDS.contains(&kind) => name.to_owned(),
        _ => format!("{name}.service"),
    }
}

pub(super) async fn facts(name: &str) -> HostResult<ServiceFacts> {
    let unit = unit_name(name);
    let properties = format!("--property={PROPERTIES}");
    let show = ["systemctl", "show", "--no-pager", &properties, "--", &unit];
    let is_enabled = ["systemctl", "is-enabled", "--", &unit];
    let (output, state) = futures::future::try_join(query(&show), query(&is_enabled)).await?;
    if output.status != 0 {
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        let message = format!("cannot query systemd for {unit}: {stderr}");
        return Err(HostError::new(HostErrorKind::Service, message));
    }
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let uptime_ms = uptime.split_whitespace().next().and_then(seconds_to_ms).unwrap_or(0);
    let mut facts =
        parse(&String::from_utf8_lossy(&output.stdout), unix_ms().saturating_sub(uptime_ms));
    // `UnitFileState` is cached until a reload, but only it describes the unit behind an alias.
    match state.stdout.trim_ascii() {
        b"" | b"alias" => {}
        state => facts.enabled = matches!(state, b"enabled" | b"static" | b"generated"),
    }
    Ok(facts)
}

/// Converts seconds such as `12.34` to milliseconds. The kernel prints two decimal places.
fn seconds_to_ms(text: &str) -> Option<u64> {
    let (whole, hundredths) = text.split_once('.')?;
    Some(whole.parse::<u64>().ok()? * 1000 + hundredths.parse::<u64>().ok()? * 10)
}

/// Parses the output of `systemctl show`. `boot_unix_ms` is the boot time in milliseconds since the
/// Unix epoch.
fn parse(text: &str, boot_unix_ms: u64) -> ServiceFacts {
    let values: HashMap<&str, &str> =
        text.lines().filter_map(|line| line.split_once('=')).collect();
    let value = |name: &str| values.get(name).copied().unwrap_or_default();
    let active = matches!(value("ActiveState"), "active" | "reloading");
    let active_since_us =
        value("ActiveEnterTimestampMonotonic").parse::<u64>().ok().filter(|us| *us > 0);
    ServiceFacts {
        exists: !matches!(value("LoadState"), "" | "not-found"),
        active,
        starting: value("ActiveState") == "activating",
        failed: value("ActiveState") == "failed",
        enabled: matches!(value("UnitFileState"), "enabled" | "static"),
        pid: value("MainPID").parse().ok().filter(|pid| *pid != 0),
        active_since_unix_ms: active_since_us.filter(|_| active).map(|us| boot_unix_ms + us / 1000),
    }
}

pub(super) async fn apply_action(
    name: &str,
    action: ServiceAction,
    timeout_ms: u64,
) -> HostResult<()> {
    let unit = unit_name(name);
    let log_hint = format!("run `journalctl -u {name}` on the host to see its log");
    if matches!(action, ServiceAction::Enable | ServiceAction::Disable) {
        // These actions only change files, so a single reload afterwards covers both them and a new
        // unit.
        let argv = ["systemctl", action.verb(), "--no-ask-password", "--no-reload", "--", &unit];
        check_action_result(name, action, &run(&argv, timeout_ms).await?, &log_hint)?;
        return reload().await;
    }
    let show_argv = ["systemctl", "show", "--property=NeedDaemonReload,LoadState", "--", &unit];
    if is_stale(&String::from_utf8_lossy(&query(&show_argv).await?.stdout)) {
        reload().await?;
    }
    let output =
        run(&["systemctl", action.verb(), "--no-ask-password", "--", &unit], timeout_ms).await?;
    check_action_result(name, action, &output, &log_hint)
}

/// Returns whether systemd must reload before using the unit. A unit that changed since the last
/// reload would start with its old definition. A failed unit whose file was removed and restored
/// cannot be loaded (`EBUSY`) until a full reload.
fn is_stale(text: &str) -> bool {
    let needs_reload = |line: &str| {
        matches!(
            line,
            "NeedDaemonReload=yes"
                | "LoadState=not-found"
                | "LoadState=masked"
                | "LoadState=error"
                | "LoadState=bad-setting"
        )
    };
    text.lines().any(needs_reload)
}

async fn sources_fingerprint() -> Option<String> {
    tokio::task::spawn_blocking(|| fingerprint(&SOURCES)).await.ok()?
}

pub(super) async fn reload_if_changed() -> HostResult<()> {
    match std::fs::read_to_string(FINGERPRINT_FILE) {
        Ok(last_fingerprint) if sources_fingerprint().await.as_ref() == Some(&last_fingerprint) => {
            Ok(())
        }
        _ => reload().await,
    }
}

async fn reload() -> HostResult<()> {
    let current_fingerprint = sources_fingerprint().await;
    let output = run(&["systemctl", "daemon-reload"], RELOAD_TIMEOUT_MS).await?;
    if output.status == 0 {
        // If this write fails, the next run simply reloads again.
        let _ = std::fs::write(FINGERPRINT_FILE, current_fingerprint.unwrap_or_default());
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let reason = if output.timed_out { "timed out" } else { &stderr };
    let message = format!("systemd cannot reload its units: {reason}");
    Err(HostError::new(HostErrorKind::Service, message))
}

pub(super) async fn log(name: &str, lines: u32) -> HostResult<String> {
    let (unit, lines) = (format!("--unit={}", unit_name(name)), format!("--lines={lines}"));
    // Newest first, so that the limit on a command's output cuts off the oldest lines.
    let argv =
        ["journalctl", "--no-pager", "--quiet", "--reverse", "--output=short-iso", &unit, &lines];
    let output = query(&argv).await?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().rev().collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_or_a_mount_is_a_unit_of_its_own_kind() {
        assert_eq!(unit_name("k3s"), "k3s.service");
        assert_eq!(unit_name("getty@tty1.5"), "getty@tty1.5.service");
        assert_eq!(unit_name("fstrim.timer"), "fstrim.timer");
    }

    #[test]
    fn a_running_unit_is_understood() {
        let text = "LoadState=loaded\nActiveState=active\nUnitFileState=enabled\nMainPID=42\n\
                    ActiveEnterTimestampMonotonic=5000000\n";
        let facts = parse(text, 1_000_000);
        assert!(facts.exists && facts.active && facts.enabled && !facts.failed);
        assert_eq!((facts.pid, facts.active_since_unix_ms), (Some(42), Some(1_005_000)));
    }

    #[test]
    fn changed_or_unloadable_unit_is_stale() {
        assert!(!is_stale("LoadState=loaded\nNeedDaemonReload=no\n"));
        assert!(is_stale("LoadState=loaded\nNeedDaemonReload=yes\n"));
        assert!(is_stale("LoadState=error\nNeedDaemonReload=no\n"));
    }

    #[test]
    fn unknown_and_failed_units_are_distinguished() {
        let unknown = "LoadState=not-found\nActiveState=inactive\nUnitFileState=\nMainPID=0\n";
        assert_eq!(parse(unknown, 0), ServiceFacts::default());
        let failed = parse("LoadState=loaded\nActiveState=failed\n", 0);
        assert!(failed.exists && failed.failed && !failed.active);
        assert!(
            !parse("UnitFileState=enabled-runtime\n", 0).enabled,
            "a runtime-enabled unit does not start after a reboot"
        );
        assert_eq!(seconds_to_ms("12.34"), Some(12_340));
    }
}
