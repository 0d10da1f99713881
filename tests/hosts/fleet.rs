//! A set of test machines with their inventory, the binary under test and its output.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Mutex;

use k3sup_rs_store::rpc::client::TlsFiles;

use crate::machines::{Login, Machine, Network, tree};
use crate::support::etcd::COMMAND_TIMEOUT;
use crate::support::store::Store;
use crate::support::{BINARY, shown, wait_for};

/// The test machines and their control node.
pub struct Fleet {
    // Fields drop in order: the machines must go before their network.
    machines: BTreeMap<String, Machine>,
    /// The machines' network.
    pub network: Network,
    /// Hosts of the inventory, by group.
    pub groups: BTreeMap<&'static str, Vec<String>>,
    /// The addresses of hosts that are not among the machines. Root logs in to them.
    pub other_hosts: BTreeMap<String, String>,
    /// The variables of each group, as a YAML flow mapping.
    pub vars: BTreeMap<&'static str, String>,
    /// YAML lines with the variables of all hosts.
    pub common: String,
    /// The product's environment variables, as `NAME=value`.
    pub environment: Vec<&'static str>,
    /// All output of the product so far.
    pub said: Mutex<Vec<u8>>,
    binary: PathBuf,
}

/// A machine's name, the last octet of its address, and its login mode.
pub type MachineSpec = (&'static str, u8, Login);

impl Fleet {
    /// Boots machines and waits until all are up.
    pub fn boot(wanted: &[MachineSpec]) -> Self {
        Self::boot_in(Network::new(tree()), wanted)
    }

    /// Boots machines in this network and waits until all are up.
    pub fn boot_in(network: Network, wanted: &[MachineSpec]) -> Self {
        let mut machines = BTreeMap::new();
        for (name, last, login) in wanted {
            machines.insert((*name).to_owned(), network.boot(name, *last, *login));
        }
        let binary = network.dir.path().join("k3sup-rs");
        // Debug information makes up most of the binary and only slows the upload.
        let stripped =
            Command::new("strip").args(["--strip-debug", BINARY, "-o"]).arg(&binary).status();
        if !stripped.is_ok_and(|status| status.success()) {
            std::fs::copy(BINARY, &binary).expect("a copy of the binary");
        }
        let (groups, vars, common) = (BTreeMap::new(), BTreeMap::new(), String::new());
        let fleet = Self {
            machines,
            network,
            groups,
            other_hosts: BTreeMap::new(),
            vars,
            common,
            environment: Vec::new(),
            said: Mutex::default(),
            binary,
        };
        fleet.machines().for_each(|machine| fleet.network.wait(machine));
        fleet
    }

    /// Raises HAProxy's health check timeout, so that it does not disconnect a healthy server on a
    /// stalled machine. A closed port is still detected as quickly.
    pub fn raise_check_timeout(&mut self) {
        self.vars.insert("loadbalancers", "{loadbalancer_check_timeout: 9s}".to_owned());
    }

    /// Boots more machines and waits until they are up.
    pub fn boot_more(&mut self, wanted: &[MachineSpec]) {
        for (name, last, login) in wanted {
            self.machines.insert((*name).to_owned(), self.network.boot(name, *last, *login));
        }
        for (name, ..) in wanted {
            self.network.wait(self.machine(name));
        }
    }

    /// Returns the machine with this name.
    #[track_caller]
    pub fn machine(&self, name: &str) -> &Machine {
        self.machines.get(name).unwrap_or_else(|| panic!("no machine {name}"))
    }

    /// Returns all machines.
    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values()
    }

    /// Runs a script as root on a host, and asserts that it succeeds.
    #[track_caller]
    pub fn on(&self, name: &str, script: &str) -> String {
        self.network.must_on(self.machine(name), script)
    }

    /// Writes the inventory from `groups` and `vars`, and returns its path.
    pub fn inventory(&self) -> String {
        let mut text = format!(
            "all:\n  vars:\n    cluster_name: hosts\n    ansible_ssh_private_key_file: {}\n{}  children:\n",
            self.network.key().display(),
            self.common
        );
        for (group, hosts) in &self.groups {
            let vars = self.vars.get(group).map_or("{}", String::as_str);
            writeln!(text, "    {group}:\n      vars: {vars}\n      hosts:").expect("text");
            for host in hosts {
                let (address, login) = match self.other_hosts.get(host) {
                    Some(address) => (address, Login::Root),
                    None => (&self.machine(host).address, self.machine(host).login),
                };
                let login = match login {
                    Login::Root => "ansible_user: root".to_owned(),
                    Login::Free => "ansible_user: ops, ansible_become: true".to_owned(),
                    Login::Password => format!(
                        "ansible_user: ops, ansible_become: true, ansible_become_password: {}",
                        self.network.password
                    ),
                };
                writeln!(text, "        {host}: {{ansible_host: {address}, {login}}}")
                    .expect("text");
            }
        }
        let path = self.network.dir.path().join("inventory.yaml");
        std::fs::write(&path, text).expect("inventory");
        path.to_str().expect("UTF-8 path").to_owned()
    }

    /// Returns a command that runs the product in the machines' network.
    pub fn command(&self, args: &[&str]) -> Command {
        let home = self.network.home();
        let mut command = self.network.command("env");
        // Playbooks in the working directory would override the built-in ones.
        command.current_dir(&home);
        command.arg("-i").arg("PATH=/usr/sbin:/usr/bin:/sbin:/bin").arg("NO_COLOR=1");
        command.args(&self.environment);
        command.arg(format!("HOME={}", home.display())).arg(&self.binary).args(args);
        if args.first() == Some(&"up") {
            // All machines share one disk with other tests, so the disk latency check is
            // meaningless.
            command.arg("--force");
        }
        command
    }

    /// Runs the product and returns its output.
    pub fn run(&self, args: &[&str]) -> Output {
        let output = self.command(args).output().expect("the binary runs");
        self.said.lock().expect("no panic").extend([&output.stdout[..], &output.stderr].concat());
        output
    }

    /// Runs a command on the inventory, asserts that it succeeds, and returns standard output.
    #[track_caller]
    pub fn ok(&self, verb: &str, more: &[&str]) -> String {
        let output = self.run(&[&[verb, "-i", &self.inventory()], more].concat());
        assert!(output.status.success(), "{verb}: {}", shown(&output));
        String::from_utf8_lossy_owned(output.stdout)
    }

    /// Like [`Self::run`], for a command that reboots machines.
    pub fn run_with_reboots(&mut self, args: &[&str]) -> Output {
        let mut command = self.command(args);
        let run = std::thread::spawn(move || command.output().expect("the binary runs"));
        while !run.is_finished() {
            self.finish_reboots(|_| true);
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        run.join().expect("no panic")
    }

    /// Starts the machines again that have shut down although they should be on.
    pub fn finish_reboots(&mut self, should_be_on: impl Fn(&str) -> bool) {
        for machine in self.machines.values_mut().filter(|machine| should_be_on(&machine.name)) {
            self.network.finish_reboot(machine);
        }
    }

    /// Changes the address of a machine that is off.
    #[track_caller]
    pub fn set_address(&mut self, name: &str, address: &str) {
        self.machines.get_mut(name).expect("a machine").set_address(address);
    }

    /// Reboots a machine, either cleanly or by cutting its power.
    #[track_caller]
    pub fn reboot(&mut self, name: &str, orderly: bool) {
        let machine = self.machines.get_mut(name).expect("a machine");
        self.network.reboot(machine, orderly);
    }

    /// Cuts a machine's power; it stays off.
    #[track_caller]
    pub fn switch_off(&mut self, name: &str) {
        self.machines.get_mut(name).expect("a machine").switch_off();
    }

    /// Starts a machine that is off, without waiting for it to boot.
    #[track_caller]
    pub fn switch_on(&mut self, name: &str) {
        let machine = self.machines.get_mut(name).expect("a machine");
        self.network.switch_on(machine);
    }

    /// Switches the control node to another build of the product.
    pub fn use_build(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Returns the path of the control node's build.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Returns a node's data directory, as seen from outside its machine.
    pub fn data(&self, name: &str) -> PathBuf {
        self.machine(name).root.join("var/lib/k3sup")
    }

    /// Returns the output of `status`, or `None` if no server responds.
    pub fn status(&self) -> Option<serde_json::Value> {
        let output = self.run(&["status", "-i", &self.inventory(), "--output", "json"]);
        serde_json::from_slice(&output.stdout).ok()
    }

    /// Returns a client of these hosts that uses the client bundle. The calling thread must be in
    /// their network.
    pub fn store(&self, hosts: &[&str]) -> Store {
        let url = |host: &&str| format!("https://{}:2379", self.machine(host).address);
        let tls = TlsFiles::in_bundle(&self.bundle());
        Store::with(&hosts.iter().map(url).collect::<Vec<_>>(), &tls)
    }

    /// Waits until `count` nodes are Ready.
    #[track_caller]
    pub fn wait_ready(&self, count: usize) {
        wait_for(&format!("{count} nodes to be ready"), || {
            let output = self.run(&["nodes", "-i", &self.inventory()]);
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            (text.matches(" Ready ").count() == count).then_some(())
        });
    }

    /// Returns the directory of the client bundle on the control node.
    pub fn bundle(&self) -> PathBuf {
        self.network.home().join(".config/k3sup-rs/clusters/hosts")
    }

    /// Returns an `etcdctl` command that uses the client bundle.
    pub fn etcdctl_command(&self, line: &str) -> Command {
        let env = self.bundle().join("etcdctl.env");
        let limits = format!("{COMMAND_TIMEOUT} --dial-timeout=60s");
        let script = format!(". {} && exec etcdctl {limits} {line}", env.display());
        let mut command = self.network.command("sh");
        command.args(["-c", &script]);
        command
    }

    /// Runs `etcdctl`, asserts that it succeeds, and returns standard output.
    #[track_caller]
    pub fn etcdctl(&self, line: &str) -> String {
        let output = self.etcdctl_command(line).output().expect("sh runs");
        assert!(output.status.success(), "etcdctl {line}: {}", shown(&output));
        String::from_utf8_lossy_owned(output.stdout)
    }

    /// Returns a service's exposure score from `systemd-analyze security`, in tenths.
    #[track_caller]
    pub fn exposure(&self, host: &str, unit: &str) -> u32 {
        let said = self.on(host, &format!("systemd-analyze security --no-pager {unit} | tail -1"));
        let number = said.split_whitespace().find_map(|word| {
            let (whole, tenth) = word.split_once('.')?;
            format!("{whole}{tenth}").parse().ok()
        });
        number.unwrap_or_else(|| panic!("{host}: {said}"))
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for machine in self.machines.values() {
            let script = "journalctl --no-pager -q -o cat -n 25 -u 'k3s*'; systemctl --failed; \
                          tail -n 25 /var/log/k3s*.log";
            let output = self.network.on(machine, script);
            let console = self.network.dir.path().join(format!("{}.console", machine.name));
            let console = std::fs::read_to_string(console).unwrap_or_default();
            let last: Vec<_> = console.lines().rev().take(5).collect();
            eprintln!(
                "--- {}: {last:?}\n{}",
                machine.name,
                String::from_utf8_lossy(&output.stdout)
            );
        }
        if let Some(seconds) =
            std::env::var("K3SUP_TEST_PAUSE").ok().and_then(|text| text.parse().ok())
        {
            eprintln!(
                "the machines stay up for {seconds} s: {}",
                self.network.dir.path().display()
            );
            let end = std::time::Instant::now() + std::time::Duration::from_secs(seconds);
            while std::time::Instant::now() < end {
                self.finish_reboots(|_| true);
                std::thread::sleep(std::time::Duration::from_millis(500));
            }
        }
    }
}
