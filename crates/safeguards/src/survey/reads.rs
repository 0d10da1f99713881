//! Builds the survey's reads for one host and interprets their results. Performs no I/O.

use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_cluster::checks::{HostObservation, PortObservation, SpaceObservation};
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::snapshots::ServerSnapshotStatus;
use k3sup_rs_protocol::{
    CommandSpec, MeasureRequest, MeasureResult, PortListener, Read, ReadResult, ServiceFacts,
};
use k3sup_rs_runner::hosts::host::HostRun;

use super::SurveyDepth;
use crate::address::NodeLocation;
use crate::distribution::node_reads;

/// The initial space that a server's store needs: two log segments, a snapshot and certificates.
const STORE_BYTES_MIN: u64 = 128 * 1024 * 1024;

/// The space that an agent's files need.
const AGENT_BYTES_MIN: u64 = 4 * 1024 * 1024;

/// The timeout for `k3s --version`, in milliseconds.
const VERSION_TIMEOUT_MS: u64 = 30_000;

pub(super) fn vitals() -> Read {
    Read::Measure(MeasureRequest::Vitals)
}

pub(super) fn certificates(location: &NodeLocation) -> MeasureRequest {
    MeasureRequest::Certificates { data_dir: location.layout.data_dir.clone() }
}

pub(super) fn metrics(location: &NodeLocation, host: &HostRun) -> MeasureRequest {
    let is_lab = host.facts().is_some_and(|facts| facts.lab_root.is_some());
    MeasureRequest::Metrics(node_reads(location).metrics(&location.node_ip, is_lab))
}

/// Returns all reads for `host`, to be sent in one request.
pub(super) fn survey_reads(
    location: Option<&NodeLocation>,
    host: &HostRun,
    depth: SurveyDepth,
) -> Vec<Read> {
    if !depth.basics {
        return Vec::new();
    }
    let mut reads = vec![vitals()];
    let has_node = matches!(host.fleet.role, Some(Role::Server | Role::Agent));
    let Some(location) = location.filter(|_| has_node) else { return reads };
    let layout = &location.layout;
    let path = |path: &str| Read::Path {
        path: path.to_owned(),
        follow: false,
        hash: path == layout.binary,
    };
    reads.extend(location.listeners.iter().map(listener));
    reads.push(service(location));
    reads.extend(written_paths(location).map(|path| Read::Space { path }));
    reads.extend([path(&layout.binary), path(&layout.unit_file)]);
    // Only the check of cgroup v1 depends on the version.
    let cgroups = host.facts().and_then(|facts| facts.cgroups);
    if node_reads(location).includes_kubernetes()
        && cgroups.is_some_and(|cgroups| cgroups.version == 1)
    {
        reads.push(version_read(location));
    }
    if depth.node {
        reads.extend(snapshots_read(location));
        reads.push(log_read(location));
        reads.push(Read::Measure(certificates(location)));
        // A node that has let one request time out would delay the survey again.
        let is_hung = matches!(host.host_state.answer(&location.cluster_read()), Some(Err(_)));
        if host.is_server() && !is_hung {
            reads.push(Read::Measure(metrics(location, host)));
        }
    }
    reads
}

fn listener((address, port): &(String, u16)) -> Read {
    Read::Listener { address: address.clone(), port: *port }
}

fn service(location: &NodeLocation) -> Read {
    Read::Service { name: location.layout.service.clone() }
}

fn log_read(location: &NodeLocation) -> Read {
    Read::Measure(node_reads(location).service_log())
}

fn snapshots_read(location: &NodeLocation) -> Option<Read> {
    node_reads(location).snapshots().map(Read::Measure)
}

fn version_read(location: &NodeLocation) -> Read {
    let argv = vec![location.layout.binary.clone(), "--version".to_owned()];
    Read::Command(CommandSpec { argv, timeout_ms: VERSION_TIMEOUT_MS, ..CommandSpec::default() })
}

/// Returns the paths that will be written: data, configuration, binary and unit.
fn written_paths(location: &NodeLocation) -> impl Iterator<Item = String> {
    let layout = &location.layout;
    [&layout.data_dir, &layout.config_dir, &layout.binary, &layout.unit_file]
        .map(Clone::clone)
        .into_iter()
}

