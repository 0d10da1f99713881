//! The benchmark's hosts and the tools that configure them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::str::FromStr;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::link::DelayedLink;
use crate::machines::{Login, Machine, Network, tree};
use crate::support::{BINARY, shown};
use crate::workload::Workload;

/// The directory in which `cargo xtask tools ansible-bench` installs the peers.
const PEERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/ansible-bench/bin");

/// The size of the uploaded file.
const FILE_BYTES: usize = 64 * 1024 * 1024;

/// The tool being measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tool {
    Ansible,
    Mitogen,
    Pyinfra,
    Scp,
    /// Another build of this program.
    Baseline,
    Ours,
}

impl Tool {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ansible => "Ansible",
            Self::Mitogen => "Mitogen",
            Self::Pyinfra => "pyinfra",
            Self::Scp => "scp",
            Self::Baseline => "baseline",
            Self::Ours => "k3sup-rs",
        }
    }
}

impl FromStr for Tool {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        let peers = [Self::Ansible, Self::Mitogen, Self::Pyinfra, Self::Baseline];
        peers.into_iter().find(|peer| peer.name().eq_ignore_ascii_case(name)).ok_or(())
    }
}

/// The hosts, in a private network.
pub struct Site {
    // The machines and the link must drop before their network.
    machines: Vec<Machine>,
    link: Option<DelayedLink>,
    network: Network,
}

