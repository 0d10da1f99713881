//! Decides which logs of which hosts a request covers.

use std::collections::BTreeSet;

use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_protocol::log_components::{SHARED_CODE, containerd_log, node_writer};
use k3sup_rs_protocol::{Facts, LogQuery, LogSource, LogWriter};

use super::LogsRequest;
use crate::Context;
use crate::failures::bad_input;

/// Returns the hosts to read, after checking that the pattern and each component select something.
pub(super) fn select_hosts<'a>(
    context: &Context,
    inventory: &'a Inventory,
    request: &LogsRequest,
) -> Result<Vec<&'a Host>, Failure> {
    let pattern = &request.pattern;
    let names = inventory.select(pattern).map_err(|error| bad_input(error.to_string()))?;
    let mut hosts: Vec<&Host> = names.iter().filter_map(|name| inventory.host(name)).collect();
    let facts = Facts::default();
    let logs: Vec<_> = hosts.iter().flat_map(|host| all_logs(inventory, host, &facts)).collect();
    let known: BTreeSet<&str> = logs.iter().flat_map(|log| log.writer.components()).collect();
    if known.is_empty() {
        return Err(bad_input(format!("`{pattern}` selects no node and no load balancer")));
    }
    if let Some(name) = request.components.iter().find(|name| !known.contains(name.as_str())) {
        return Err(bad_input(format!("the selected hosts have no component `{name}`"))
            .hint(format!("their components: {}", Vec::from_iter(known).join(", "))));
    }
    let writer = node_writer(inventory.distribution);
    if request.components.iter().any(|name| writer.shares_code(name))
        && !request.components.iter().any(|name| name == SHARED_CODE)
    {
        context.warning(&format!(
            "note: Kubernetes runs in one process here; add `--component {SHARED_CODE}` for the \
             lines whose component cannot be determined"
        ));
    }
    hosts.retain(|host| !queries(inventory, host, &facts, request).is_empty());
    Ok(hosts)
}

/// Returns the first query for each log of `host` that can have requested lines.
pub(super) fn queries(
    inventory: &Inventory,
    host: &Host,
    facts: &Facts,
    request: &LogsRequest,
) -> Vec<LogQuery> {
    let mut queries = all_logs(inventory, host, facts);
    for query in &mut queries {
        query.components.clone_from(&request.components);
        query.age_max = request.since;
        // The additional line reveals that there are more than are shown.
        query.lines_max = request.lines.saturating_add(1);
    }
    queries.retain(|query| query.writer.components().iter().any(|name| query.selects(name)));
    queries
}

fn all_logs(inventory: &Inventory, host: &Host, facts: &Facts) -> Vec<LogQuery> {
    let Some(role) = host.role() else { return Vec::new() };
    if role == Role::LoadBalancer {
        let root = facts.lab_root.as_deref().unwrap_or_default();
        let services =
            ["haproxy", "nginx", "keepalived"].map(|it| (it, LogSource::Service(it.into())));
        let errors = ("nginx", LogSource::File(format!("{root}/var/log/nginx/error.log")));
        let logs = services.into_iter().chain([errors]);
        return logs
            .map(|(it, log)| LogQuery::new(log, LogWriter::Component(it.into()), 0))
            .collect();
    }
    let layout = Layout::on_host(inventory.distribution, role, facts);
    let writer = node_writer(inventory.distribution);
    let containerd = containerd_log(&writer, &layout, 0);
    let file = host.settings().log_file().map(LogSource::File);
    // Without a journal, this file is the log of the service.
    let service_file = LogSource::File(format!("/var/log/{}.log", layout.service));
    let file = file.filter(|file| facts.service_manager != "openrc" || *file != service_file);
    let sources = [LogSource::Service(layout.service)].into_iter().chain(file);
    sources.map(|source| LogQuery::new(source, writer.clone(), 0)).chain(containerd).collect()
}
