//! Inspects the files and the service from which each node starts.
//!
//! The functions here ask a [`Reader`] for what they need, and are run again once it has been read.

use std::collections::BTreeMap;
use std::path::Path;

use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_cluster::checks::{
    FileFault, FileKind, HostInspection, Inspections, LINK_SCRIPT, LinkInspection, NetworkTopology,
};
use k3sup_rs_cluster::decisions::credentials::{FileStatus, is_passwd_modified};
use k3sup_rs_core::observed::Observed;
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::yaml;
use k3sup_rs_protocol::layout::{Layout, Role, external_installation};
use k3sup_rs_protocol::{HostErrorKind, Read, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;

use super::balancer::inspect_balancer;
use super::components::{file_destinations, kubelet_sources};
use super::reader::Reader;
use super::system::{inspect_firewall, inspect_kubelet, unmet_prerequisites};
use super::{SurveyDepth, boot_disks, drop_ins, location_of, survey_all, used_mounts};
use crate::Run;
use crate::address::NodeLocation;
use crate::cluster::ClusterState;
use crate::firewall_rules::manages_firewall;
use crate::node::settings_of;
use crate::observe::ClusterRun as _;
use crate::observe::fence_read;
use crate::phases::repair::process::{
    process_age_s, process_read, restart_count, restart_count_read,
};

/// The settings for the networks of pods and Services, with the defaults of both distributions.
const NETWORKS: [(&str, &str); 2] =
    [("cluster-cidr", "10.42.0.0/16"), ("service-cidr", "10.43.0.0/16")];

/// The drop-in of the unit that `playbooks/k3s/passwd-file.yml` writes.
const PASSWD_DROP_IN: &str = "k3sup-passwd.conf";

/// Prints the programs and libraries of the system that a node's processes still use, although an update
/// has replaced them. The shims of containers outlast a restart, so they are left out.
const REPLACED_FILES_SCRIPT: &str = r#"
for process in $(grep -lE "/($1|k3sup-vip)\.service\$" /proc/[0-9]*/cgroup 2>/dev/null); do
    grep -q containerd-shim "${process%cgroup}comm" || cat "${process%cgroup}maps"
done 2>/dev/null | awk '$2 ~ /x/ && $7 == "(deleted)" && $6 ~ /^(\/usr)?\/(lib|s?bin)/ { print $6 }' | sort -u
"#;

/// Inspects each host according to its entry in `depths`.
pub(crate) async fn inspect_hosts(run: &mut Run<'_>, depths: &[SurveyDepth]) -> Inspections {
    let inspect =
        |run: &Run<'_>, index: usize, location: &NodeLocation, reader: &mut Reader<'_>| {
            let depth = depths.get(index).filter(|depth| depth.basics)?;
            let mut inspection = inspect_host(run, run.hosts.get(index)?, location, *depth, reader);
            inspection.unread = std::mem::take(&mut reader.errors);
            Some(inspection)
        };
    read_until_known(run, inspect).await
}

/// Returns the drop-ins that the user has edited on the host `name` since its node started.
pub(crate) async fn find_untried_drop_ins(
    run: &mut Run<'_>,
    name: &str,
) -> Vec<drop_ins::UntriedDropIn> {
    let inspect =
        |run: &Run<'_>, index: usize, location: &NodeLocation, reader: &mut Reader<'_>| {
            (run.hosts.get(index)?.name() == name)
                .then(|| drop_ins::untried(run, &location.layout, reader))
        };
    read_until_known(run, inspect).await.into_values().flatten().collect()
}

/// Returns the directory of the store, which may have a disk of its own below the data directory.
pub(crate) fn store_directory(layout: &Layout) -> String {
    format!("{}/server/db/etcd", layout.data_dir)
}

/// Returns the files and directories that a node reads before it can start.
pub(crate) fn start_files(layout: &Layout) -> [String; 4] {
    let Layout { config_dir, unit_file, env_file, .. } = layout.clone();
    [config_dir, unit_file, env_file, node_password(layout)]
}

/// Returns the file with which a built-in agent proves that it owns its name.
fn node_password(layout: &Layout) -> String {
    format!("{}/node-password", layout.data_dir)
}

/// Calls `inspect` with the index of each reachable host, and again after each round of its reads.
async fn read_until_known<T>(
    run: &mut Run<'_>,
    inspect: impl Fn(&Run<'_>, usize, &NodeLocation, &mut Reader<'_>) -> Option<T>,
) -> BTreeMap<String, T> {
    let mut states: Vec<HostState> = run.hosts.iter().map(|_| HostState::default()).collect();
    loop {
        let mut inspections = BTreeMap::new();
        let (mut wanted, mut errors) = (Vec::new(), Vec::new());
        for ((index, host), state) in run.hosts.iter().enumerate().zip(&states) {
            let mut reader = Reader::new(state);
            if let Some(location) = location_of(&run.cluster, host).filter(|_| !host.is_out)
                && let Some(inspection) = inspect(run, index, location, &mut reader)
            {
                inspections.insert(host.name().to_owned(), inspection);
            }
            errors.push(std::mem::take(&mut reader.errors));
            wanted.push(reader.into_wanted());
        }
        let results = survey_all(run, wanted.clone()).await;
        let mut has_news = false;
        for ((state, results), reads) in states.iter_mut().zip(results).zip(wanted) {
            for read in reads {
                if let Some(answer) = results.host_state.answer(&read) {
                    state.insert(read, answer.clone());
                    has_news = true;
                }
            }
        }
        if !has_news {
            for (host, errors) in run.hosts.iter_mut().zip(errors) {
                super::report_unknown(&run.context, host, errors);
            }
            return inspections;
        }
    }
}

pub(crate) fn inspect_host(
    run: &Run<'_>,
    host: &HostRun,
    location: &NodeLocation,
    depth: SurveyDepth,
    reader: &mut Reader<'_>,
) -> HostInspection {
    let mut inspection = HostInspection::default();
    if host.fleet.role == Some(Role::LoadBalancer) {
        if depth.node {
            inspect_balancer(run, host, location, reader, &mut inspection);
        }
        return inspection;
    }
    // Lab hosts share the routes, disks and cgroups of one machine.
    inspection.has_kubelet = run.cluster.has_kubelet(host.name()) && host.lab_root().is_empty();
    if inspection.has_kubelet {
        inspection.route_table = reader.text("/proc/net/route").unwrap_or_default();
        inspection.cluster_networks = cluster_networks(run);
        if location.k3s.is_none() {
            inspection.kubelet = Some(inspect_kubelet(run, host, location, depth.node, reader));
        } else {
            let script = "[ -e /proc/sys/net/bridge ] || modprobe -D br_netfilter >/dev/null || echo missing";
            inspection.lacks_bridge_filter =
                reader.script(script, &[]).is_some_and(|it| it.contains("missing"));
            inspection.missing_interface = missing_interface(run, host, reader);
        }
    }
    if host.lab_root().is_empty() {
        let missing = boot_disks::missing_above(&store_directory(&location.layout), reader);
        inspection.missing_data_mount = reader.noted(missing);
        inspection.missing_mount =
            inspection.missing_data_mount.as_ref().map(|it| it.point.display().to_string());
        inspection.data_mount = data_mount(&location.layout, reader);
        inspection.unmet_prerequisites = unmet_prerequisites(run, host, location, reader);
        if depth.node {
            if Path::new(&location.layout.unit_file).extension().is_some_and(|it| it == "service") {
                inspection.absent_boot_disks = boot_disks::absent(reader);
                inspection.mounted_by_hand = used_mounts::mounted_by_hand(&location.layout, reader);
            }
            boot_disks::inspect(&location.layout, reader, &mut inspection);
            let link = reader.script(LINK_SCRIPT, &[&location.node_ip]);
            inspection.link = link.as_deref().and_then(LinkInspection::parse);
            let replaced = reader.script(REPLACED_FILES_SCRIPT, &[&location.layout.service]);
            inspection.replaced_files =
                replaced.iter().flat_map(|it| it.lines()).map(str::to_owned).collect();
        }
    }
    let is_managed = manages_firewall(&run.context.engine, &host.fleet.vars);
    if inspection.has_kubelet || (is_managed && depth.network) {
        inspection.firewall = inspect_firewall(is_managed, reader);
    }
    if depth.node {
        inspect_data(&run.cluster, host, location, reader, &mut inspection);
        inspect_files(run, host, location, reader, &mut inspection);
        if inspection.has_store {
            inspect_snapshot_directory(host, &location.layout, reader, &mut inspection);
        }
    }
    inspection
}

/// With a VPN, K3s creates the interface itself.
fn missing_interface(
    run: &Run<'_>,
    host: &HostRun,
    reader: &mut Reader<'_>,
) -> Option<(String, Vec<String>)> {
    let setting = |key| settings_of(host).config_text(key);
    let name = setting("flannel-iface")?;
    let is_unused = setting("vpn-auth").or_else(|| setting("vpn-auth-file")).is_some()
        || cluster_setting(run, "flannel-backend").is_some_and(|it| it == "none");
    let table = reader.text("/proc/net/dev").filter(|_| !is_unused)?;
    let names = table.lines().filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned()));
    let mut names: Vec<String> = names.collect();
    if names.contains(&name) {
        return None;
    }
    names.retain(|it| !["lo", "cni", "flannel", "veth"].iter().any(|own| it.starts_with(own)));
    // Flannel cannot use an interface that has no address.
    let nics = &host.facts()?.machine.nics;
    names.retain(|it| nics.iter().all(|nic| nic.name != *it || !nic.addresses.is_empty()));
    Some((name, names))
}

