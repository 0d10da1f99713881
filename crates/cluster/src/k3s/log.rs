//! Extracts the relevant lines from a node's log. Performs no I/O.
//!
//! A crashed K3s is restarted within seconds, and one crash may print thousands of lines of stack
//! traces, so the cause is rarely among the last lines.

/// The number of log lines that are searched. One crash of an idle K3s 1.21 printed 35,000.
pub const SEARCHED_LINES: u32 = 100_000;

/// The number of final lines that are always kept.
const TAIL_LINES: usize = 150;

/// The first line of each start (`pkg/cli/server/server.go`, `pkg/cli/agent/agent.go`).
const START: &str = "Starting k3s ";

/// The lines with which the built-in node ends a successful start.
const BUILT_IN_READY: [&str; 2] =
    ["k3sup-rs is up and running", "k3sup-rs agent is up and running"];

/// etcd's error for a write that exceeds its quota.
const STORE_FULL: &str = "mvcc: database space exceeded";

/// Returns the lines of the current and the previous start that can explain a failure: the last ones,
/// all fatal ones, and the last one about the quota. Stack traces and lists of flags are left out.
pub fn relevant_lines(log: &str) -> Vec<&str> {
    let is_noise =
        |line: &str| is_stack_trace(line) || is_flag_help(line) || lists_pod_process(line);
    let mut lines: Vec<&str> = log.lines().filter(|line| !is_noise(line)).collect();
    // K3s also logs fatal errors when it is asked to stop.
    let mut is_stopping = false;
    lines.retain(|line| {
        if let Some((_, event)) = line.split_once(" systemd[1]: ") {
            is_stopping = event.starts_with("Stopping ");
        }
        is_stopping &= !line.contains(START);
        !(is_stopping && is_fatal(line))
    });
    let starts = lines.iter().enumerate().filter(|(_, line)| line.contains(START));
    if let Some((previous_start, _)) = starts.rev().nth(1) {
        lines.drain(..previous_start);
    }
    let tail = lines.len().saturating_sub(TAIL_LINES);
    let quota = lines.iter().rposition(|line| reports_full_store(line).is_some());
    let is_kept = |index: usize, line: &str| {
        index >= tail || Some(index) == quota || line.contains(START) || names_cause(line)
    };
    let relevant = lines.into_iter().enumerate().filter(|(index, line)| is_kept(*index, line));
    relevant.map(|(_, line)| line).collect()
}

/// Returns whether etcd refused writes for lack of space, and its alarm was not cleared since.
pub fn is_store_full(log: &str) -> bool {
    relevant_lines(log).into_iter().rev().find_map(reports_full_store) == Some(true)
}

/// Returns the message with which the service last failed.
pub fn failure_message(log: &str) -> Option<&str> {
    let lines = relevant_lines(log);
    let last = lines.iter().rposition(|line| is_fatal(line))?;
    if lines.iter().skip(last).any(|line| BUILT_IN_READY.iter().any(|it| line.contains(it))) {
        return None;
    }
    // The first fatal line of a start is the cause; later ones follow from it.
    let start = lines.iter().take(last).rposition(|line| line.contains(START)).unwrap_or(last);
    // A check that precedes the program, such as that of the mounts, fails in starts of its own.
    let attempt = lines.iter().take(last).rposition(|line| line.contains(" systemd[1]: Starting "));
    lines
        .into_iter()
        .skip(start.max(attempt.unwrap_or(0)))
        .find(|line| is_fatal(line))
        .map(strip_journal_prefix)
}

/// Returns whether `line` is one of the errors with which K3s exits when its store has no leader.
pub(crate) fn reports_leader_loss(line: &str) -> bool {
    let errors = ["leaderelection lost", "Leaderelection lost", "leader election lost"];
    errors.iter().any(|it| line.contains(it))
}

/// Returns whether a line must be shown, however long ago it was logged.
pub(super) fn names_cause(line: &str) -> bool {
    is_fatal(line) || line.contains("critical configuration mismatched")
}

