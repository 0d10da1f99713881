//! Counts what the stores of idle clusters write to block devices, including the file system's journal.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, HOSTS};
use crate::round::{Figures, Tool};
use crate::support::shown;

const SETTLING_TIME: Duration = Duration::from_secs(60);

/// Lazy initialization would count as writes.
const CREATE_DISK: &str = r#"truncate -s 4G "$0"
mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 "$0"
losetup --find --show "$0""#;

/// The name of a loop device with ext4.
struct Disk(String);

impl Disk {
    fn mount(cluster: &Cluster, host: &str, directory: &str) -> Self {
        let image = cluster.file(&format!("{host}.img"));
        let output = Command::new("sh").args(["-ec", CREATE_DISK]).arg(image).output().unwrap();
        assert!(output.status.success(), "{}", shown(&output));
        let disk = Self(String::from_utf8_lossy(&output.stdout).trim().replace("/dev/", ""));
        let numbers = disk.attribute("dev").trim().replace(':', " ");
        let script =
            format!("mknod /dev/store b {numbers} && mount --mkdir /dev/store {directory}");
        cluster.fleet.on(
            host,
            &format!("{script} && chmod 700 {directory} && rmdir {directory}/lost+found"),
        );
        disk
    }

    fn attribute(&self, name: &str) -> String {
        std::fs::read_to_string(format!("/sys/block/{}/{name}", self.0)).unwrap()
    }

    fn written_bytes(&self) -> f64 {
        self.attribute("stat").split_whitespace().nth(6).unwrap().parse::<f64>().unwrap() * 512.0
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The kernel defers this while the device is mounted.
        let _ = Command::new("losetup").args(["--detach", &format!("/dev/{}", self.0)]).status();
    }
}

/// Runs the clusters of all tools at the same time, and returns each round's mean per server.
pub(crate) fn measure(tools: &[Tool], rounds: usize, span: Duration) -> Vec<Vec<Figures>> {
    let start = |tool: &Tool| {
        let cluster = tool.boot();
        let directory =
            if *tool == Tool::Kubeadm { "/var/lib/etcd" } else { "/var/lib/k3sup/server" };
        let disks: Vec<_> =
            HOSTS[..3].iter().map(|it| Disk::mount(&cluster, it.0, directory)).collect();
        tool.create(&cluster);
        (cluster, disks)
    };
    let clusters: Vec<_> = tools.iter().map(start).collect();
    let written = || -> Vec<f64> {
        clusters.iter().map(|it| it.1.iter().map(Disk::written_bytes).sum()).collect()
    };
    sleep(SETTLING_TIME);
    let round = |_| {
        let (before, started_at) = (written(), Instant::now());
        sleep(span);
        let days = started_at.elapsed().as_secs_f64() / 86_400.0;
        let rates =
            written().into_iter().zip(before).map(|(after, before)| (after - before) / 3e9 / days);
        let figures = rates.map(|rate| vec![("The store's writes, GB a day", rate)]).collect();
        eprintln!("{figures:.2?}");
        for (cluster, _) in &clusters {
            assert_eq!(cluster.kubectl("get nodes").matches(" Ready ").count(), 3);
        }
        figures
    };
    (0..rounds).map(round).collect()
}
