use serde_json::json;

use crate::modules::test_host::{TestHost, assert_fields, outline};

#[test]
fn alternatives_arguments() {
    let display = "vi - manual mode\n  link currently points to /a\n  link vi is /bin/vi\n/a - priority 10\n  slave view: /a-view\n/b - priority 20\n";
    let host = TestHost::default().with_command("--display vi", display).with_file("/a", "");
    let view = |path: &str| json!([{"name": "view", "link": "/bin/view", "path": path}]);
    host.assert_plans("alternatives", &[
        (json!({"name": "vi", "path": "/a", "link": "/bin/vi", "subcommands": view("/a-view")}), ""),
        (json!({"name": "vi", "path": "/a", "subcommands": view("/c")}), "--install /bin/vi vi /a 10 --slave /bin/view view /c"),
        (json!({"name": "vi", "path": "/a", "link": "/vi", "priority": 30}), "--install /vi vi /a 30"),
        (json!({"name": "vi", "path": "/b"}), "--set vi /b"),
        (json!({"name": "vi", "path": "/b", "state": "absent"}), "--remove vi /b"),
    ]);
}

#[test]
fn hostname_and_timezone_arguments() {
    let host = TestHost::default().with_file("/usr/share/zoneinfo/Asia/Tokyo", "");
    host.assert_plans(
        "hostname",
        &[
            (json!({"name": "web"}), "write /etc/hostname 644: web\n; hostname web"),
            (json!({"name": "web", "use": "systemd"}), "hostnamectl set-hostname web"),
            (json!({"name": "web", "use": "macos"}), "error: argument `use`"),
        ],
    );
    host.assert_plans(
        "timezone",
        &[
            (json!({"name": "Asia/Tokyo"}), "../usr/share/zoneinfo/Asia/Tokyo"),
            (json!({"hwclock": "local"}), "timedatectl set-local-rtc 1"),
        ],
    );
}

#[test]
fn modprobe_and_sysctl_arguments() {
    let host = TestHost::default()
        .with_file("/proc/modules", "overlay 1 0\n")
        .with_file("/proc/sys/vm/swappiness", "60\n")
        .with_file("/etc/sysctl.conf", "vm.swappiness=60\n");
    host.assert_plans(
        "modprobe",
        &[
            (json!({"name": "overlay"}), ""),
            (json!({"name": "overlay", "state": "absent"}), "modprobe -r overlay"),
            (json!({"name": "dummy", "params": "n=2"}), "modprobe dummy n=2"),
            (
                json!({"name": "overlay", "persistent": "present"}),
                "write /etc/modules-load.d/overlay.conf",
            ),
        ],
    );
    let name = "vm.swappiness";
    host.assert_plans(
        "sysctl",
        &[
            (json!({"name": name, "value": 60}), ""),
            (
                json!({"name": name, "value": 1, "sysctl_file": "/etc/a", "ignoreerrors": true}),
                "vm.swappiness=1\n; sysctl -e -p /etc/a",
            ),
            (
                json!({"name": name, "value": 1, "sysctl_set": true}),
                "sysctl -w vm.swappiness=1; sysctl -p",
            ),
        ],
    );
    let removed = host.plan("sysctl", &json!({"name": name, "state": "absent", "reload": false}));
    assert_eq!(outline(&removed), "write /etc/sysctl.conf 644: ");
}

