//! Labs that run the fake K3s, the Python package `tests/k3s/fake_k3s`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use k3sup_rs_core::pki::Authority;
use serde_json::Value;

use super::{Lab, prerequisites, wait_for};

/// The version that the fake reports by default.
pub const VERSION: &str = "v1.36.3+k3s1";

/// A binary of the fake K3s.
#[derive(Clone, Copy)]
pub struct Release<'a> {
    pub version: &'a str,
    /// Whether the fake exits after starting its etcd.
    pub broken: bool,
}

impl<'a> Release<'a> {
    /// Returns a working release.
    pub fn of(version: &'a str) -> Self {
        Self { version, broken: false }
    }

    /// Writes the binary to `path` and returns that path. The write is atomic, because other tests
    /// may be reading the file.
    pub fn write(self, path: &Path) -> String {
        prerequisites::file("/usr/bin/python3");
        let python = |text: &str| Value::from(text).to_string();
        let home = python(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/k3s"));
        let (version, broken) = (python(self.version), if self.broken { "True" } else { "False" });
        let text = format!(
            "#!/usr/bin/python3 -SE\nimport sys\nsys.path[0] = {home}\nfrom fake_k3s import main, release\n\
             release.VERSION, release.BROKEN = {version}, {broken}\nmain()\n"
        );
        let name = path.to_str().expect("UTF-8").to_owned();
        if std::fs::read_to_string(path).is_ok_and(|existing| existing == text) {
            return name;
        }
        let directory = path.parent().expect("a directory");
        std::fs::create_dir_all(directory).expect("a directory");
        let file = tempfile::NamedTempFile::new_in(directory).expect("a file").into_temp_path();
        std::fs::write(&file, text).expect("written");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).expect("a mode");
        file.persist(path).expect("in its place");
        name
    }
}

/// Returns the path of the fake K3s of version [`VERSION`].
pub fn fake() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        Release::of(VERSION).write(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("fake-k3s"))
    });
    &PATH
}

/// Returns a lab whose hosts run the fake, with the additional inventory variables `vars`.
pub fn lab(servers: usize, agents: usize, vars: &str) -> Lab {
    let lab = Lab::new(servers, agents);
    lab.add_vars(&format!("    distribution: k3s\n    k3s_binary: {}\n{vars}", fake()));
    lab
}

/// Returns the fake's state of the lab's only cluster.
pub fn cluster(lab: &Lab) -> Value {
    state(lab)["clusters"].as_object().unwrap().values().next().unwrap().clone()
}

/// Returns a lab for commands that end before they start K3s. It needs no Python.
pub fn lab_for_refusals(servers: usize) -> Lab {
    let lab = Lab::new(servers, 0);
    let binary = lab.dir.path().join("k3s");
    std::fs::write(&binary, VERSION).expect("written");
    lab.add_vars(&format!("    distribution: k3s\n    k3s_binary: {}\n", binary.display()));
    lab
}

/// Returns a lab like [`lab`] whose hosts get this version of K3s.
pub fn lab_of_version(version: &str, servers: usize, agents: usize, vars: &str) -> Lab {
    let lab = lab(servers, agents, vars);
    let binary = Release::of(version).write(&lab.dir.path().join("release/k3s"));
    lab.replace_in_inventory(fake(), &binary);
    lab
}

/// Returns the path of a file that the fakes of all hosts share.
pub fn beside(lab: &Lab, name: &str) -> PathBuf {
    lab.dir.path().join("labs").join(&lab.name).join(name)
}

/// Returns the command that runs `kubectl` on a server.
pub fn kubectl_command(lab: &Lab, host: &str, args: &[&str]) -> Command {
    let root = lab.host_dir(host);
    let mut command = Command::new(root.join("usr/local/bin/k3s"));
    command
        .args(["kubectl", "--cache-dir=/dev/null", "--kubeconfig"])
        .arg(root.join("etc/rancher/k3s/k3s.yaml"))
        .args(args)
        .env("K3SUP_LAB_ROOT", &root);
    command
}

/// Runs `kubectl` on a server, and returns its output or a description of the failure.
pub fn kubectl(lab: &Lab, host: &str, args: &[&str]) -> Result<String, String> {
    let output = kubectl_command(lab, host, args).output().expect("the fake runs");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(stdout) } else { Err(super::shown(&output)) }
}

/// Returns the state that the fakes of all hosts share.
pub fn state(lab: &Lab) -> Value {
    let text = std::fs::read_to_string(beside(lab, "fake-k3s.json")).expect("the script's state");
    serde_json::from_str(&text).expect("JSON")
}

/// Waits until every kubelet that was started reports its node as `Ready`.
///
/// As with a real K3s, the service is up before the node is `Ready`. The product's operations wait for both; a test
/// that starts K3s by other means must call this.
pub fn wait_for_kubelets(lab: &Lab) {
    let state = state(lab);
    let clusters = state["clusters"].as_object().expect("clusters").values();
    let kubelets = clusters.filter_map(|cluster| cluster["kubelets"].as_object()).flatten();
    let ready_at = kubelets.map(|(_, kubelet)| kubelet["ready_at"].as_f64().expect("a time"));
    let last = ready_at.reduce(f64::max).expect("a kubelet that was started");
    wait_for("the nodes to be Ready", || {
        (UNIX_EPOCH.elapsed().ok()?.as_secs_f64() > last).then_some(())
    });
}

/// Gives the lab's cluster a CA with a key, so that the product trusts the supervisors and can
/// rotate it. Call it before the servers start.
pub fn provide_ca(lab: &Lab) {
    let authority = Authority::create("fake-k3s").expect("a CA");
    std::fs::create_dir_all(beside(lab, "")).expect("a directory");
    for (name, text) in [("ca", authority.certificate()), ("ca-key", authority.pair().key.expose())]
    {
        std::fs::write(beside(lab, &format!("fake-k3s.{name}")), text).expect("a file");
    }
}

/// Writes an image archive with the layer `content` to `path`, and returns its bytes.
pub fn write_image_archive(path: &Path, content: &[u8]) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("manifest.json"), "[]").unwrap();
    std::fs::write(dir.path().join("layer"), content).unwrap();
    let status = Command::new("tar").arg("-cf").arg(path).arg(".").current_dir(&dir).status();
    assert!(status.unwrap().success());
    std::fs::read(path).unwrap()
}