/// Fills `observation` with the results of the reads. Its `last_words` are the last lines of the
/// service's log.
pub(super) fn fill_observation(
    observation: &mut HostObservation,
    location: &NodeLocation,
    host: &HostRun,
    host_state: &HostState,
) {
    let Some(ReadResult::Service(service)) = host_state.peek(&service(location)) else { return };
    observation.ports = Some(ports(location, service, host_state));
    observation.service = Some(service.clone());
    // The view of a K3s agent is only its Node, which stays Ready for most of a minute without a kubelet.
    if location.k3s.is_some() && !host.is_server() && service.starting && !service.active {
        observation.view = None;
    }
    if let Some(ReadResult::Measured(MeasureResult::Log(text))) =
        host_state.peek(&log_read(location))
    {
        observation.last_words = Some(text.clone());
    }
    if let Some(ReadResult::Measured(MeasureResult::Snapshots(Some(status)))) =
        snapshots_read(location).and_then(|read| host_state.peek(&read))
    {
        observation.snapshots =
            Some(ServerSnapshotStatus { node: observation.name.clone(), ..*status.clone() });
    }
    if let Some(ReadResult::Output(output)) = host_state.peek(&version_read(location)) {
        let text = String::from_utf8_lossy(&output.stdout);
        observation.k3s_version = text.split_whitespace().find_map(Version::parse);
    }
    let executor = host.facts().map(|facts| facts.executor_sha256.as_str());
    // A node that is installed and running is not rewritten.
    let is_new = observation.view.as_ref().is_none_or(|view| !view.ready);
    let binary_bytes = std::fs::metadata("/proc/self/exe").map_or(0, |metadata| metadata.len());
    let has_data = observation.disk.is_some();
    let data_bytes = match host.fleet.role {
        Some(Role::Server) if !has_data => STORE_BYTES_MIN,
        Some(Role::Server) => 0,
        _ => AGENT_BYTES_MIN,
    };
    observation.spaces = spaces(
        location,
        host_state,
        executor,
        if is_new { (data_bytes, binary_bytes) } else { (0, 0) },
    );
}

/// Returns the free space at each path that will be written. `bytes` is the space needed for data
/// and for the binary.
fn spaces(
    location: &NodeLocation,
    host_state: &HostState,
    executor: Option<&str>,
    bytes: (u64, u64),
) -> Vec<SpaceObservation> {
    let layout = &location.layout;
    let existing = |path: &str| {
        let hash = path == layout.binary;
        let read = Read::Path { path: path.to_owned(), follow: false, hash };
        match host_state.peek(&read) {
            Some(ReadResult::Path(Some(facts))) => Some(facts),
            _ => None,
        }
    };
    let same_binary = existing(&layout.binary)
        .is_some_and(|facts| facts.sha256.is_some() && facts.sha256.as_deref() == executor);
    let (data_bytes, binary_bytes) = bytes;
    let requirements = [
        (&layout.data_dir, data_bytes, true),
        (&layout.config_dir, 0, true),
        (&layout.binary, binary_bytes, !same_binary),
        (&layout.unit_file, 0, existing(&layout.unit_file).is_none()),
    ];
    let space = |(path, needed_bytes, _): (&String, u64, bool)| {
        let read = Read::Space { path: path.clone() };
        let Some(ReadResult::Space { free_bytes, total_bytes, writable }) = host_state.peek(&read)
        else {
            return None;
        };
        Some(SpaceObservation {
            path: path.clone(),
            needed_bytes,
            free_bytes: *free_bytes,
            total_bytes: *total_bytes,
            not_writable: writable.clone().err(),
            grows: *path == layout.data_dir,
        })
    };
    requirements.into_iter().filter(|(.., is_written)| *is_written).filter_map(space).collect()
}

/// Returns the ports that the node needs, and any other process that is using them.
fn ports(
    location: &NodeLocation,
    service: &ServiceFacts,
    host_state: &HostState,
) -> Vec<PortObservation> {
    // The built-in node runs these as processes of their own, and so do some builds of K3s. A K3s
    // that has started has its ports, so another installation's kubelet cannot be the holder.
    let is_component = |port_listener: &PortListener| {
        let name = port_listener.process.as_deref();
        (location.k3s.is_none() || service.active)
            && matches!(name, Some("kubelet" | "kube-apiserver"))
    };
    let is_node_process = |port_listener: &PortListener| match (port_listener.pid, service.pid) {
        (Some(pid), Some(node_pid)) => pid == node_pid || is_component(port_listener),
        // A service that crashes has no process between its starts.
        (Some(_), None) if !service.active => {
            let is_node = port_listener.process.as_ref().is_none_or(|it| it.starts_with("k3s"));
            service.starting && (is_node || is_component(port_listener))
        }
        // If the listener cannot be identified, assume that it is the node, provided that it is
        // running.
        _ => service.active || service.starting,
    };
    let port = |endpoint: &(String, u16)| {
        let taken_by = match host_state.peek(&listener(endpoint)) {
            Some(ReadResult::Listener(Some(port_listener))) if !is_node_process(port_listener) => {
                Some(describe_holder(port_listener))
            }
            _ => None,
        };
        PortObservation { port: endpoint.1, taken_by }
    };
    location.listeners.iter().map(port).collect()
}