fn restarts(host: &HostRun, service: &str, reader: &mut Reader<'_>) -> Option<(u32, u64)> {
    let count = restart_count(reader.get(restart_count_read(host, service)?)?)?;
    let pid = reader.service(service)?.pid.filter(|_| count > 0)?;
    Some((count, process_age_s(reader.get(process_read(pid))?)?))
}

fn data_mount(layout: &Layout, reader: &mut Reader<'_>) -> Option<String> {
    // The reader has noted a failed read.
    let Observed::Known(mounts) = reader.mounts() else { return None };
    Some(mounts.holding(Path::new(&layout.data_dir))?.point.display().to_string())
}

pub(crate) fn cluster_networks(run: &Run<'_>) -> Vec<(&'static str, String)> {
    let mut networks = Vec::new();
    for (key, default) in NETWORKS {
        let value = cluster_setting(run, key);
        let cidrs = value.as_deref().unwrap_or(default).split(',');
        networks.extend(cidrs.map(|cidr| (key, cidr.to_owned())));
    }
    networks
}

/// Returns the UDP port through which the distribution tunnels the traffic of pods, if it does.
pub(crate) fn overlay_port(run: &Run<'_>) -> Option<u16> {
    let topology = NetworkTopology { distribution: run.fleet.distribution, external: false };
    let default =
        topology.required_ports(Role::Agent, Role::Agent, 0).iter().find(|it| it.udp)?.port;
    match cluster_setting(run, "flannel-backend").as_deref() {
        None | Some("vxlan") => Some(default),
        Some("wireguard-native") => Some(51820),
        Some(_) => None,
    }
}