impl Site {
    /// Boots hosts that are `round_trip` away from the control node, and waits until all are up.
    pub fn boot(count: u8, round_trip: Duration) -> Self {
        let network = Network::new(tree());
        let machines: Vec<Machine> = (1..=count)
            .map(|number| network.boot(&format!("web{number}"), 10 + number, Login::Root))
            .collect();
        for machine in &machines {
            network.wait(machine);
        }
        let link = (!round_trip.is_zero()).then(|| DelayedLink::connect(&network, round_trip));
        let site = Self { machines, link, network };
        let program = std::env::var_os("BENCH_BINARY").unwrap_or(BINARY.into());
        site.install_program(Tool::Ours, program.as_ref());
        if let Some(program) = std::env::var_os("BENCH_BASELINE") {
            site.install_program(Tool::Baseline, program.as_ref());
        }
        site.write_inventories();
        site.write_inputs();
        site
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.network.dir.path().join(name)
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).expect("a file");
    }

    /// Copies the program and its executor without their symbols, as an installation has them.
    fn install_program(&self, tool: Tool, program: &Path) {
        let directory = self.path(tool.name());
        fs::create_dir(&directory).expect("a directory");
        for name in ["k3sup-rs", "k3sup-rs-executor"] {
            let mut strip = Command::new("strip");
            run_checked(
                "strip",
                strip.arg(program.with_file_name(name)).arg("-o").arg(directory.join(name)),
            );
        }
    }

    /// Writes the inventory in Ansible's format and in pyinfra's.
    fn write_inventories(&self) {
        self.write("known_hosts", self.machines.iter().map(known_host).collect::<String>());
        let (key, known_hosts) = (self.network.key(), self.path("known_hosts"));
        let ssh_args = "-F none -o StrictHostKeyChecking=yes -o UserKnownHostsFile";
        let vars = json!({
            "ansible_user": "root",
            "ansible_ssh_private_key_file": key,
            "ansible_ssh_common_args": format!("{ssh_args}={}", known_hosts.display()),
        });
        let host = |host: &Machine| (host.name.clone(), json!({"ansible_host": host.address}));
        let hosts: serde_json::Map<_, _> = self.machines.iter().map(host).collect();
        self.write("inventory.json", json!({"web": {"vars": vars, "hosts": hosts}}).to_string());

        let host = |host: &Machine| {
            let data = json!({
                "ssh_hostname": host.address,
                "ssh_user": "root",
                "ssh_key": key,
                "ssh_known_hosts_file": known_hosts,
                "ssh_strict_host_key_checking": "yes",
            });
            format!("({:?}, {data}), ", host.name)
        };
        let hosts: String = self.machines.iter().map(host).collect();
        self.write("inventory.py", format!("web = [{hosts}]\n"));
    }

    /// Writes Ansible's configuration, and the large file with its playbook.
    fn write_inputs(&self) {
        self.write("big", (0..FILE_BYTES).map(|_| rand::random()).collect::<Vec<u8>>());
        let copy = json!({"copy": {"src": self.path("big"), "dest": "/srv/big", "mode": "0644"}});
        self.write("upload.yml", json!([{"hosts": "web", "tasks": [copy]}]).to_string());
        let find_mitogen = "import ansible_mitogen as m; print(m.__path__[0], end='')";
        let mitogen = run_checked("Mitogen", self.command("python").args(["-c", find_mitogen]));
        let config = format!(
            "[defaults]\nforks = 10\ninterpreter_python = /usr/bin/python3\nlocal_tmp = {dir}/tmp\n\
             strategy_plugins = {mitogen}/plugins/strategy\n\
             collections_path = {PEERS}/../../ansible-collections\n\
             [ssh_connection]\npipelining = True\ncontrol_path_dir = {dir}/cp\n\
             ssh_args = -o ControlMaster=auto -o ControlPersist=60s\n",
            dir = self.network.dir.path().display(),
            mitogen = String::from_utf8_lossy(&mitogen.stdout),
        );
        self.write("peers.cfg", config);
    }

    /// Returns a command that runs on the control node.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let network = self.link.as_ref().map_or(&self.network, |link| &link.control);
        let mut command = network.command("env");
        command.current_dir(self.network.home()).args(["-i", "LANG=C.UTF-8", "NO_COLOR=1"]);
        command.arg(format!("PATH={PEERS}:/usr/sbin:/usr/bin:/sbin:/bin"));
        command.arg(format!("HOME={}", self.network.home().display()));
        command.arg(program.as_ref());
        command
    }

    /// Returns the command with which `tool` runs a playbook.
    pub fn play(&self, tool: Tool, playbook: &Path) -> Command {
        let mut command;
        if matches!(tool, Tool::Ours | Tool::Baseline) {
            command = self.command(self.path(tool.name()).join("k3sup-rs"));
            command.args(["play", "--yes", "--forks", "10"]);
        } else {
            let strategy = if tool == Tool::Mitogen { "mitogen_linear" } else { "linear" };
            command = self.command(format!("ANSIBLE_CONFIG={}", self.path("peers.cfg").display()));
            command.arg(format!("ANSIBLE_STRATEGY={strategy}")).arg("ansible-playbook");
        }
        command.arg("-i").arg(self.path("inventory.json")).arg(playbook);
        command
    }

    /// Applies a workload with `tool`, and returns how long that took.
    pub fn apply(&self, tool: Tool, workload: &Workload) -> Duration {
        let mut command;
        if tool == Tool::Pyinfra {
            command = self.command("pyinfra");
            command.current_dir(workload.directory());
            command.arg("-y").arg(self.path("inventory.py")).arg("deploy.py");
        } else {
            command = self.play(tool, &workload.directory().join("site.yml"));
        }
        let started_at = Instant::now();
        run_checked(tool.name(), &mut command);
        started_at.elapsed()
    }

    /// Uploads the large file, verifies its checksum, and returns how long the upload took.
    pub fn upload(&self, tool: Tool) -> Duration {
        self.on_all("rm -f /srv/big");
        let scp = |machine: &Machine| {
            let mut command = self.command("scp");
            command.args(["-q", "-F", "none", "-o", "StrictHostKeyChecking=yes", "-o"]);
            command.arg(format!("UserKnownHostsFile={}", self.path("known_hosts").display()));
            command.arg("-i").arg(self.network.key()).arg(self.path("big"));
            command.arg(format!("root@{}:/srv/big", machine.address));
            command
        };
        let mut commands = match tool {
            Tool::Scp => self.machines.iter().map(scp).collect(),
            _ => vec![self.play(tool, &self.path("upload.yml"))],
        };
        let started_at = Instant::now();
        let all: Vec<_> = commands
            .iter_mut()
            .map(|command| command.stdout(Stdio::null()).spawn().expect("a process"))
            .collect();
        for mut process in all {
            assert!(process.wait().expect("a process").success(), "{tool:?} fails");
        }
        let took = started_at.elapsed();
        let here = run_checked("cksum", Command::new("cksum").arg(self.path("big"))).stdout;
        let sum = String::from_utf8_lossy(&here);
        let sum = sum.split(' ').next().expect("a sum");
        for there in self.on_all("cksum /srv/big") {
            assert!(there.starts_with(sum), "{tool:?}: {there}");
        }
        took
    }

    /// Returns the command with which rsync copies `from` to `to`, where `HOST` stands for the first host.
    #[allow(dead_code, reason = "the benchmark `wide` uses it")]
    pub fn rsync(&self, from: &str, to: &str) -> Command {
        let (key, known_hosts) = (self.network.key(), self.path("known_hosts"));
        let (key, known_hosts) = (key.display(), known_hosts.display());
        let host = format!("root@{}", self.machines[0].address);
        let mut command = self.command("rsync");
        command.arg("-ae").arg(format!("ssh -F none -i {key} -o UserKnownHostsFile={known_hosts}"));
        command.args([from, to].map(|path| path.replace("HOST", &host)));
        command
    }

    /// Undoes a workload, removes what the tools cache on the hosts, and closes Ansible's
    /// connections.
    pub fn reset(&self, workload: &Workload) {
        self.on_all(&format!("{}\nrm -rf /root/.ansible /root/.cache/k3sup-rs", workload.undo));
        let sockets = fs::read_dir(self.path("cp")).into_iter().flatten().flatten();
        for socket in sockets {
            let mut ssh = self.command("ssh");
            ssh.args(["-O", "exit", "-S"]).arg(socket.path()).arg("host");
            // The connection may have closed already.
            let _ = ssh.stdin(Stdio::null()).output();
        }
    }

    /// Runs a script on each host, and returns the outputs.
    pub fn on_all(&self, script: &str) -> Vec<String> {
        self.machines.iter().map(|machine| self.network.must_on(machine, script)).collect()
    }

    /// Returns the versions of the compared tools.
    pub fn tool_versions(&self) -> String {
        let print = "from importlib.metadata import version\n\
                     for name in 'ansible-core', 'mitogen', 'pyinfra': print(name, version(name), end='; ')";
        let peers = run_checked("python", self.command("python").args(["-c", print])).stdout;
        let executor = self.path(Tool::Ours.name()).join("k3sup-rs-executor");
        let kib = fs::metadata(executor).expect("the executor").len() >> 10;
        format!("{}executor {kib} KiB", String::from_utf8_lossy(&peers))
    }
}

/// Returns a machine's `known_hosts` line.
fn known_host(machine: &Machine) -> String {
    let public = fs::read_to_string(machine.root.join("etc/ssh/ssh_host_ed25519_key.pub"));
    format!("{} {}", machine.address, public.expect("a host key"))
}

/// Runs a program, asserts that it succeeds, and returns its output.
#[track_caller]
fn run_checked(what: &str, command: &mut Command) -> Output {
    let output = command.stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{what}: {error}"));
    assert!(output.status.success(), "{what}: {}", shown(&output));
    output
}
