//! The workloads of a cluster with pods: the Service `web`, a Secret, and a pod with a volume.

use std::fs;
use std::process::Command;

use serde_json::{Value as Json, json};

use super::testbed::Testbed;
use crate::built_in_kubernetes::cluster::WEB;
use crate::pods::IMAGE;
use crate::support::kubernetes::{VERSION, programs};
use crate::support::shown;

/// The cluster IP of DNS.
const DNS: &str = "10.43.0.10";

impl Testbed {
    /// Runs kubectl against the first server, and returns standard output.
    pub fn try_kubectl(&self, line: &str) -> Result<String, String> {
        let (server, mut kubectl) =
            (&self.servers[0], Command::new(programs(VERSION).join("kubectl")));
        let credentials = self.credentials(server);
        kubectl.current_dir(&self.directory).env_clear().env("HOME", &self.directory);
        kubectl.arg(format!("--server=https://{}:6443", self.hosts.address(server)));
        kubectl.arg("--certificate-authority").arg(credentials.ca).arg("--request-timeout=30s");
        kubectl
            .arg("--client-certificate")
            .arg(credentials.cert)
            .arg("--client-key")
            .arg(credentials.key);
        let output = kubectl.args(shell_words::split(line).unwrap()).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        output
            .status
            .success()
            .then_some(stdout)
            .ok_or_else(|| format!("kubectl {line}: {}", shown(&output)))
    }

    /// Repeats an idempotent kubectl command until it succeeds.
    #[track_caller]
    pub fn kubectl(&mut self, line: &str) -> String {
        self.eventually(|testbed| testbed.try_kubectl(line))
    }

    /// Applies objects, and returns the value at `path` in the result.
    pub fn apply(&mut self, objects: &Json, path: &str) -> String {
        fs::write(self.directory.join("objects.json"), objects.to_string()).unwrap();
        self.kubectl(&format!(
            "apply --server-side --validate=false -f objects.json -o jsonpath={{{path}}}"
        ))
    }

    fn volume_host(&self) -> &str {
        self.nodes.last().unwrap()
    }

    pub fn start_application(&mut self) {
        self.shell(self.volume_host(), "mkdir /srv/volume && printf rows >/srv/volume/table");
        self.apply(&database(self.volume_host()), ".kind");
        self.assert_application_is_intact();
    }

    /// Checks that the Service and DNS answer a client on `host`.
    pub fn probe_application(&self, host: &str) -> Result<(), String> {
        let calls = format!(
            "for i in 1 2 3; do busybox timeout 5 busybox wget -qO- http://{WEB}/ || exit; done"
        );
        if !self.succeeds(host, &calls) {
            return Err(format!("the application does not answer {host}"));
        }
        self.resolve(host, "web", WEB)
    }

    fn resolve(&self, host: &str, service: &str, address: &str) -> Result<(), String> {
        let lookup = format!(
            "busybox nslookup -type=a {service}.default.svc.cluster.local {DNS} | grep -wF {address}"
        );
        let error = || format!("DNS does not resolve the Service {service} for {host}");
        self.succeeds(host, &lookup).ok_or_else(error)
    }

    /// Asserts that the Secret and the volume are unchanged, and that DNS learns of a new Service.
    pub fn assert_application_is_intact(&mut self) {
        let table = fs::read_to_string(self.path(self.volume_host(), "srv/volume/table"));
        assert_eq!(
            table.ok().as_deref(),
            Some("rows"),
            "[{}] the volume lost its file",
            self.label
        );
        assert_eq!(self.kubectl("get secret db -o jsonpath={.data.key}"), "dmFsdWU=");
        assert_eq!(self.kubectl("exec daemonset/db -- /busybox cat /data/table"), "rows");

        let name = self.unique_name();
        let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name }, "spec": { "ports": [{ "port": 80 }] } });
        let address = self.apply(&service, ".spec.clusterIP");
        self.eventually(|testbed| testbed.resolve(testbed.volume_host(), &name, &address));
        self.kubectl(&format!("delete service {name} --ignore-not-found --wait=false"));
    }
}

/// Returns a Secret, and a pod with a local volume on `host`. The pod belongs to a `DaemonSet`, so
/// the volume is still mounted after a drain.
fn database(host: &str) -> Json {
    let on_host = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [host] });
    let (size, modes) = (json!({ "storage": "1Mi" }), ["ReadWriteOnce"]);
    let volume = json!({
        "capacity": size,
        "accessModes": modes,
        "local": { "path": "/srv/volume" },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_host] }] } },
    });
    let claim =
        json!({ "storageClassName": "", "accessModes": modes, "resources": { "requests": size } });
    let pod = json!({
        "nodeSelector": { "kubernetes.io/hostname": host },
        "terminationGracePeriodSeconds": 1,
        "containers": [{ "name": "db", "image": IMAGE, "volumeMounts": [{ "name": "data", "mountPath": "/data" }] }],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "db" } }],
    });
    let labels = json!({ "app": "db" });
    let set = json!({ "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } });
    let items = [
        ("v1", "Secret", "stringData", json!({ "key": "value" })),
        ("v1", "PersistentVolume", "spec", volume),
        ("v1", "PersistentVolumeClaim", "spec", claim),
        ("apps/v1", "DaemonSet", "spec", set),
    ]
    .map(|(version, kind, field, value)| json!({ "apiVersion": version, "kind": kind, "metadata": { "name": "db" }, field: value }));
    json!({ "apiVersion": "v1", "kind": "List", "items": items })
}
