//! K3s on lab hosts, as the Python package `tests/k3s/fake_k3s` plays it.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use k3sup_rs::pki::{Authority, Leaf, Purpose};
use serde_json::Value;

use super::{Lab, prerequisites, wait_for};

/// What the script says that it is, unless a test wants another version.
pub const VERSION: &str = "v1.36.3+k3s1";

/// A program that plays K3s.
#[derive(Clone, Copy)]
pub struct Release<'a> {
    pub version: &'a str,
    /// With these certificates it has an API server.
    pub tls: Option<&'a Path>,
    /// It starts its etcd and then ends.
    pub broken: bool,
}

impl<'a> Release<'a> {
    /// One that works, without an API server.
    pub fn of(version: &'a str) -> Self {
        Self { version, tls: None, broken: false }
    }

    /// Writes it to `path`, which it gives as text. Other tests may be reading one that is there.
    pub fn write(self, path: &Path) -> String {
        prerequisites::file("/usr/bin/python3");
        let python = |text: &str| Value::from(text).to_string();
        let home = python(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/k3s"));
        let tls = self.tls.map_or("None".to_owned(), |tls| python(&tls.to_string_lossy()));
        let (version, broken) = (python(self.version), if self.broken { "True" } else { "False" });
        let text = format!(
            "#!/usr/bin/python3 -SE\nimport sys\nsys.path[0] = {home}\nfrom fake_k3s import main, release\n\
             release.VERSION, release.TLS, release.BROKEN = {version}, {tls}, {broken}\nmain()\n"
        );
        let directory = path.parent().expect("a directory");
        std::fs::create_dir_all(directory).expect("a directory");
        let file = tempfile::NamedTempFile::new_in(directory).expect("a file").into_temp_path();
        std::fs::write(&file, text).expect("written");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).expect("a mode");
        file.persist(path).expect("in its place");
        path.to_str().expect("UTF-8").to_owned()
    }
}

/// The path of the program that plays K3s [`VERSION`].
pub fn fake() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        Release::of(VERSION).write(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("fake-k3s"))
    });
    &PATH
}

/// A lab whose hosts run the script, with more variables.
pub fn lab(servers: usize, agents: usize, vars: &str) -> Lab {
    let lab = Lab::new(servers, agents);
    lab.say(&format!("    distribution: k3s\n    k3s_binary: {}\n{vars}", fake()));
    lab
}

/// Returns a lab like [`lab`] whose hosts get this version of K3s.
pub fn lab_of_version(version: &str, servers: usize, agents: usize, vars: &str) -> Lab {
    let lab = lab(servers, agents, vars);
    let binary = Release::of(version).write(&lab.dir.path().join("release/k3s"));
    lab.replace_in_inventory(fake(), &binary);
    lab
}

/// A file of the script's beside the hosts' directories.
pub fn beside(lab: &Lab, name: &str) -> PathBuf {
    lab.dir.path().join("labs").join(&lab.name).join(name)
}

/// Runs `kubectl` on a server, and returns its output or a description of the failure.
pub fn kubectl(lab: &Lab, host: &str, args: &[&str]) -> Result<String, String> {
    let root = lab.host_dir(host);
    let output = Command::new(root.join("usr/local/bin/k3s"))
        .args(["kubectl", "--cache-dir=/dev/null", "--kubeconfig"])
        .arg(root.join("etc/rancher/k3s/k3s.yaml"))
        .args(args)
        .env("K3SUP_LAB_ROOT", &root)
        .output()
        .expect("the fake runs");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(stdout) } else { Err(super::shown(&output)) }
}

/// All that the script keeps.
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

/// Gives the three servers real certificates before they start, so that they can be asked.
pub fn certify(lab: &Lab) {
    let authority = Authority::create("fake-k3s").expect("a CA");
    let leaf = Leaf {
        common_name: "k3s".to_owned(),
        organization: None,
        sans: (1..=3).map(|number| lab.server_address(number)).collect(),
        purpose: Purpose::Server,
    };
    let pair = authority.issue(&leaf).expect("a certificate");
    std::fs::create_dir_all(beside(lab, "")).expect("a directory");
    for (name, text) in [
        ("ca", authority.certificate()),
        ("ca-key", authority.pair().key.expose()),
        ("crt", &pair.certificate),
        ("key", pair.key.expose()),
    ] {
        std::fs::write(beside(lab, &format!("fake-k3s.{name}")), text).expect("a file");
    }
}
