//! Reads the logs of one host, and resumes at the same lines after a lost connection.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Host;
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_protocol::{LogLine, LogPage, LogQuery};
use k3sup_rs_ssh::RemoteError;

use super::{LogsJob, selection};
use crate::client::{ClientError, ClientResult, ErrorCause, HostClient};
use crate::journal::now_unix_s;

/// The pause before a host is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The same after a refused login. A host refuses users while it boots or shuts down.
const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The number of refused logins in a row at which a host is given up, to avoid locking the account.
const REFUSALS_MAX: u32 = 3;

/// The difference between clocks above which the order of the lines is misleading.
const CLOCK_OFFSET_S_MAX: u64 = 2;

/// The connection to a host, and the position in each of its logs.
pub(super) struct HostReader<'a> {
    job: &'a LogsJob<'a>,
    host: &'a Host,
    client: Option<HostClient<'static>>,
    /// The paths of the host's node.
    layout: Option<Layout>,
    /// The next query for each log; empty until the host has been reached.
    queries: Vec<LogQuery>,
    unreported: Vec<Vec<LogLine>>,
    /// The error of the last attempt.
    error: Option<ClientError>,
    refusals: u32,
}

impl<'a> HostReader<'a> {
    pub(super) fn new(job: &'a LogsJob<'a>, host: &'a Host) -> Self {
        let (queries, unreported) = Default::default();
        Self {
            job,
            host,
            client: None,
            layout: None,
            queries,
            unreported,
            error: None,
            refusals: 0,
        }
    }

    /// Reads the lines that have not been read yet.
    pub(super) fn read(mut self) -> LocalBoxFuture<'a, Self> {
        Box::pin(async move {
            if self.error.is_some() {
                let delay = if self.refusals > 0 { LOGIN_RETRY_DELAY } else { RETRY_DELAY };
                tokio::time::sleep(delay).await;
            }
            let error = self.try_read().await.err();
            self.refusals =
                if error.as_ref().is_some_and(is_refusal) { self.refusals + 1 } else { 0 };
            match (&self.error, &error) {
                _ if !self.job.request.follow => {}
                (_, Some(new)) if !self.can_continue() => {
                    self.warn(&format!("{}; giving up", new.cause));
                }
                (None, Some(new)) => self.warn(&format!("{}; trying again", new.cause)),
                (Some(_), None) => {
                    self.job.context.warning(&format!("note: {} responds again", self.host.name));
                }
                _ => {}
            }
            Self { error, ..self }
        })
    }

    /// Returns whether another attempt can succeed.
    pub(super) fn can_continue(&self) -> bool {
        self.refusals == 0 || (self.refusals < REFUSALS_MAX && !self.queries.is_empty())
    }

    /// Returns the new lines of each log, with the host's name.
    pub(super) fn take_logs(&mut self) -> Vec<(&'a str, Vec<LogLine>)> {
        let name = self.host.name.as_str();
        self.unreported.drain(..).map(|lines| (name, lines)).collect()
    }

    pub(super) fn into_failure(self) -> Option<Failure> {
        self.error.map(Failure::from)
    }

    /// The positions advance only if all requests succeed.
    async fn try_read(&mut self) -> ClientResult<()> {
        let LogsJob { inventory, connector, request, secrets, .. } = self.job;
        let mut client = match self.client.take() {
            Some(client) => client,
            None => HostClient::connect(connector, self.host).await?,
        };
        if self.queries.is_empty() {
            let facts = client.facts().await?;
            let role = self.host.role().filter(|role| *role != Role::LoadBalancer);
            self.layout = role.map(|role| Layout::on_host(inventory.distribution, role, &facts));
            self.queries = selection::queries(inventory, self.host, &facts, request);
        }
        let started_unix_s = now_unix_s();
        let mut pages = Vec::new();
        for query in &self.queries {
            pages.push(client.log_page(query.clone()).await?);
        }
        let is_first = self.queries.iter().all(|query| query.after.is_none());
        // Reading the secrets after the lines covers a token that was rotated in the meantime.
        if let Some(layout) = &self.layout
            && (is_first || pages.iter().any(|page| !page.lines.is_empty()))
        {
            secrets.read_from(&mut client, layout).await?;
        }
        if is_first {
            self.check_first_pages(&pages, started_unix_s);
        } else if pages.iter().any(|page| page.has_gap) {
            self.warn("a log was erased or rotated, so its last lines may be missing");
        }
        for (query, page) in self.queries.iter_mut().zip(pages) {
            query.after = Some(page.end);
            self.unreported.push(page.lines);
        }
        self.client = Some(client);
        Ok(())
    }

    fn check_first_pages(&self, pages: &[LogPage], started_unix_s: u64) {
        if pages.iter().any(|page| page.is_partial) {
            self.warn("a log is too long to search completely, so earlier lines may be missing");
        }
        let Some(page) = pages.first() else { return };
        let clock = (page.now_unix_us / 1_000_000).unsigned_abs();
        let offset = started_unix_s.saturating_sub(clock).max(clock.saturating_sub(now_unix_s()));
        if offset > CLOCK_OFFSET_S_MAX {
            self.warn(&format!(
                "its clock differs from this machine's by {offset} s, and so do the times of its lines"
            ));
        }
    }

    fn warn(&self, message: &str) {
        self.job.context.warning(&format!("warning: {}: {message}", self.host.name));
    }
}

fn is_refusal(error: &ClientError) -> bool {
    use RemoteError::{Authentication, Become, HostKey};
    matches!(
        error.cause,
        ErrorCause::Connection(Authentication { .. } | Become { .. } | HostKey { .. })
    )
}