/// Returns a setting that all nodes get from the servers.
fn cluster_setting(run: &Run<'_>, key: &str) -> Option<String> {
    let server = run.hosts.iter().find(|host| host.is_server())?;
    let installed = || server.facts()?.k3s.first()?.setting(key).map(str::to_owned);
    settings_of(server).config_text(key).or_else(installed)
}

fn inspect_data(
    cluster: &ClusterState,
    host: &HostRun,
    location: &NodeLocation,
    reader: &mut Reader<'_>,
    inspection: &mut HostInspection,
) {
    let data_dir = &location.layout.data_dir;
    cluster.node_name(host.name()).clone_into(&mut inspection.node_name);
    inspection.pending_handlers = host.run_files.markers.len();
    inspection.has_store = host.is_server()
        && !cluster.has_external_datastore
        && location.k3s.as_ref().is_none_or(|node| node.duties.store);
    match host.host_state.answer(&location.disk_read()) {
        // Nothing is known about data that this user may not read.
        Some(Err(error)) if error.kind == HostErrorKind::Permission => {
            inspection.has_store = false;
        }
        Some(Err(error)) => inspection.data_error = Some(error.message.clone()),
        _ => {}
    }
    // With a damaged log, K3s may hang without a message.
    if inspection.has_store
        && location.k3s.is_some()
        && cluster.view(host).is_none()
        && let Some(Err(error)) = reader.outcome(location.log_end_read())
        && error.kind == HostErrorKind::Other
    {
        inspection.data_error.get_or_insert_with(|| error.message.clone());
    }
    if let Some(ReadResult::File(Some(text))) = host.host_state.peek(&fence_read(data_dir)) {
        inspection.fence = Some(serde_json::from_slice(text).unwrap_or_default());
    }
    let files = reader.get(Read::CredentialFiles { data_dir: data_dir.clone() });
    if let Some(ReadResult::CredentialFiles(files)) = files {
        inspection.credentials = Some(files.clone());
    }
    inspection.inodes = reader.inodes(data_dir);
}