/// Describes the process that holds a port, as far as it could be identified.
fn describe_holder(port_listener: &PortListener) -> String {
    match (&port_listener.process, port_listener.pid) {
        (Some(process), Some(pid)) => format!("{process} (pid {pid})"),
        (None, Some(pid)) => format!("process {pid}"),
        _ => "a process that this user cannot inspect".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::layout::{Distribution, K3sNode, Layout, ServerComponents};
    use k3sup_rs_protocol::{PathFacts, PathKind};

    use super::*;

    fn location() -> NodeLocation {
        NodeLocation {
            layout: Layout::new(Distribution::Embedded, Role::Server, None),
            node_ip: "10.0.0.1".to_owned(),
            is_inferred: false,
            server_address: "10.0.0.1".to_owned(),
            supervisor: "10.0.0.1:6443".to_owned(),
            port: 6443,
            listeners: vec![("10.0.0.1".to_owned(), 2380)],
            k3s: None,
            kubernetes: None,
        }
    }

    fn host_state(answers: Vec<(Read, ReadResult)>) -> HostState {
        let mut host_state = HostState::default();
        for (read, answer) in answers {
            host_state.insert(read, Ok(answer));
        }
        host_state
    }

    #[test]
    fn a_port_is_taken_by_another_but_not_by_the_node_itself() {
        let taken = |by: u32, pid: Option<u32>| {
            let port_listener = PortListener { pid: Some(by), process: Some("nginx".to_owned()) };
            let read = listener(&("10.0.0.1".to_owned(), 2380));
            let service = ServiceFacts { starting: true, pid, ..ServiceFacts::default() };
            ports(
                &location(),
                &service,
                &host_state(vec![(read, ReadResult::Listener(Some(port_listener)))]),
            )
        };
        let observation = |taken_by: Option<&str>| PortObservation {
            port: 2380,
            taken_by: taken_by.map(Into::into),
        };
        assert_eq!(taken(8, Some(7)), [observation(Some("nginx (pid 8)"))]);
        assert_eq!(taken(8, None), taken(8, Some(7)));
        assert_eq!(taken(7, Some(7)), [observation(None)]);
    }

    #[test]
    fn the_kubelet_that_a_running_k3s_has_started_is_its_own() {
        let k3s = K3sNode {
            binary: String::new(),
            data_dir: String::new(),
            kubeconfig: String::new(),
            name: String::new(),
            is_server: true,
            has_kubelet: true,
            duties: ServerComponents::default(),
        };
        let endpoint = ("10.0.0.1".to_owned(), 10250);
        let location =
            NodeLocation { k3s: Some(k3s), listeners: vec![endpoint.clone()], ..location() };
        let holder = |active: bool| {
            let kubelet = PortListener { pid: Some(8), process: Some("kubelet".to_owned()) };
            let answers = vec![(listener(&endpoint), ReadResult::Listener(Some(kubelet)))];
            let service =
                ServiceFacts { active, starting: !active, pid: Some(7), ..ServiceFacts::default() };
            ports(&location, &service, &host_state(answers)).remove(0).taken_by
        };
        assert_eq!(holder(true), None);
        assert_eq!(holder(false).as_deref(), Some("kubelet (pid 8)"));
    }

    #[test]
    fn space_is_required_only_where_files_are_written() {
        let location = location();
        let layout = &location.layout;
        let space = |path: &str| {
            let free = ReadResult::Space { free_bytes: 7, total_bytes: 9, writable: Ok(()) };
            (Read::Space { path: path.to_owned() }, free)
        };
        let file = |path: &str, hash: bool| {
            let facts = PathFacts {
                kind: PathKind::File,
                mode: 0o644,
                owner: "root".to_owned(),
                group: "root".to_owned(),
                size: 1,
                sha256: hash.then(|| "abc".to_owned()),
                ..PathFacts::default()
            };
            let read = Read::Path { path: path.to_owned(), follow: false, hash };
            (read, ReadResult::Path(Some(facts)))
        };
        let mut answers: Vec<(Read, ReadResult)> =
            written_paths(&location).map(|path| space(&path)).collect();
        let paths = |answers: &[(Read, ReadResult)], executor| -> Vec<(String, u64)> {
            let observation =
                spaces(&location, &host_state(answers.to_vec()), Some(executor), (20, 10));
            observation.into_iter().map(|space| (space.path, space.needed_bytes)).collect()
        };
        let (data, config) = ((layout.data_dir.clone(), 20), (layout.config_dir.clone(), 0));
        let (binary, unit) = ((layout.binary.clone(), 10), (layout.unit_file.clone(), 0));
        let all = [data.clone(), config.clone(), binary.clone(), unit];
        assert_eq!(paths(&answers, "abc"), all);
        answers.extend([file(&layout.binary, true), file(&layout.unit_file, false)]);
        assert_eq!(paths(&answers, "other"), [data.clone(), config.clone(), binary]);
        assert_eq!(paths(&answers, "abc"), [data, config]);
    }
}
