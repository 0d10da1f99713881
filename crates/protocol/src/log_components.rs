//! Attributes the lines of a node's log to its components.

use crate::layout::{Distribution, Layout};
use crate::view::LOG_COMPONENTS;
use crate::{LogLine, LogQuery, LogSource, LogWriter};

/// The component of the node's own lines, and of the service manager's lines about it.
pub const NODE: &str = "node";

/// The container runtime.
pub const CONTAINERD: &str = "containerd";

/// The component of those Kubernetes lines of K3s that cannot be attributed more precisely.
pub const SHARED_CODE: &str = "kubernetes";

const ETCD: &str = "etcd";

/// The length at which a message is cut.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// K3s runs Kubernetes in one process, whose lines name only a source file. These are the
/// beginnings of the file names that belong to one component.
const SOURCE_FILES: [(&str, &str); 5] = [
    (
        "kube-apiserver",
        "aggregator alloc.go apf_controller apiapproval apiservice_ authentication.go autoregister_ \
         available_controller cacher.go cluster_authentication_ crd_finalizer crdregistration_ \
         customresource_ establishing_ genericapiserver handler_proxy instance.go lease.go \
         naming_controller nonstructuralschema_ remote_available_ storage_rbac storage_scheduling",
    ),
    (
        "kube-controller-manager",
        "attach_detach_ certificate_controller clusterroleaggregation_ controllermanager cronjob_ \
         daemon_controller deployment_controller disruption.go endpoints_controller \
         endpointslice_controller endpointslicemirroring_ garbagecollector graph_builder \
         horizontal.go job_controller namespace_controller node_ipam_ node_lifecycle_ pv_controller \
         pv_protection_ pvc_protection_ range_allocator replica_set resource_quota_ stateful_set \
         taint_",
    ),
    ("kube-scheduler", "schedule_one scheduler.go scheduling_queue"),
    (
        "kubelet",
        "container_manager_ cpu_manager cri_stats_ eviction_manager fs_resource_analyzer image_gc_ \
         kubelet kuberuntime_ memory_manager plugin_manager pod_container_ pod_startup_ pod_workers \
         policy_none prober reconciler_common remote_image remote_runtime scope.go state_mem \
         status_manager topology_manager volume_manager",
    ),
    ("kube-proxy", "conntrack.go proxier server_others"),
];

/// Returns the writer of the log of a node's service.
pub fn node_writer(distribution: Distribution) -> LogWriter {
    match distribution {
        Distribution::Embedded => LogWriter::BuiltIn,
        Distribution::K3s => LogWriter::K3s,
    }
}

/// Returns the request for containerd's log, if that is not part of the log of the node.
pub fn containerd_log(node: &LogWriter, layout: &Layout, lines_max: usize) -> Option<LogQuery> {
    let file = LogSource::File(format!("{}/agent/containerd/containerd.log", layout.data_dir));
    let writer = LogWriter::Component(CONTAINERD.to_owned());
    (*node == LogWriter::K3s).then(|| LogQuery::new(file, writer, lines_max))
}

/// Returns the component that a built-in node's `problem` is about: the first that it names.
pub fn component_named_in(problem: &str) -> &'static str {
    let mut words = problem.split([' ', ':']);
    words.find_map(|word| LOG_COMPONENTS.iter().copied().find(|name| *name == word)).unwrap_or(NODE)
}

impl LogWriter {
    /// Returns the components whose lines can be in the log.
    pub fn components(&self) -> Vec<&str> {
        match self {
            Self::BuiltIn => [NODE].into_iter().chain(LOG_COMPONENTS.iter().copied()).collect(),
            Self::K3s => {
                let kubernetes = SOURCE_FILES.map(|(name, _)| name);
                [NODE, ETCD, SHARED_CODE].into_iter().chain(kubernetes).collect()
            }
            Self::Component(name) => vec![name],
        }
    }

    /// Returns whether some lines of `component` are attributed to [`SHARED_CODE`] instead.
    pub fn shares_code(&self, component: &str) -> bool {
        *self == Self::K3s && SOURCE_FILES.iter().any(|(name, _)| *name == component)
    }
}

impl LogQuery {
    /// Returns whether the lines of `component` are requested.
    pub fn selects(&self, component: &str) -> bool {
        self.components.is_empty() || self.components.iter().any(|name| name == component)
    }

