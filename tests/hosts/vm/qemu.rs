//! A virtual machine on the bridge of the test machines. It uses software emulation, which needs no
//! support from the machine that runs the tests.

use std::path::{Path, PathBuf};
use std::process::Child;

use crate::fleet::Fleet;
use crate::machines::NET;
use crate::support::{prerequisites, shown, wait_for};

/// The host name.
pub const NAME: &str = "vm";

const ADDRESS: &str = "10.77.0.31";

/// There is one CPU, because several spin while they wait for each other on a busy machine.
const HARDWARE: &str = "-accel tcg -cpu Westmere -m 3G -nodefaults -display none \
    -drive file=disk.img,format=raw,if=virtio,snapshot=on -kernel rootfs/vmlinuz -initrd rootfs/initrd.img \
    -netdev tap,id=net,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=net \
    -device virtio-rng-pci";

/// A running machine. What it writes survives its reboots, but does not change the image.
pub struct VirtualMachine {
    process: Child,
    console: PathBuf,
}

impl VirtualMachine {
    /// Boots the machine, and adds it to the inventory's `group`. The fleet switches to the program
    /// in `K3SUP_TEST_VM_PROGRAM`, if that is set.
    pub fn boot(fleet: &mut Fleet, group: &'static str, kernel_arguments: &str) -> Self {
        let image = prerequisites::variable("K3SUP_TEST_VM", "the image of `cargo xtask vm`");
        if let Some(program) = std::env::var_os("K3SUP_TEST_VM_PROGRAM") {
            fleet.use_build(program.as_ref());
        }
        fleet.other_hosts.insert(NAME.to_owned(), ADDRESS.to_owned());
        fleet.groups.entry(group).or_default().push(NAME.to_owned());
        let network = &fleet.network;
        network.ip(&["tuntap", "add", "tap0", "mode", "tap"]);
        network.ip(&["link", "set", "tap0", "master", "br0", "up"]);
        let key = std::fs::read_to_string(network.key().with_extension("pub")).unwrap();
        let arguments = format!(
            "root=/dev/vda rw console=ttyS0 mitigations=off no_timer_check cryptomgr.notests net.ifnames=0 \
             systemd.hostname={NAME} ip={ADDRESS}::{NET}.1:255.255.255.0:{NAME}:eth0:off:{NET}.1 \
             systemd.set_credential=\"ssh.authorized_keys.root:{}\" {kernel_arguments}",
            key.trim()
        );
        let console = network.dir.path().join("vm.console");
        let mut qemu = network.command("setpriv");
        qemu.args(["--pdeathsig", "KILL", "qemu-system-x86_64"]).args(HARDWARE.split_whitespace());
        qemu.args(["-append", &arguments, "-serial", &format!("file:{}", console.display())]);
        let mut machine = Self { process: qemu.current_dir(image).spawn().unwrap(), console };
        wait_for("the virtual machine to boot", || {
            assert!(machine.process.try_wait().unwrap().is_none(), "QEMU has ended");
            succeeds(fleet, "systemctl is-system-running --wait || true").then_some(())
        });
        machine
    }
}

impl Drop for VirtualMachine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let console = std::fs::read(&self.console).unwrap_or_default();
            eprintln!(
                "{}",
                String::from_utf8_lossy(&console[console.len().saturating_sub(3000)..])
            );
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns whether a script succeeds on the machine.
pub fn succeeds(fleet: &Fleet, script: &str) -> bool {
    fleet.network.ssh(ADDRESS, script).output().unwrap().status.success()
}

/// Runs a script whose commands must all succeed, and returns standard output.
#[track_caller]
pub fn run(fleet: &Fleet, script: &str) -> String {
    let output = fleet.network.ssh(ADDRESS, &format!("set -e; {script}")).output().unwrap();
    assert!(output.status.success(), "{script}: {}", shown(&output));
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

/// Replaces the machine's program `name` by the one in `dir`.
pub fn install(fleet: &Fleet, dir: &Path, name: &str) {
    let mut ssh = fleet.network.ssh(ADDRESS, &format!("install /dev/stdin /usr/bin/{name}"));
    assert!(ssh.stdin(std::fs::File::open(dir.join(name)).unwrap()).status().unwrap().success());
}
