//! Answers a [`LogQuery`] from the journal or from a file.

mod file;
mod journal;
mod time;

use std::path::PathBuf;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{HostError, LogPage, LogQuery, LogSource, LogWriter};

use super::{ServiceManager, check_name};
use crate::blocking;

/// The amount of text that one request returns at most.
const PAGE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The file of syslog on hosts without a journal.
const SYSLOG_FILE: &str = "/var/log/messages";

impl ServiceManager {
    /// Reads lines of a log. A log that does not exist is empty.
    pub(crate) async fn log_page(&self, query: LogQuery) -> HostResult<LogPage> {
        let page = LogPage {
            now_unix_us: chrono::Utc::now().timestamp_micros(),
            end: query.after.clone().unwrap_or_default(),
            ..LogPage::default()
        };
        let (path, syslog_tag) = match &query.source {
            LogSource::File(path) => (PathBuf::from(path), None),
            LogSource::Service(name) => {
                check_name(name)?;
                let own_file = PathBuf::from(format!("/var/log/{name}.log"));
                match self {
                    Self::Systemd => return journal::read(name, &query, page).await,
                    Self::Lab(root) => (root.join(format!("var/log/{name}.log")), None),
                    _ if matches!(query.writer, LogWriter::Component(_)) && !own_file.exists() => {
                        (SYSLOG_FILE.into(), Some(name.clone()))
                    }
                    _ => (own_file, None),
                }
            }
        };
        blocking(move || {
            file::read(&path, syslog_tag.as_deref(), &query, page)
                .map_err(|error| HostError::io("read", path.display(), &error))
        })
        .await
    }
}

/// Returns the time of the oldest line that `query` accepts.
fn oldest_time(query: &LogQuery, page: &LogPage) -> i64 {
    let age = query.age_max.and_then(|age| i64::try_from(age.as_micros()).ok());
    age.map_or(i64::MIN, |age| page.now_unix_us.saturating_sub(age))
}