    /// Converts a line of the log, unless it is blank or from a component that is not requested.
    pub fn parse(&self, time_unix_us: i64, text: &str) -> Option<LogLine> {
        let (component, level, message) = match &self.writer {
            LogWriter::BuiltIn => split_built_in(text).unwrap_or((NODE, "", text)),
            LogWriter::K3s => (k3s_component(text), "", text),
            LogWriter::Component(name) => (name.as_str(), "", text),
        };
        (self.selects(component) && !message.trim().is_empty()).then(|| LogLine {
            time_unix_us,
            component: component.to_owned(),
            message: shortened([level, message.trim_end()].concat()),
        })
    }
}

/// Splits `TIME LEVEL [COMPONENT: ]MESSAGE` into the component, the level and the message.
fn split_built_in(text: &str) -> Option<(&str, &str, &str)> {
    let (_, rest) = text.split_once("Z ").filter(|(time, _)| !time.contains(' '))?;
    let (level, message) = ["INFO ", "WARN ", "ERROR ", "DEBUG ", "TRACE "]
        .into_iter()
        .find_map(|level| Some((level, rest.trim_start().strip_prefix(level)?)))?;
    Some(match message.split_once(':').filter(|(name, _)| LOG_COMPONENTS.contains(name)) {
        // The node forwards all output of a component at this level, even errors.
        Some((name, output)) if level == "INFO " => (name, "", output.trim_prefix(' ')),
        Some((name, event)) => (name, level, event.trim_start()),
        None => (NODE, level, message),
    })
}

fn k3s_component(text: &str) -> &'static str {
    if text.starts_with("{\"level\":") {
        return ETCD;
    }
    // klog's header is `Lmmdd hh:mm:ss.uuuuuu PID FILE:LINE]`.
    let file = text.split_ascii_whitespace().nth(3);
    let Some(file) = file.filter(|file| file.ends_with(']') && file.contains(".go:")) else {
        return if text.starts_with("Trace[") { SHARED_CODE } else { NODE };
    };
    let has_file = |files: &str| files.split(' ').any(|start| file.starts_with(start));
    SOURCE_FILES.iter().find(|(_, files)| has_file(files)).map_or(SHARED_CODE, |(name, _)| name)
}

/// Cuts an overlong message at a delimiter, because a part of a secret could not be masked.
fn shortened(mut message: String) -> String {
    if message.len() > MESSAGE_BYTES_MAX {
        let end = message.bytes().take(MESSAGE_BYTES_MAX).rposition(|it| b" ,".contains(&it));
        message.truncate(end.unwrap_or_default());
        message.push_str(" … (cut)");
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(writer: LogWriter, text: &str) -> String {
        let line = LogQuery::new(LogSource::File(String::new()), writer, 1).parse(0, text).unwrap();
        format!("{}|{}", line.component, line.message)
    }

    #[test]
    fn the_built_in_node_names_its_components() {
        for (text, expected) in [
            (" INFO kubelet: E0101 containerd: gone", "kubelet|E0101 containerd: gone"),
            (" WARN kube-proxy: it ended", "kube-proxy|WARN it ended"),
            ("ERROR cannot listen: in use", "node|ERROR cannot listen: in use"),
        ] {
            let text = format!("2026-01-01T00:00:00.000001Z {text}");
            assert_eq!(parse(LogWriter::BuiltIn, &text), expected);
        }
        assert_eq!(parse(LogWriter::BuiltIn, "error: no token"), "node|error: no token");
        assert_eq!(component_named_in("kubelet is not healthy: containerd: gone"), "kubelet");
        assert_eq!(component_named_in("cannot read /var/lib/kubelet"), NODE);
    }

    #[test]
    fn lines_of_k3s_are_attributed_by_format_and_source_file() {
        for (text, component) in [
            ("time=\"2026-01-01T00:00:00Z\" level=info msg=\"Running kubelet\"", NODE),
            ("{\"level\":\"info\",\"msg\":\"elected\"}", ETCD),
            ("E0101 00:00:00.000001     42 kubelet_node_status.go:93] failed", "kubelet"),
            ("I0101 00:00:00.000001     42 proxier.go:1] synced", "kube-proxy"),
            ("W0101 00:00:00.000001     42 reflector.go:1] watch ended", SHARED_CODE),
        ] {
            assert_eq!(parse(LogWriter::K3s, text), format!("{component}|{text}"));
        }
    }

    #[test]
    fn a_long_line_is_not_cut_inside_a_word() {
        let start = "é".repeat(MESSAGE_BYTES_MAX / 2 - 3);
        assert_eq!(shortened(format!("{start} long-secret")), format!("{start} … (cut)"));
    }
}