#[test]
fn mount_arguments() {
    let host = TestHost::default()
        .with_file("/proc/mounts", "/dev/a /data xfs rw 0 0\ntmpfs /scratch tmpfs rw 0 0\n")
        .with_file("/etc/fstab", "/dev/a /data xfs defaults 0 0\n")
        .with_file("/data/", "");
    host.assert_plans("mount", &[
        (json!({"path": "/data", "src": "/dev/a", "fstype": "xfs", "state": "mounted"}), ""),
        (
            json!({"path": "/b", "src": "/dev/b", "fstype": "xfs", "state": "mounted", "opts": "ro", "boot": false, "dump": 1, "passno": 2, "fstab": "/etc/other"}),
            "mount -t xfs -o ro,noauto /dev/b /b; write /etc/other 644: /dev/b /b xfs ro,noauto 1 2\n",
        ),
        (json!({"path": "/data", "state": "remounted", "opts": "ro"}), "mount -o remount,ro /data"),
        (json!({"path": "/data", "state": "absent", "backup": true}), "with backup: ; umount /data; rmdir -- /data"),
        (json!({"path": "/scratch", "state": "absent"}), ""),
        (json!({"path": "/scratch", "src": "tmpfs", "fstype": "tmpfs", "opts": "size=1g", "state": "ephemeral"}), "remount,size=1g /scratch"),
        (json!({"path": "/data", "src": "/dev/b", "fstype": "xfs", "state": "ephemeral"}), "error: /data is mounted from /dev/a"),
    ]);
}

#[test]
fn reboot_arguments_and_results() {
    let host = TestHost::default()
        .with_file("/proc/sys/kernel/random/boot_id", "one\n")
        .with_file("/opt/bin/shutdown", "")
        .with_command("boot_id", "one\n")
        .with_command("uptime -s", "Monday\n");
    host.assert_plans(
        "reboot",
        &[
            (json!({"msg": "Back soon", "pre_reboot_delay": 9}), " 9 shutdown -r now 'Back soon'"),
            (
                json!({"search_paths": ["/sbin", "/opt/bin"], "pre_reboot_delay_sec": 9}),
                " 9 /opt/bin/shutdown -r now",
            ),
            (json!({"search_paths": "/sbin"}), "error: cannot find `shutdown`"),
            (json!({"reboot_command": "systemctl kexec"}), " 1 systemctl kexec;"),
            (json!({"boot_time_command": "uptime -s"}), "Rebooted { boot: \"Monday\" }"),
            (json!({"boot_time_command": "false"}), "error: cannot detect a reboot"),
            (json!({"test_command": "kubectl version"}), "`kubectl version` to succeed"),
            (json!({"post_reboot_delay": 7}), "delay_ms: 7000"),
            (json!({"post_reboot_delay_sec": 7}), "delay_ms: 7000"),
            (json!({"reboot_timeout": 8}), "timeout_ms: 8000"),
            (json!({"reboot_timeout_sec": 8}), "timeout_ms: 8000"),
            (json!({"connect_timeout": 45}), "timeout_ms: 45000"),
            (json!({"connect_timeout_sec": 45}), "timeout_ms: 45000"),
        ],
    );
    assert_fields(
        &host.result("reboot", &json!({}), &[]),
        &json!({"rebooted": true, "elapsed": 0}),
    );
}

#[test]
fn selinux_arguments_and_results() {
    let host = TestHost::default()
        .with_file("/etc/se", "SELINUX=enforcing\n")
        .with_file("/sys/fs/selinux/enforce", "1")
        .with_command("getsebool nfs", "nfs --> on\n")
        .with_command("semanage", "nfs (on , off) NFS\nftp (off , off) FTP\n");
    let args = json!({"state": "disabled", "policy": "mls", "configfile": "/etc/se"});
    host.assert_plans(
        "selinux",
        &[(args.clone(), "SELINUX=disabled\nSELINUXTYPE=mls\n; setenforce 0")],
    );
    let result = host.result("selinux", &args, &[]);
    assert_fields(
        &result,
        &json!({"state": "disabled", "policy": "mls", "configfile": "/etc/se", "reboot_required": true}),
    );
    assert!(result["msg"].as_str().unwrap().contains("SELinux is enforcing"));
    host.assert_plans("seboolean", &[
        (json!({"name": "nfs", "state": true}), ""),
        (json!({"name": "nfs", "state": true, "persistent": true}), "setsebool -P nfs on"),
        (json!({"name": "ftp", "state": true}), "error: SELinux is disabled"),
        (json!({"name": "ftp", "state": true, "persistent": true, "ignore_selinux_state": true}), "--modify --noreload --on ftp"),
    ]);
}
