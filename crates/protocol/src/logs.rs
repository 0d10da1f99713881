//! Reading a log in pages.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The place where a log is kept.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LogSource {
    /// Wherever the service manager keeps the output of this service.
    Service(String),
    /// The file with this absolute path.
    File(String),
}

/// The program that writes a log, which determines the component of each line.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LogWriter {
    /// The built-in node.
    BuiltIn,
    /// K3s.
    K3s,
    /// A single component with this name.
    Component(String),
}

/// The position after the last line that was read. It stays valid across sessions and reboots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// The offset in a file.
    pub offset: u64,
    /// The journal's cursor, or a hash of the bytes before `offset`. Empty at the start of the log.
    pub cursor: String,
}

/// A request for lines of a log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogQuery {
    /// The log.
    pub source: LogSource,
    /// Its writer.
    pub writer: LogWriter,
    /// The components to return; all if empty.
    pub components: Vec<String>,
    /// The maximum number of lines, counted from the end.
    pub lines_max: usize,
    /// The maximum age of a line, by the host's clock.
    pub age_max: Option<Duration>,
    /// Requests the lines after this position instead of the last ones. Neither maximum applies.
    pub after: Option<LogPosition>,
}

impl LogQuery {
    /// Creates a request for the last `lines_max` lines of all components.
    pub fn new(source: LogSource, writer: LogWriter, lines_max: usize) -> Self {
        Self { source, writer, components: Vec::new(), lines_max, age_max: None, after: None }
    }
}

/// A line of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// The time by the host's clock, in microseconds since the Unix epoch.
    pub time_unix_us: i64,
    /// The component that the line is from or about.
    pub component: String,
    /// The text, which may contain secrets and control characters.
    pub message: String,
}

/// The result of a [`LogQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPage {
    /// The lines, in the order in which they were written.
    pub lines: Vec<LogLine>,
    /// The position at which to continue.
    pub end: LogPosition,
    /// Whether the host reached its limit of bytes or time for one request.
    pub is_partial: bool,
    /// Whether the requested position no longer exists, so that lines may be missing.
    pub has_gap: bool,
    /// The host's time, in microseconds since the Unix epoch.
    pub now_unix_us: i64,
}