/// Returns `Some(true)` if a line reports a full store, and `Some(false)` if it outdates such a line.
fn reports_full_store(line: &str) -> Option<bool> {
    let cleared = ["alarm disarmed", "Alarms disarmed", "NOSPACE disarmed"];
    if cleared.iter().any(|text| line.contains(text)) {
        return Some(false);
    }
    let is_full = line.contains(STORE_FULL) || line.contains("NOSPACE");
    // The built-in node keeps responding with a full store, so its own error has the real cause.
    (is_full || strip_journal_prefix(line).starts_with("error: ")).then_some(is_full)
}

/// systemd lists the containers that outlive the node, at each of its stops and starts.
fn lists_pod_process(line: &str) -> bool {
    let phrases = [
        "remains running after unit stopped",
        "Found left-over process",
        "indicates unclean termination",
    ];
    phrases.iter().any(|it| line.contains(it))
}

/// Returns a line without the journal's prefix, `TIME HOST k3s[PID]: `.
fn strip_journal_prefix(line: &str) -> &str {
    let is_prefix = |head: &str| {
        head.split(' ').count() <= 5 && head.ends_with(|last: char| last.is_ascii_digit())
    };
    line.split_once("]: ").filter(|(head, _)| is_prefix(head)).map_or(line, |(_, rest)| rest).trim()
}