/// Snapshots often have a disk of their own.
fn inspect_snapshot_directory(
    host: &HostRun,
    layout: &Layout,
    reader: &mut Reader<'_>,
    inspection: &mut HostInspection,
) {
    let key = "etcd-snapshot-dir";
    let installed = || host.facts()?.k3s.first()?.setting(key).map(str::to_owned);
    let path = settings_of(host).config_text(key).or_else(installed);
    let path = path.unwrap_or_else(|| format!("{}/server/db/snapshots", layout.data_dir));
    if host.lab_root().is_empty() {
        let missing = boot_disks::missing_above(&path, reader);
        inspection.missing_snapshot_mount =
            reader.noted(missing).map(|mount| mount.point.display().to_string());
    }
    if let Some(ReadResult::Space { free_bytes, .. }) =
        reader.get(Read::Space { path: path.clone() })
    {
        inspection.snapshot_space = Some((path, *free_bytes));
    }
}

fn inspect_files(
    run: &Run<'_>,
    host: &HostRun,
    location: &NodeLocation,
    reader: &mut Reader<'_>,
    inspection: &mut HostInspection,
) {
    let (Some(role), Some(facts)) = (host.fleet.role, host.facts()) else { return };
    let layout = &location.layout;
    let adopted = external_installation(run.fleet.distribution, role, facts);
    inspection.is_adopted = adopted.is_some();
    inspection.frozen_pid = reader.frozen_pid(&layout.service);
    inspection.restarts = restarts(host, &layout.service, reader);
    let drop_ins = drop_ins::of_configuration(run, layout, reader);
    let unit_drop_ins = reader.files_in(&format!("{}.d", layout.unit_file), &[".conf"]);
    let all = drop_ins.iter().chain(&unit_drop_ins);
    let written = file_destinations(host);
    let is_foreign =
        |path: &&String| drop_ins::is_foreign(path) && !written.split(' ').any(|it| it == *path);
    inspection.foreign_drop_ins = all.filter(is_foreign).cloned().collect();
    let texts = unit_drop_ins
        .iter()
        .filter(is_foreign)
        .filter_map(|path| Some((path.clone(), reader.text(path)?)));
    inspection.pod_killing_drop_in =
        drop_ins::killing_pods(texts.collect()).filter(|_| inspection.has_kubelet);
    if adopted.is_none() {
        inspection.overrides = drop_ins::overrides(run, layout, reader);
    }
    let mut required =
        vec![(&layout.binary, FileKind::Binary), (&layout.unit_file, FileKind::Unit)];
    if adopted.is_none() {
        required.push((&layout.config_file, FileKind::Configuration));
    }
    if reader.text(&layout.config_file).is_some_and(|text| text.contains(&layout.token_file)) {
        required.push((&layout.token_file, FileKind::Token));
    }
    // The service does without this file, but not with one that cannot be read.
    reader.text(&layout.env_file);
    let mut faults: Vec<FileFault> =
        required.iter().filter_map(|(path, kind)| file_fault(reader, path, *kind)).collect();
    // A host on which nothing is installed has one finding, not one for each file.
    if faults.iter().filter(|it| matches!(it, FileFault::Missing(..))).count() == required.len() {
        return;
    }
    faults.extend(configuration_fault(run, role, layout, &drop_ins, reader));
    // An agent writes its password when it first registers.
    if location.k3s.is_none()
        && role == Role::Agent
        && run.cluster.view(host).is_some_and(|view| view.ready)
    {
        faults.extend(file_fault(reader, &node_password(layout), FileKind::NodePassword));
    }
    let registries = settings_of(host).config_text("private-registry");
    let registries = registries.unwrap_or_else(|| format!("{}/registries.yaml", layout.config_dir));
    if let Some(fault) = location.k3s.as_ref().and_then(|_| edit_fault(&registries, layout, reader))
    {
        faults.push(fault);
        let is_own = host.fleet.vars.get("k3s_registries").is_some() || !is_foreign(&&registries);
        inspection.foreign_drop_ins.extend((!is_own).then_some(registries));
    }
    for path in kubelet_sources(host) {
        let read = Read::Path { path: path.clone(), follow: true, hash: false };
        if let Some(ReadResult::Path(None)) = reader.get(read) {
            let is_own = written.split(' ').any(|it| Path::new(it).starts_with(&path));
            inspection.foreign_drop_ins.extend((!is_own).then(|| path.clone()));
            faults.push(FileFault::Missing(path, FileKind::Configuration));
        }
    }
    if location.k3s.is_some() && role == Role::Server {
        faults.extend(passwd_fault(layout, &unit_drop_ins, reader));
    }
    let has_own_runtime = settings_of(host).container_runtime_endpoint().is_some();
    if location.k3s.is_none() && inspection.has_kubelet && !has_own_runtime {
        faults.extend(["containerd", "runc"].into_iter().filter_map(|program| {
            let reason = reader.failure_of(&[program, "--version"])?;
            Some(FileFault::Damaged(program.to_owned(), FileKind::Runtime, reason))
        }));
    }
    inspection.file_faults = faults;
}

