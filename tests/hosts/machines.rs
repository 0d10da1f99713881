//! Test machines: systemd-nspawn containers on a bridge in a private network namespace. This module
//! is independent of the product.
//!
//! `cargo xtask tools` builds their root file system, and each machine has a writable in-memory
//! layer on top. Nothing outside the namespace and a temporary directory is modified.

use std::fs;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::cgroups::Group;
use crate::support::{shown, wait_for};

/// The environment variable that names the machines' root file system.
pub const TREE_VARIABLE: &str = "K3SUP_TEST_HOSTS";

/// First three octets of the machines' addresses, which exist only in the namespace.
pub const NET: &str = "10.77.0";

/// The privileges that runc needs. `/proc/sys` stays read-only, apart from the machine's own
/// network settings.
const POD_PRIVILEGES: [&str; 2] = ["--capability=all", "--system-call-filter=add_key keyctl bpf"];

/// The way in which the login user becomes root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    /// Root logs in directly.
    Root,
    /// `ops` logs in, and sudo needs no password.
    Free,
    /// `ops` logs in, and sudo requires [`Network::password`].
    Password,
}

/// A network namespace with a bridge, and the state that its machines share.
pub struct Network {
    /// Holds everything that is written. The machines' layers are on a tmpfs in it.
    pub dir: tempfile::TempDir,
    /// The sudo password of `ops`.
    pub password: String,
    /// Whether its machines may run containers.
    pub runs_pods: bool,
    name: String,
    number: u32,
    tree: PathBuf,
    /// Holds the machines' layers if `BENCH_DIR` selects a real disk for them.
    disks: Option<tempfile::TempDir>,
}

/// A booted machine.
pub struct Machine {
    /// The host name.
    pub name: String,
    /// The IP address.
    pub address: String,
    /// The login mode.
    pub login: Login,
    /// The root directory, as seen from outside the machine.
    pub root: PathBuf,
    /// The writable layer, which holds the differences from `tree`.
    pub written: PathBuf,
    /// The root file system that the machine boots from.
    pub tree: PathBuf,
    /// The bridge end of the machine's veth pair.
    cable: String,
    process: Child,
    // Dropped after the process has ended.
    group: Group,
}

/// Returns the root file system that machines boot from.
pub fn tree() -> PathBuf {
    let Some(tree) = std::env::var_os(TREE_VARIABLE).map(PathBuf::from) else {
        panic!(
            "{TREE_VARIABLE} is not set: run `cargo xtask test`, which builds the root file system and sets it"
        );
    };
    assert!(
        tree.join("lib/systemd/systemd").exists(),
        "{} is not a bootable root file system",
        tree.display()
    );
    assert!(rustix::process::geteuid().is_root(), "machines need root");
    tree.canonicalize().expect("a path")
}

/// Runs a program, asserts that it succeeds, and returns standard output.
#[track_caller]
fn run_checked(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    assert!(output.status.success(), "{program} {args:?}: {}", shown(&output));
    String::from_utf8_lossy_owned(output.stdout)
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8 path")
}

fn write(path: &Path, content: &str, mode: u32) {
    fs::create_dir_all(path.parent().expect("a directory")).expect("directory");
    fs::write(path, content).expect("file");
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("mode");
}

