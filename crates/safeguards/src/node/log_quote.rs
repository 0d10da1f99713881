//! Quotes the lines of a log that explain why a service failed.

use k3sup_rs_cluster::checks::check_awaited_mounts;
use k3sup_rs_cluster::k3s::log::{failure_message, relevant_lines};
use k3sup_rs_cluster::k3s::{LogCause, classify};
use k3sup_rs_cluster::logs::mask_credentials;
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_protocol::log_components::{
    CONTAINERD, component_named_in, containerd_log, node_writer,
};
use k3sup_rs_protocol::{LogQuery, LogSource, LogWriter, Read, ReadResult};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hosts::host::HostRun;

use crate::distribution::provisioner;
use crate::survey::boot_disks;

/// The number of lines that are quoted.
const QUOTED_LINES: u16 = 20;

/// The number of a component's lines that are read. Its error may precede a stack trace or its usage.
const SEARCHED_LINES: usize = 1000;

/// Quotes the log of the service `name`. For a node, only the lines of the failing component are
/// quoted. `problem` is the node's own description of what is wrong, and may be empty.
pub(crate) async fn service_log(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    name: &str,
    problem: &str,
) -> Option<String> {
    // The service has not failed: the user has ended the wait for it.
    if context.is_interrupted() {
        return None;
    }
    let role = host.fleet.role.unwrap_or(Role::Server);
    let layout = host.facts().map(|facts| Layout::on_host(host.distribution, role, facts));
    let mut reader = QuoteReader { context, host, user };
    let quote = if let Some(layout) = layout.filter(|layout| layout.service == name) {
        reader.quote_node(&layout, problem).await?
    } else {
        let log = reader.last_lines(name, QUOTED_LINES.into()).await?;
        format!("the last lines of the log of {name}:\n{}", log.trim_end())
    };
    Some(mask_credentials(&context.masker.mask(&quote)))
}

struct QuoteReader<'a, 'c> {
    context: &'a RunContext<'c>,
    host: &'a mut HostRun,
    user: Option<&'a str>,
}

impl QuoteReader<'_, '_> {
    async fn quote_node(&mut self, layout: &Layout, problem: &str) -> Option<String> {
        // Such a node has not run, so its log is about an earlier start.
        let points = boot_disks::awaited(layout, async |read| self.read(read).await).await;
        if let Some(finding) = check_awaited_mounts(self.host.name(), &points.unwrap_or_default()) {
            return Some(format!("{}: {}", finding.message, finding.remedy));
        }
        let (writer, service) = (node_writer(self.host.distribution), &layout.service);
        if writer == LogWriter::BuiltIn {
            let query = LogQuery::new(LogSource::Service(service.clone()), writer, SEARCHED_LINES);
            return self.quote_component(query, component_named_in(problem)).await;
        }
        // The components share a process, so the one that fails writes its fatal line.
        let node = provisioner(self.host.distribution);
        let log = self.last_lines(service, node.log_lines()).await?;
        let mut quotes = vec![node.explain_log(service, &log)?];
        let cause = failure_message(&log).unwrap_or_default();
        if (cause.contains(CONTAINERD) || classify(&log) == Some(LogCause::Containerd))
            && let Some(query) = containerd_log(&writer, layout, SEARCHED_LINES)
        {
            quotes.extend(self.quote_component(query, CONTAINERD).await);
        }
        Some(quotes.join("\n"))
    }

    async fn quote_component(&mut self, mut query: LogQuery, component: &str) -> Option<String> {
        query.components = vec![component.to_owned()];
        let reply = self.read(Read::Log(Box::new(query))).await?;
        let ReadResult::Log(page) = reply else { return None };
        let lines = excerpt(page.lines.iter().map(|line| line.message.as_str()).collect());
        let command = format!("k3sup-rs logs {} --component {component}", self.host.name());
        (!lines.is_empty()).then(|| format!("the last lines of `{command}`:\n{lines}"))
    }

    async fn last_lines(&mut self, service: &str, lines: u32) -> Option<String> {
        match self.read(Read::ServiceLog { name: service.to_owned(), lines }).await? {
            ReadResult::Text(text) if !text.trim().is_empty() => Some(text),
            _ => None,
        }
    }

    /// A quote only adds to an error, so a failure to read it is not reported.
    async fn read(&mut self, read: Read) -> Option<ReadResult> {
        self.host.read_uncached(self.context, self.user, read).await.ok()?.ok()
    }
}

/// Returns the last lines without stack traces, lists of flags and the repetitions of a crash loop.
fn excerpt(mut lines: Vec<&str>) -> String {
    lines.retain(|line| !(line.starts_with("  ") || line.ends_with(" flags:")));
    let log = lines.join("\n");
    let mut quoted = Vec::new();
    for line in relevant_lines(&log).into_iter().rev() {
        if quoted.len() < usize::from(QUOTED_LINES) && !quoted.contains(&line) {
            quoted.push(line);
        }
    }
    quoted.reverse();
    quoted.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_crash_loop_is_quoted_once() {
        let noise = ["Generic flags:", "      --port int", "goroutine 1 [running]:"].repeat(50);
        let crash = [vec!["Error: unknown flag: --x"], noise, vec!["WARN it ended"]].concat();
        assert_eq!(excerpt(crash.repeat(3)), "Error: unknown flag: --x\nWARN it ended");
    }
}
