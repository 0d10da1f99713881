//! Builds the disk of the virtual machine in `tests/hosts/vm`.

use std::path::{Path, PathBuf};

use anyhow::Result;
use xshell::{Shell, cmd};

use super::{apt, host_image};
use crate::process::CmdExt;
use crate::workspace;

/// The programs that build and run the machine, with their packages.
const PROGRAMS: [(&str, &str); 3] = [
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("debootstrap", "debootstrap"),
    ("mke2fs", "e2fsprogs"),
];

const PACKAGES: &str = "systemd systemd-sysv dbus libpam-systemd udev kmod openssh-server sudo \
    iproute2 procps ca-certificates apparmor initramfs-tools zstd linux-image-cloud-amd64 ufw \
    docker.io docker-cli busybox-static curl selinux-basics selinux-policy-default";

/// Debian's policy does not let these services use the credentials through which the tests configure the machine.
const PERMISSIVE: &str =
    "(typepermissive systemd_tmpfiles_t)\n(typepermissive systemd_networkd_t)\n";

/// Returns `target/vm`, which has `disk.img`, and the kernel in `rootfs`. After a change to the
/// recipe, remove the directory.
pub(crate) fn install(sh: &Shell) -> Result<PathBuf> {
    apt::provide(sh, &PROGRAMS)?;
    let dir = workspace::target_dir(sh, "vm")?;
    if dir.join("disk.img").exists() {
        return Ok(dir);
    }
    let root = workspace::empty_target_dir(sh, "vm")?.join("rootfs");
    cmd!(sh, "debootstrap --variant=minbase trixie {root} http://deb.debian.org/debian")
        .run_to_stderr()?;
    host_image::add_packages(sh, &root, &PACKAGES.split(' ').collect::<Vec<_>>())?;
    host_image::cache_packages(sh, &root, &["containernetworking-plugins", "keepalived"])?;
    // This comes last, because names no longer resolve in the tree afterwards.
    host_image::add_packages(sh, &root, &["systemd-resolved"])?;
    cmd!(sh, "chroot {root} systemctl enable systemd-networkd").run_to_stderr()?;
    cmd!(sh, "chroot {root} systemctl mask apt-daily.timer apt-daily-upgrade.timer")
        .run_to_stderr()?;
    sh.write_file(root.join("etc/hosts"), "127.0.0.1 localhost\n127.0.1.1 vm\n")?;
    prepare_selinux(sh, &root)?;
    cmd!(sh, "mke2fs -q -t ext4 -d {root} {dir}/disk.part 10G").run_to_stderr()?;
    std::fs::rename(dir.join("disk.part"), dir.join("disk.img"))?;
    Ok(dir)
}

/// Labels the files. SELinux stays off unless the kernel gets `security=selinux`.
fn prepare_selinux(sh: &Shell, root: &Path) -> Result<()> {
    sh.write_file(root.join("root/tests.cil"), PERMISSIVE)?;
    cmd!(sh, "chroot {root} semodule --noreload --install /root/tests.cil").run_to_stderr()?;
    let contexts = "/etc/selinux/default/contexts/files/file_contexts";
    cmd!(sh, "chroot {root} setfiles -m -F {contexts} /").run_to_stderr()?;
    Ok(())
}