/// Parses the configuration as the node does, and blames the drop-in without which it is valid.
fn configuration_fault(
    run: &Run<'_>,
    role: Role,
    layout: &Layout,
    drop_ins: &[String],
    reader: &mut Reader<'_>,
) -> Option<FileFault> {
    let paths = std::iter::once(&layout.config_file).chain(drop_ins);
    let files: Vec<_> = paths.filter_map(|path| Some((path, reader.text(path)?))).collect();
    files.first().filter(|(path, _)| **path == layout.config_file)?;
    let check_without = |omitted: &str| {
        let kept = files.iter().filter(|(path, _)| *path != omitted);
        let kept: Vec<_> = kept.map(|(path, text)| (path.as_str(), text.as_str())).collect();
        run.provisioner().check_config(role, &kept)
    };
    let error = check_without("").err()?;
    let culprit = drop_ins.iter().find(|path| check_without(path).is_ok());
    let path = culprit.unwrap_or(&layout.config_file).clone();
    let reason = error.lines().next().unwrap_or_default().to_owned();
    Some(FileFault::Damaged(path, FileKind::Configuration, reason))
}

/// Reports a YAML file that an edit has made invalid. The node may accept more than this parser does, so a
/// file with which it has started passes.
fn edit_fault(path: &str, layout: &Layout, reader: &mut Reader<'_>) -> Option<FileFault> {
    let line = yaml::parse(path, &reader.text(path)?).err()?.first()?.line;
    let path = drop_ins::changed_since_start(&[path.to_owned()], &layout.service, reader)?.pop()?;
    // The text of the line may be a password.
    Some(FileFault::Damaged(
        path,
        FileKind::Configuration,
        format!("line {line} is not valid YAML"),
    ))
}

fn file_fault(reader: &mut Reader<'_>, path: &str, kind: FileKind) -> Option<FileFault> {
    let read = Read::Path { path: path.to_owned(), follow: false, hash: false };
    let ReadResult::Path(Some(facts)) = reader.get(read)? else {
        return Some(FileFault::Missing(path.to_owned(), kind));
    };
    if kind == FileKind::Unit && facts.target.as_deref() == Some("/dev/null") {
        return Some(FileFault::Masked(path.to_owned()));
    }
    let reason = match kind {
        _ if facts.size == 0 => "it is empty".to_owned(),
        FileKind::Binary => reader.failure_of(&[path, "--version"])?,
        FileKind::Unit if !has_command(&reader.text(path)?) => "it starts no program".to_owned(),
        FileKind::Token if Token::parse(&reader.text(path)?).is_err() => {
            "it holds no token".to_owned()
        }
        FileKind::NodePassword if reader.text(path)?.trim().is_empty() => "it is blank".to_owned(),
        _ => return None,
    };
    Some(FileFault::Damaged(path.to_owned(), kind, reason))
}

/// Returns whether a systemd unit or an OpenRC script names a program.
fn has_command(unit: &str) -> bool {
    unit.contains("ExecStart") || unit.contains("command=")
}

/// Detects the state that `playbooks/k3s/passwd-file.yml` describes and repairs.
fn passwd_fault(
    layout: &Layout,
    drop_ins: &[String],
    reader: &mut Reader<'_>,
) -> Option<FileFault> {
    let path = |name: &str| format!("{}/server/cred/{name}", layout.data_dir);
    let [passwd, psk] = ["passwd", "ipsec.psk"].map(|name| {
        match reader.get(Read::Path { path: path(name), follow: true, hash: false }) {
            Some(ReadResult::Path(Some(facts))) => FileStatus::from(facts),
            _ => FileStatus::default(),
        }
    });
    let openrc = reader.text(&format!("/etc/conf.d/{}", layout.service)).unwrap_or_default();
    let is_backdated =
        drop_ins.iter().any(|it| it.ends_with(PASSWD_DROP_IN)) || openrc.contains(&path("passwd"));
    (is_passwd_modified(&passwd, &psk) && !is_backdated)
        .then(|| FileFault::NewerPasswords(path("passwd")))
}