fn is_fatal(line: &str) -> bool {
    let text = strip_journal_prefix(line);
    let prefixes = ["panic: ", "fatal error: ", "Error: ", "error: "];
    // Newer versions log the cause as an error and shut down gracefully (`pkg/signals/signals.go`).
    let markers = [
        "level=fatal",
        "level=panic",
        "\"level\":\"fatal\"",
        "\"level\":\"panic\"",
        "Shutdown request received: ",
        // Kubernetes logs these as errors, and then exits.
        "Failed to parse kubelet flag",
        "Failed to validate kubelet ",
        "Failed to load kubelet config file",
        "Failed to set feature gates from",
        "Failed to run kubelet",
        "Failed to start ContainerManager",
        "Failed to start cAdvisor",
        "\"Leaderelection lost\"",
    ];
    // A program that K3s embeds has returned an error. The built-in node would put its name first.
    if text.starts_with('E') && text.contains("\"command failed\" err=") {
        return true;
    }
    // Kubernetes' own fatal lines begin with `F`, month and day.
    let date = text.strip_prefix('F').and_then(|rest| rest.get(..4));
    prefixes.iter().any(|prefix| text.starts_with(prefix))
        || markers.iter().any(|marker| text.contains(marker))
        || date.is_some_and(|date| date.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Returns whether a line describes a flag in a component's usage.
fn is_flag_help(line: &str) -> bool {
    let text = strip_journal_prefix(line);
    text.starts_with("--") && text.contains("   ")
}

/// Returns whether a line is blank or part of a Go stack trace.
fn is_stack_trace(line: &str) -> bool {
    let text = strip_journal_prefix(line);
    let first_word = text.split(' ').next().unwrap_or_default();
    let is_plain = !first_word.contains('"');
    let is_location = first_word.contains(".go:") || first_word.contains(".s:");
    let is_call = first_word.contains('(') && text.ends_with(')');
    text.is_empty()
        || text.starts_with("goroutine ")
        || text.starts_with("created by ")
        || (is_plain && (is_location || is_call))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PANIC: &str = "panic: etcdserver: mvcc: database space exceeded";
    const STARTING: &str = "level=info msg=\"Starting k3s v1.21.3+k3s1 (1d1f220f)\"";

    fn journal(lines: &[&str]) -> String {
        let line = |text: &&str| format!("2026-01-01T00:00:00+0000 s1 k3s[42]: {text}");
        lines.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn the_failure_of_a_check_before_the_start_is_that_of_its_last_attempt() {
        let attempt =
            |error| format!("t s1 systemd[1]: Starting k3s.service...\nt s1 sh[7]: error: {error}");
        let log = [journal(&[STARTING]), attempt("/a"), attempt("/b")].join("\n");
        assert_eq!(failure_message(&log), Some("error: /b"));
    }

    /// Returns the log of a crash with a long trace, followed by a start that is well under way.
    fn crash_loop() -> Vec<&'static str> {
        let trace = [
            "goroutine 7 [running]:",
            "io.(*pipe).Read(0xc000, {0x1, 0x2})",
            "        /usr/local/go/src/io/io.go:35 +0x5b",
            "created by main.run",
        ];
        let noise = vec!["level=info msg=\"Waiting for the API server\""; 400];
        [&[STARTING, PANIC], trace.repeat(500).as_slice(), &[STARTING], &noise].concat()
    }

    #[test]
    fn the_error_of_an_embedded_program_precedes_the_shutdown_that_it_causes() {
        let cause =
            r#"E0101 05:53:10.2 42 run.go:72] "command failed" err="loading audit policy file""#;
        let log = journal(&[STARTING, cause, r#"level=fatal msg="context canceled""#]);
        assert_eq!(failure_message(&log), Some(cause));
    }

    #[test]
    fn the_cause_is_found_behind_traces_and_the_next_start() {
        let log = journal(&crash_loop());
        assert_eq!(failure_message(&log), Some(PANIC));
        assert!(is_store_full(&log));
        let kept = relevant_lines(&log).join("\n");
        assert!(!kept.contains("io.go") && !kept.contains("goroutine") && !kept.contains("pipe"));
        assert_eq!(failure_message(&kept), Some(PANIC), "the condensed log gives the same result");
    }

    #[test]
    fn the_cause_is_found_before_a_list_of_flags() {
        let cause = r#"E0101 00:00:01.0 42 server.go:158] "Failed to parse kubelet flag" err="x""#;
        let log =
            journal(&[vec![STARTING, cause], vec!["    --port int   The port"; 200]].concat());
        assert_eq!((failure_message(&log), relevant_lines(&log).len()), (Some(cause), 2));
    }

    #[test]
    fn an_error_during_a_requested_stop_is_no_cause() {
        let stop = "2026-01-01T00:00:00+0000 s1 systemd[1]: Stopping k3s.service...";
        let rest = journal(&["level=fatal msg=\"flannel exited: <nil>\"", STARTING]);
        assert_eq!(failure_message(&format!("{stop}\n{rest}")), None);
        let cause = r#"E0101 00:00:01.0 42 server.go:292] "Failed to run kubelet" err="x""#;
        assert_eq!(failure_message(&format!("{stop}\n{rest}\n{cause}")), Some(cause));
    }

    #[test]
    fn a_failure_that_is_over_is_not_reported() {
        let restarted = journal(&[crash_loop(), vec![STARTING]].concat());
        assert_eq!((failure_message(&restarted), is_store_full(&restarted)), (None, false));
        assert_eq!(failure_message("error: no\nINFO k3sup-rs agent is up and running"), None);
        let disarmed = "{\"level\":\"warn\",\"msg\":\"alarm disarmed\",\"alarm\":\"NOSPACE\"}";
        assert!(!is_store_full(&journal(&[STARTING, PANIC, STARTING, disarmed])));
        assert!(is_store_full(&journal(&[STARTING, disarmed, PANIC])));
        assert!(!is_store_full(&journal(&[STORE_FULL, "error: cannot listen on 10.0.0.1:6443"])));
    }

    #[test]
    fn the_first_fatal_line_of_a_start_is_its_cause() {
        let cause = "level=error msg=\"Shutdown request received: \\\"kubelet exited\\\"\"";
        let log = journal(&[STARTING, cause, "F0101 00:00:01.0 42 x.go:1] lease lost", "stopped"]);
        assert_eq!(failure_message(&log), Some(cause));
        assert_eq!(failure_message("level=info msg=\"Shutdown request received\"\nlast"), None);
    }
}