impl Network {
    /// Creates a network without machines.
    pub fn new(tree: PathBuf) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("k3sup-{}-{number}", std::process::id());
        let dir = tempfile::tempdir().expect("temporary directory");
        let password = format!("become-{:016x}", rand::random::<u64>());
        let disks = std::env::var_os("BENCH_DIR").map(tempfile::tempdir_in);
        let disks = disks.transpose().expect("a directory in BENCH_DIR");
        let network = Self { dir, password, runs_pods: false, name, number, tree, disks };
        run_checked("ip", &["netns", "add", &network.name]);
        network.ip(&["link", "set", "lo", "up"]);
        network.ip(&["link", "add", "br0", "type", "bridge"]);
        network.ip(&["addr", "add", &format!("{NET}.1/24"), "dev", "br0"]);
        network.ip(&["link", "set", "br0", "up"]);
        fs::create_dir(network.layers()).expect("directory");
        let layers = network.layers();
        run_checked("mount", &["-t", "tmpfs", "-o", "mode=0755", "tmpfs", text(&layers)]);
        fs::create_dir(network.home()).expect("directory");
        let key = network.key();
        run_checked(
            "ssh-keygen",
            &["-q", "-t", "ed25519", "-N", "", "-C", "test", "-f", text(&key)],
        );
        network
    }

    /// Runs `ip` in the namespace.
    #[track_caller]
    pub fn ip(&self, args: &[&str]) -> String {
        run_checked("ip", &[&["-n", &self.name], args].concat())
    }

    /// A command that runs in the namespace.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name)).arg(program).stdin(Stdio::null());
        command
    }

    /// Returns a short name that is unique to the process and network. Interface names derive from
    /// it.
    fn machine_name(&self, name: &str) -> String {
        format!("{name}-{}", std::process::id() % 1000 * 10 + self.number % 10)
    }

    fn layers(&self) -> PathBuf {
        self.dir.path().join("hosts")
    }

    /// Returns the home directory of the user that runs the product.
    pub fn home(&self) -> PathBuf {
        self.dir.path().join("home")
    }

    /// The private key that `ops` and root accept.
    pub fn key(&self) -> PathBuf {
        self.dir.path().join("id")
    }

    /// Starts a machine; does not wait for it. `last` is the last octet of its address.
    pub fn boot(&self, name: &str, last: u8, login: Login) -> Machine {
        // A file system for each machine lets a test fill one disk.
        let disk = self.layers().join(name);
        fs::create_dir_all(&disk).expect("directory");
        if let Some(source) = self.disks.as_ref().map(|disks| disks.path().join(name)) {
            fs::create_dir_all(&source).expect("directory");
            run_checked("mount", &["--bind", text(&source), text(&disk)]);
        } else {
            run_checked("mount", &["-t", "tmpfs", "-o", "mode=0755", "tmpfs", text(&disk)]);
        }
        let layer = |kind: &str| {
            let path = disk.join(kind);
            fs::create_dir_all(&path).expect("directory");
            path
        };
        let (upper, work, root) = (layer("upper"), layer("work"), layer("root"));
        let layers = format!(
            "lowerdir={},upperdir={},workdir={}",
            self.tree.display(),
            upper.display(),
            work.display()
        );
        run_checked("mount", &["-t", "overlay", "-o", &layers, "overlay", text(&root)]);
        let address = format!("{NET}.{last}");
        self.prepare(&root, name, &address, login);
        let group = Group::new(&self.machine_name(name), self.runs_pods);
        let process = self.start(name, &root, &group);
        let cable = format!("vb-{}", self.machine_name(name));
        let (name, tree) = (name.to_owned(), self.tree.clone());
        Machine { name, address, login, root, written: upper, tree, cable, process, group }
    }

    fn start(&self, name: &str, root: &Path, group: &Group) -> Child {
        let mut command = self.command("sh");
        let enter = "for door; do shift; [ \"$door\" = -- ] && break; echo $$ >\"$door\"; done; exec \"$@\"";
        command.args(["-ec", enter, "sh"]).args(group.procs_files()).args(["--", "setpriv"]);
        command
            // An orderly end, should the test be killed.
            .args(["--pdeathsig", "TERM", "systemd-nspawn", "--register=no", "--keep-unit", "-q"])
            .args(self.runs_pods.then_some(POD_PRIVILEGES).into_iter().flatten())
            .args([
                "--network-bridge=br0",
                "--boot",
                "-M",
                &self.machine_name(name),
                "-D",
                text(root),
            ]);
        let console = self.dir.path().join(format!("{name}.console"));
        let console = fs::File::options().create(true).append(true).open(console);
        let console = console.expect("a file");
        command.stderr(console.try_clone().expect("a file")).stdout(console);
        command.spawn().expect("systemd-nspawn starts")
    }

    /// Reboots a machine, either cleanly or by cutting its power.
    pub fn reboot(&self, machine: &mut Machine, orderly: bool) {
        if orderly {
            // Ignore the result: the reboot also stops the SSH server.
            self.on(machine, "systemctl reboot");
        } else {
            cut_power(&machine.process);
        }
        self.switch_on(machine);
        self.wait(machine);
    }

    /// Starts a machine again if it has rebooted by itself.
    pub fn finish_reboot(&self, machine: &mut Machine) {
        if machine.process.try_wait().expect("a machine that ran").is_some() {
            self.switch_on(machine);
        }
    }

    /// Starts a machine that is off, without waiting for it to boot.
    pub fn switch_on(&self, machine: &mut Machine) {
        // systemd-nspawn exits on a reboot and leaves the restart to its caller.
        machine.process.wait().expect("a machine that ran");
        machine.process = self.start(&machine.name, &machine.root, &machine.group);
    }

    /// Moves this thread, and the threads that it later spawns, into the machines' network.
    pub fn enter(&self) {
        let path = Path::new("/run/netns").join(&self.name);
        let namespace = fs::File::open(path).expect("a namespace");
        let kind = Some(rustix::thread::LinkNameSpaceType::Network);
        rustix::thread::move_into_link_name_space(namespace.as_fd(), kind).expect("entered");
    }

    /// Writes the machine's identity and login configuration into its root file system.
    fn prepare(&self, root: &Path, name: &str, address: &str, login: Login) {
        write(&root.join("etc/hostname"), &format!("{name}\n"), 0o644);
        // Give each machine a unique ID.
        write(&root.join("etc/machine-id"), &format!("{:032x}\n", rand::random::<u128>()), 0o444);
        // The D-Bus copy of the ID would be the same on all machines.
        let _ = fs::remove_file(root.join("var/lib/dbus/machine-id"));
        write(&root.join("etc/hosts"), &format!("127.0.0.1 localhost\n127.0.1.1 {name}\n"), 0o644);
        let unit = format!(
            "[Unit]\nDefaultDependencies=no\nBefore=network-pre.target ssh.service\n\
             Wants=network-pre.target\n[Service]\nType=oneshot\nRemainAfterExit=yes\n\
             Restart=on-failure\nExecStart=/sbin/ip link set host0 up\n\
             ExecStart=/sbin/ip addr replace {address}/24 dev host0\n\
             ExecStart=/sbin/ip route replace default via {NET}.1\n"
        );
        write(&root.join("etc/systemd/system/address.service"), &unit, 0o644);
        let wants = root.join("etc/systemd/system/multi-user.target.wants");
        std::os::unix::fs::symlink("../address.service", wants.join("address.service"))
            .expect("a link");
        let host_key = root.join("etc/ssh/ssh_host_ed25519_key");
        run_checked("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", text(&host_key)]);
        write(
            &root.join("etc/ssh/sshd_config.d/test.conf"),
            "HostKey /etc/ssh/ssh_host_ed25519_key\nPasswordAuthentication no\n",
            0o644,
        );
        let public = fs::read_to_string(self.key().with_extension("pub")).expect("a key");
        for home in ["root", "home/ops"] {
            let ssh = root.join(home).join(".ssh");
            write(&ssh.join("authorized_keys"), &public, 0o600);
            run_checked(
                "chroot",
                &[
                    text(root),
                    "chown",
                    "-R",
                    "--reference",
                    &format!("/{home}"),
                    &format!("/{home}/.ssh"),
                ],
            );
        }
        let rule = match login {
            Login::Root => "",
            Login::Free => "ops ALL=(ALL:ALL) NOPASSWD: ALL\n",
            Login::Password => "ops ALL=(ALL:ALL) ALL\n",
        };
        write(&root.join("etc/sudoers.d/ops"), rule, 0o440);
        let mut chpasswd = Command::new("chroot");
        chpasswd.arg(root).arg("chpasswd").stdin(Stdio::piped());
        let mut chpasswd = chpasswd.spawn().expect("chpasswd starts");
        let mut input = chpasswd.stdin.take().expect("a pipe");
        writeln!(input, "ops:{}", self.password).expect("written");
        drop(input);
        assert!(chpasswd.wait().expect("chpasswd ends").success());
    }

    /// Runs a shell script on a machine as root, over its SSH server.
    pub fn on(&self, machine: &Machine, script: &str) -> Output {
        self.ssh(&machine.address, script).output().expect("ssh runs")
    }

    /// Returns the command that runs a script as root on any host in the network.
    pub fn ssh(&self, address: &str, script: &str) -> Command {
        let mut ssh = self.command("ssh");
        ssh.arg("-i").arg(self.key()).args(["-F", "none", "-o", "BatchMode=yes"]);
        ssh.args(["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"]);
        ssh.args(["-o", "LogLevel=ERROR", "-o", "ConnectTimeout=20"]);
        // The default, post-quantum key exchange takes most of a short command's CPU time.
        ssh.args(["-o", "KexAlgorithms=curve25519-sha256"]);
        ssh.arg(format!("root@{address}")).arg(script);
        ssh
    }

    /// Like [`Self::on`], but asserts success and returns standard output.
    #[track_caller]
    pub fn must_on(&self, machine: &Machine, script: &str) -> String {
        let output = self.on(machine, script);
        assert!(output.status.success(), "{}: {script}: {}", machine.name, shown(&output));
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    /// Waits until a machine's systemd has started everything.
    #[track_caller]
    pub fn wait(&self, machine: &Machine) {
        wait_for(&format!("{} to boot", machine.name), || {
            let output = self.on(machine, "systemctl is-system-running");
            matches!(output.stdout.as_slice(), b"running\n" | b"degraded\n").then_some(())
        });
    }

    /// Waits until a machine accepts logins. Its boot does not finish while its node waits for a
    /// quorum.
    #[track_caller]
    pub fn wait_for_logins(&self, machine: &Machine) {
        wait_for(&format!("{} to take logins", machine.name), || {
            self.on(machine, "systemctl is-active systemd-user-sessions")
                .status
                .success()
                .then_some(())
        });
    }

    /// Connects or disconnects a machine's network link.
    pub fn cable(&self, machine: &Machine, plugged: bool) {
        let state = if plugged { "up" } else { "down" };
        self.ip(&["link", "set", &machine.cable, state]);
    }
}

