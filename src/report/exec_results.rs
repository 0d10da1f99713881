//! Renders the results of `exec`, grouping hosts with identical results. Performs no I/O.

use k3sup_rs_core::error::ExitCode;
use serde::Serialize;
use serde_json::{Map, Value as Json};

use super::style::{Paint, Style};
use super::text::clean;

/// The result fields that are shown separately or omitted.
const HANDLED_FIELDS: [&str; 15] = [
    "changed",
    "failed",
    "rc",
    "stdout",
    "stderr",
    "msg",
    "stdout_lines",
    "stderr_lines",
    "cmd",
    "start",
    "end",
    "delta",
    "unreachable",
    "skipped",
    "invocation",
];

/// The result from one host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ExecHostResult {
    /// The host.
    pub(crate) host: String,
    /// Whether the host was unreachable.
    pub(crate) unreachable: bool,
    /// The module's full result.
    #[serde(flatten)]
    result: Map<String, Json>,
}

impl ExecHostResult {
    /// Creates a result from a module's output.
    pub(crate) fn new(host: &str, fields: Json) -> Self {
        let fields = match fields {
            Json::Object(mut fields) => {
                fields.remove("unreachable");
                fields
            }
            other => Map::from_iter([("msg".to_owned(), other)]),
        };
        Self { host: host.to_owned(), unreachable: false, result: fields }
    }

    /// Creates a result for an unreachable host.
    pub(crate) fn unreachable(host: &str, reason: &str) -> Self {
        let fields = Map::from_iter([("msg".to_owned(), reason.into())]);
        Self { host: host.to_owned(), unreachable: true, result: fields }
    }

    /// Returns the exit code for this result alone.
    pub(crate) fn code(&self) -> ExitCode {
        match self.result.get("failed") {
            _ if self.unreachable => ExitCode::Unreachable,
            Some(Json::Bool(true)) => ExitCode::HostFailed,
            _ => ExitCode::Ok,
        }
    }

    fn text(&self, key: &str) -> &str {
        self.result.get(key).and_then(Json::as_str).unwrap_or_default().trim_end()
    }

    /// Returns a short status, which is empty for a successful command.
    fn state(&self) -> String {
        let is_set = |key: &str| self.result.get(key) == Some(&Json::Bool(true));
        match self.result.get("rc").and_then(Json::as_i64) {
            _ if self.unreachable => "UNREACHABLE".to_owned(),
            _ if is_set("skipped") => "skipped".to_owned(),
            Some(0) => String::new(),
            Some(code) => format!("exit code {code}"),
            None if is_set("failed") => "FAILED".to_owned(),
            None if is_set("changed") => "changed".to_owned(),
            None => "ok".to_owned(),
        }
    }

    /// Returns the result's output as text.
    fn body(&self) -> String {
        let mut parts = vec![self.text("stdout").to_owned(), self.text("stderr").to_owned()];
        // For a failed command, `msg` only repeats the exit code.
        if !self.result.contains_key("rc") || parts.concat().is_empty() {
            parts.push(self.text("msg").to_owned());
        }
        let rest = self.result.iter().filter(|(key, _)| !HANDLED_FIELDS.contains(&key.as_str()));
        let rest: Map<String, Json> =
            rest.map(|(key, value)| (key.clone(), value.clone())).collect();
        if !rest.is_empty() && !self.result.contains_key("stdout") {
            parts.push(k3sup_rs_core::yaml::to_text(&Json::Object(rest)).unwrap_or_default());
        }
        if self.result.get("truncated") == Some(&Json::Bool(true)) {
            parts.push("… (cut: the output exceeds the limit)".to_owned());
        }
        parts.retain(|part| !part.trim().is_empty());
        parts.iter().map(|part| clean(part.trim_end())).collect::<Vec<_>>().join("\n")
    }
}

/// Renders each distinct result once, with the hosts that returned it. A single successful command
/// is shown without a heading.
pub(crate) fn text(results: &[ExecHostResult], style: Style) -> String {
    if let [only] = results
        && only.state().is_empty()
    {
        return only.body();
    }
    let mut groups: Vec<(String, String, ExitCode, Vec<&str>)> = Vec::new();
    for result in results {
        let (state, body) = (result.state(), result.body());
        match groups.iter_mut().find(|group| (&group.0, &group.1) == (&state, &body)) {
            Some(group) => group.3.push(&result.host),
            None => groups.push((state, body, result.code(), vec![&result.host])),
        }
    }
    let sections = groups.into_iter().map(|(state, body, code, hosts)| {
        let paint = if code == ExitCode::Ok { Paint::Ok } else { Paint::Failed };
        let hosts = hosts.join(", ");
        let head = match (state.is_empty(), body.is_empty()) {
            (true, true) => format!("{hosts}: no output"),
            (true, false) => format!("{hosts}:"),
            (false, true) => format!("{hosts} ({state})"),
            (false, false) => format!("{hosts} ({state}):"),
        };
        let head = style.paint(paint, &head);
        if body.is_empty() { head } else { format!("{head}\n{body}") }
    });
    sections.collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn equal_answers_are_shown_once() {
        let up =
            |host| ExecHostResult::new(host, json!({ "rc": 0, "stdout": "up\n", "changed": true }));
        let results = [
            up("a"),
            ExecHostResult::new(
                "b",
                json!({ "rc": 3, "stdout": "", "stderr": "no\n", "msg": "x", "failed": true }),
            ),
            up("c"),
            ExecHostResult::unreachable("d", "no route"),
            ExecHostResult::new("e", json!({ "ping": "pong", "changed": false })),
        ];
        assert_eq!(
            text(&results, Style::default()),
            "a, c:\nup\n\nb (exit code 3):\nno\n\nd (UNREACHABLE):\nno route\n\ne (ok):\nping: pong"
        );
        assert_eq!(text(&[up("a")], Style::default()), "up");
        let long = ExecHostResult::new("a", json!({ "rc": 0, "stdout": "1", "truncated": true }));
        assert!(text(&[long], Style::default()).starts_with("1\n… (cut"));
        let silent = |host| ExecHostResult::new(host, json!({ "rc": 0, "stdout": "" }));
        assert_eq!(text(&[silent("a"), silent("b")], Style::default()), "a, b: no output");
        let codes = results.map(|result| result.code());
        let expected =
            [ExitCode::Ok, ExitCode::HostFailed, ExitCode::Ok, ExitCode::Unreachable, ExitCode::Ok];
        assert_eq!(codes, expected);
    }
}