/// Kills the machine's init process and thus all its processes, after which systemd-nspawn exits.
/// Killing systemd-nspawn itself would leave them running.
fn cut_power(process: &Child) {
    let id = process.id();
    let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children"));
    for child in children.unwrap_or_default().split_whitespace() {
        if let Some(child) = child.parse().ok().and_then(rustix::process::Pid::from_raw) {
            // The process may have exited already.
            let _ = rustix::process::kill_process(child, rustix::process::Signal::KILL);
        }
    }
}

impl Machine {
    /// Sets the address that the machine has from its next boot on.
    pub fn set_address(&mut self, address: &str) {
        let path = self.root.join("etc/systemd/system/address.service");
        let unit = fs::read_to_string(&path).expect("a unit");
        write(&path, &unit.replace(&format!("{}/", self.address), &format!("{address}/")), 0o644);
        address.clone_into(&mut self.address);
    }

    /// Lets the next boot continue without the address for some `seconds`, as a slow DHCP server does.
    pub fn delay_address(&self, seconds: u32) {
        let path = "etc/systemd/system/address.service.d/late.conf";
        let unit = format!(
            "[Service]\nType=simple\nExecStart=\nExecStart=/bin/sh -ec 'rm -f /{path}; \
             ip link set host0 up; sleep {seconds}; ip addr replace {}/24 dev host0; \
             ip route replace default via {NET}.1'\n",
            self.address
        );
        write(&self.root.join(path), &unit, 0o644);
    }

    fn disk(&self) -> &Path {
        self.written.parent().expect("a directory")
    }

    /// Shrinks the machine's disk, and fills what is left of it.
    pub fn fill_disk(&self) {
        let usage = rustix::fs::statvfs(self.disk()).expect("a file system");
        let size = (usage.f_blocks - usage.f_bfree) * usage.f_frsize + (64 << 20);
        run_checked("mount", &["-o", &format!("remount,size={size}"), text(self.disk())]);
        let mut filler = fs::File::create(self.disk().join("filler")).expect("a file");
        std::io::copy(&mut std::io::repeat(0), &mut filler).expect_err("a full disk");
    }

    /// Undoes [`Self::fill_disk`].
    pub fn free_disk(&self) {
        fs::remove_file(self.disk().join("filler")).expect("a full disk");
        run_checked("mount", &["-o", "remount,size=50%", text(self.disk())]);
    }

    /// Cuts the power and leaves the machine off. Written data survives, even if it was not synced.
    pub fn switch_off(&mut self) {
        cut_power(&self.process);
        self.process.wait().expect("a machine that ran");
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        cut_power(&self.process);
        let _ = self.process.wait();
        let _ = Command::new("umount").arg("--lazy").arg(&self.root).status();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.layers()).status();
        let _ = Command::new("ip").args(["netns", "del", &self.name]).status();
    }
}
