//! The boot table: all hosts lose power and boot with something wrong, and no command is run.
//!
//! The rows for a wrong clock are in `vm::clock`: these machines share the kernel's, and Kubernetes ignores libfaketime.

mod services;

use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

use self::services::Services;
use super::cluster::{Cluster, HOSTS, WEB, application};
use super::virtual_ip;
use super::volumes::{
    Store, TWO_HOSTS, advised, apply, configure, describe, expect, host_volume, writer,
};
use crate::pods::IMAGE;
use crate::support::kubernetes::VERSION;
use crate::support::seed::Random;
use crate::support::{shown, wait_for};

const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

/// How long a cause lasts. It is enough for a node that ignores it to start its pods.
const DELAY_SECONDS: u32 = 30;

const CREATE_BUDGET: &str =
    "-n shop create poddisruptionbudget files --selector=app=files --min-available=1";

const CORDONED_NODES: &str =
    "get nodes -o jsonpath={.items[?(@.spec.unschedulable)].metadata.name}";

/// A cluster of three servers with a virtual IP, backups, and an application whose volume is on `server1`.
pub struct Site {
    cluster: Cluster,
    stores: [Store; 2],
    services: Services,
    files: String,
}

/// Something that is wrong or late at a boot.
struct Cause {
    name: &'static str,
    /// Acts while all hosts are off.
    begin: fn(&mut Site),
    /// The hosts that stay off with it.
    off: &'static [&'static str],
    /// Whether those hosts boot when it ends. Otherwise the cluster must return without them.
    do_they_return: bool,
    /// Waits until the cluster has met it. It lasts until then, unless another cause is in the way.
    symptom: Option<fn(&Site)>,
    end: fn(&mut Site),
    /// What `doctor` says while it lasts, if that is tested. `doctor` changes nothing.
    diagnosis: &'static str,
}

const NOTHING: Cause = Cause {
    name: "",
    begin: |_| {},
    off: &[],
    do_they_return: true,
    symptom: None,
    end: |_| {},
    diagnosis: "",
};

const DATA_DISK: Cause = Cause {
    name: "a late data disk",
    begin: |site| site.plug("server2", false),
    end: |site| site.plug("server2", true),
    diagnosis: "its node waits for /var/lib/",
    ..NOTHING
};

const VOLUME_DISK: Cause = Cause {
    name: "a late disk of a volume, with a mount unit and behind a link",
    begin: |site| site.plug("server1", false),
    end: |site| site.plug("server1", true),
    diagnosis: "its node waits for /mnt/usb",
    ..NOTHING
};

const SNAPSHOT_DISK: Cause = Cause {
    name: "a late disk of the snapshots",
    begin: |site| site.plug("server3", false),
    end: |site| site.plug("server3", true),
    diagnosis: "/mnt/backup is not mounted",
    ..NOTHING
};

/// The test's power cuts lose no writes, so this empties the files that a real one may leave empty.
const UNSYNCED_FILES: Cause = Cause {
    name: "empty files of the pod network",
    begin: |site| {
        let results = site.cluster.fleet.machine("server1").root.join("var/lib/cni/results");
        let files = std::fs::read_dir(results).unwrap();
        assert!(files.map(|it| std::fs::write(it.unwrap().path(), "").unwrap()).count() > 0);
    },
    ..NOTHING
};

/// Only the built-in node repairs this cause and the next.
const DAMAGED_CHECKPOINTS: Cause = Cause {
    name: "damaged checkpoints of the kubelet",
    begin: |site| {
        for name in ["cpu_manager_state", "memory_manager_state"] {
            site.fill_with_zeros(&format!("var/lib/kubelet/{name}"), 0);
        }
    },
    ..NOTHING
};

/// The first two pages of the database say where the others are.
const DAMAGED_DATABASE: Cause = Cause {
    name: "a damaged database of containerd",
    begin: |site| {
        let path = "var/lib/k3sup/agent/containerd/io.containerd.metadata.v1.bolt/meta.db";
        site.fill_with_zeros(path, 2 * 4096);
    },
    ..NOTHING
};

const CAUSES: &[Cause] = &[
    UNSYNCED_FILES,
    DATA_DISK,
    VOLUME_DISK,
    SNAPSHOT_DISK,
    Cause {
        name: "late addresses",
        begin: |site| site.cluster.fleet.machines().for_each(|it| it.delay_address(DELAY_SECONDS)),
        ..NOTHING
    },
    Cause {
        name: "a late S3",
        begin: |site| site.signal_stores(Signal::STOP),
        end: |site| site.signal_stores(Signal::CONT),
        ..NOTHING
    },
    Cause { name: "the last server first", off: &["server1", "server2"], ..NOTHING },
    Cause { name: "a server that stays off", off: &["server3"], do_they_return: false, ..NOTHING },
];

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn a_cluster_returns_by_itself_after_a_power_cut_and_after_stop() {
    let site = &mut Site::create(built_in(), false);
    crate::scenarios![
        site.boot_during_a_drain(&[&DATA_DISK, &VOLUME_DISK, &SNAPSHOT_DISK]),
        site.boot_with(&[&UNSYNCED_FILES, &DAMAGED_CHECKPOINTS]),
        site.boot_with_a_damaged_database(),
        site.stop_and_return(),
        site.start_fails_until_the_application_returns(),
        site.stop_without_an_api(),
    ];
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn soak_the_boot_table() {
    Site::new(built_in()).run_table();
}

/// No node starts by itself without its settings. The agent then needs the server's API for its repair.
#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn up_repairs_a_cluster_whose_configurations_are_empty() {
    let mut cluster = Cluster::boot(VERSION, &TWO_HOSTS);
    fs::write(cluster.file("web.yaml"), application("web", WEB, 2).to_string()).unwrap();
    cluster.ok("up", &[]);
    for (host, ..) in TWO_HOSTS {
        cluster.fleet.on(host, "test -s /etc/k3sup/config.yaml && : >/etc/k3sup/config.yaml");
        cluster.fleet.reboot(host, false);
    }
    wait_for("the verdict", || {
        let (code, text) = cluster.run("status", &[]);
        (code == Some(1) && text.contains("is down: no API server is ready")).then_some(())
    });
    cluster.ok("up", &[]);
    cluster.wait_for_replicas("web", "2");
    wait_for("the Service", || cluster.is_serving("agent1", WEB).then_some(()));
}

/// The firewall has saved the rules of earlier pods, as `iptables-persistent` does when it is installed.
#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn services_and_host_ports_outlast_restored_firewall_rules() {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..1]);
    let mut web = application("web", WEB, 1);
    web["items"][0]["spec"]["template"]["spec"]["containers"][0]["ports"] =
        json!([{ "containerPort": 8080, "hostPort": 8088 }]);
    fs::write(cluster.file("web.yaml"), web.to_string()).unwrap();
    cluster.ok("up", &[]);
    let wait_for_calls = |address: &str| {
        wait_for(address, || cluster.is_serving("server1", address).then_some(()));
    };
    let replace_pod = || {
        cluster.kubectl("delete pod -l app=web");
        cluster.kubectl("rollout status deployment/web");
    };
    cluster.fleet.on("server1", "iptables-save -t nat >/root/rules");
    replace_pod();
    wait_for_calls(WEB);
    cluster.fleet.on("server1", "iptables-restore /root/rules");
    wait_for_calls(WEB);
    replace_pod();
    wait_for_calls("10.77.0.11:8088");
}

/// The source of a bind mount is empty until a service has imported its pool, and a modem takes the default route.
#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn a_node_waits_for_a_storage_pool_and_starts_beside_a_modem() {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..1]);
    cluster.fleet.on(
        "server1",
        "set -e; mkdir /srv/disks /srv/pool /mnt/files; echo kept >/srv/disks/index.html
        printf '%s\\n' '[Unit]' DefaultDependencies=no '[Service]' Type=oneshot RemainAfterExit=yes \\
            'ExecStart=/bin/sh -c \"sleep 20; mount --bind /srv/disks /srv/pool\"' >/etc/systemd/system/pool.service
        echo /srv/pool /mnt/files none bind,nofail,x-systemd.requires=pool.service 0 0 >>/etc/fstab
        systemctl daemon-reload; systemctl start /mnt/files",
    );
    let mut web = application("web", WEB, 1);
    let pod = &mut web["items"][0]["spec"]["template"]["spec"];
    pod["volumes"] = json!([{ "name": "files", "hostPath": { "path": "/mnt/files" } }]);
    pod["containers"][0]["volumeMounts"] = json!([{ "name": "files", "mountPath": "/files" }]);
    fs::write(cluster.file("web.yaml"), web.to_string()).unwrap();
    cluster.ok("up", &[]);
    cluster.fleet.reboot("server1", false);
    let files = wait_for("the pod", || {
        Some(cluster.try_kubectl("exec deployment/web -- /busybox ls /files"))
            .filter(|it| it.status.success())
    });
    assert_eq!(String::from_utf8_lossy(&files.stdout).trim(), "index.html");

    cluster.ok("stop", &["--yes"]);
    cluster.fleet.on(
        "server1",
        "set -e; ip link add lte0 type veth peer name modem; ip address add 192.168.8.100/24 dev lte0
        ip link set lte0 up; ip link set modem up; ip route replace default via 192.168.8.1",
    );
    cluster.ok("start", &[]);
    assert!(cluster.is_serving("server1", WEB));
    expect(&mut cluster, "status", 0, "is healthy");
    expect(&mut cluster, "stop --yes", 0, "the current state is saved");
}

/// A `stop` that is killed leaves its cordons, although the nodes keep running.
#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn the_advice_after_an_interrupted_stop_resumes_the_applications() {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..1]);
    fs::write(cluster.file("web.yaml"), application("web", WEB, 1).to_string()).unwrap();
    cluster.ok("up", &[]);
    let fleet = &cluster.fleet;
    let mut stop = fleet.command(&["stop", "--yes", "-i", &fleet.inventory()]);
    let mut stop = stop.stdout(Stdio::null()).spawn().unwrap();
    cluster.wait_for_output(
        "get pods -l app=web --field-selector=status.phase=Pending -o jsonpath={..labels.app}",
        "web",
    );
    stop.kill().unwrap();
    stop.wait().unwrap();
    cluster.wait_for_output("get pods -l app=web -o jsonpath={..status.phase}", "Pending");
    let report = cluster.run("doctor", &[]).1;
    assert!(report.contains("still cordoned by `stop`"), "{report}");
    let advice = advised(&report, "now: ");
    cluster.ok(advice.split(" -i ").next().unwrap(), &[]);
    assert_eq!(cluster.kubectl(CORDONED_NODES), "");
    assert!(cluster.is_serving("server1", WEB));
}

fn built_in() -> Cluster {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..3]);
    cluster.fleet.common =
        cluster.fleet.common.replace("[web.yaml]", "[]").replace("doctor_image", "#");
    cluster
}

/// Returns a pod that `stop` does not delete, and that still needs its sidecar two seconds after SIGTERM.
fn pod_with_a_sidecar() -> Json {
    let script = |start: &str, end: &str| {
        json!(["sh", "-c", format!("{start}; trap '{end}; exit' TERM; sleep 9999 & wait")])
    };
    let sidecar = script("httpd -p 9000 -h /", ":");
    let main = script(
        ":",
        "sleep 2; wget -O /data/page 127.0.0.1:9000 && test -e /data/hook && echo >/data/flushed",
    );
    let hook = json!({ "preStop": { "exec": { "command": ["sh", "-c", "echo >/data/hook"] } } });
    let mount = json!({ "name": "data", "mountPath": "/data" });
    let spec = json!({
        "nodeName": "server2",
        "initContainers": [{ "name": "proxy", "image": IMAGE, "command": sidecar, "restartPolicy": "Always" }],
        "containers": [{ "name": "main", "image": IMAGE, "command": main, "volumeMounts": [mount], "lifecycle": hook }],
        "volumes": [{ "name": "data", "hostPath": { "path": "/srv/flusher", "type": "DirectoryOrCreate" } }],
    });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "flusher" }, "spec": spec })
}

impl Site {
    /// Creates the cluster on three empty servers, with all that the table needs.
    pub fn new(cluster: Cluster) -> Self {
        Self::create(cluster, true)
    }

    fn create(mut cluster: Cluster, has_services: bool) -> Self {
        // systemd would create a missing source of a bind mount, but not the target of a link.
        let disk = "mkdir /srv/disk; ln -s /srv/disk /srv/port";
        let data = if cluster.fleet.common.contains("k3s_binary") { "rancher" } else { "k3sup" };
        let with_unit = format!(
            "{disk}; ln -s /mnt/usb /srv/link
            printf '%s\\n' '[Mount]' What=/srv/port Where=/mnt/usb Options=bind '[Install]' WantedBy=multi-user.target \\
                >/etc/systemd/system/mnt-usb.mount
            systemctl enable --now mnt-usb.mount"
        );
        let with_fstab = format!(
            "{disk}; mkdir -p /var/lib/{data}
            echo '/srv/port /var/lib/{data} none bind,nofail 0 0' >>/etc/fstab; mount /var/lib/{data}"
        );
        cluster.fleet.on("server1", &with_unit);
        cluster.fleet.on("server2", &with_fstab);
        let for_snapshots = format!(
            "{disk}; mkdir /mnt/backup
            echo '/srv/port /mnt/backup none bind,nofail 0 0' >>/etc/fstab; mount /mnt/backup"
        );
        cluster.fleet.on("server3", &for_snapshots);
        let snapshots = r#"config: {"etcd-snapshot-dir":"/mnt/backup/snapshots","#;
        cluster.fleet.common = cluster.fleet.common.replacen("config: {", snapshots, 1);
        let stores = configure(&mut cluster);
        let services =
            if has_services { Services::start(&mut cluster) } else { Services::default() };
        virtual_ip::configure(&mut cluster);
        cluster.ok("up", &[]);

        let [mut claim, mut deployment] = writer("");
        // A scheduled backup would add its dump to the files.
        claim["metadata"]["annotations"] = json!({});
        let pod = &mut deployment["spec"]["template"]["spec"];
        pod["nodeSelector"]["kubernetes.io/hostname"] = json!("server1");
        pod["terminationGracePeriodSeconds"] = json!(3);
        let hook = json!({ "exec": { "command": ["sh", "-c", "echo >/data/.ended"] } });
        pod["containers"][0]["lifecycle"] = json!({ "preStop": hook });
        cluster.kubectl("create namespace shop");
        apply(&cluster, &[host_volume("files", "server1", "/srv/link/files"), claim, deployment]);
        cluster.kubectl(CREATE_BUDGET);
        if has_services {
            services::deploy(&cluster);
        }
        let files = wait_for("the files", || {
            Some(describe(&cluster, "shop")).filter(|it| it.contains("rows 999"))
        });
        // The volume is newer than the first run.
        cluster.ok("up", &[]);
        // Another spelling is still the same disk.
        cluster.fleet.on("server2", "sed -i 's# none bind#/&#' /etc/fstab");
        Self { cluster, stores, services, files }
    }

    /// Stops and updates the cluster. Then boots it with each cause, and with two seeded pairs.
    pub fn run_table(&mut self) {
        crate::scenarios![
            self.stop_and_return(),
            self.start_fails_until_the_application_returns(),
            self.stop_keeps_a_pod_that_would_not_be_replaced(),
            self.stop_keeps_a_pod_that_is_older_than_a_limit_range(),
            self.stop_a_slow_application(),
            self.update_the_system(),
            self.stop_without_a_host(),
            self.stop_and_return_without_a_host(),
            self.boot_with_each(CAUSES),
            self.boot_during_a_drain(&[]),
            // These two concern different hosts, so neither hides the other.
            self.boot_with(&[&services::REGISTRY, &services::NAS]),
            self.boot_with(&[&services::NAME_SERVER]),
            self.boot_with_pairs(),
            self.boot_with(&[&services::NAS_UNIT]),
        ];
    }

    fn boot_with_each(&mut self, causes: &[Cause]) {
        for cause in causes {
            self.boot_with(&[cause]);
        }
    }

    /// The control node loses power too, after its `reboot` has evicted the application that fits only on `server1`.
    fn boot_during_a_drain(&mut self, causes: &[&Cause]) {
        self.cluster.kubectl("-n shop delete poddisruptionbudget files");
        let fleet = &self.cluster.fleet;
        let mut reboot = fleet.command(&["reboot", "server1", "--yes", "-i", &fleet.inventory()]);
        let mut reboot = reboot.stdout(Stdio::null()).spawn().unwrap();
        self.cluster.wait_for_output(
            "-n shop get pods -l app=files --field-selector=status.phase=Pending -o jsonpath={..labels.app}",
            "files",
        );
        reboot.kill().unwrap();
        reboot.wait().unwrap();
        self.boot_with(causes);
        assert_eq!(self.cluster.kubectl(CORDONED_NODES), "");
        self.cluster.kubectl(CREATE_BUDGET);
    }

    fn boot_with_a_damaged_database(&mut self) {
        self.boot_with(&[&DAMAGED_DATABASE]);
        let advice = "delete /var/lib/k3sup/agent/containerd/damaged";
        let report = self.cluster.run("doctor", &[]).1;
        assert!(report.contains(advice), "{report}");
        self.cluster.fleet.on("server1", &advice.replace("delete", "rm -r"));
        wait_for("the warning to end", || {
            (!self.cluster.run("doctor", &[]).1.contains(advice)).then_some(())
        });
    }

    /// Overwrites a file of `server1` from the offset `start` on, as an SD card may at a power cut.
    fn fill_with_zeros(&self, path: &str, start: usize) {
        let path = self.cluster.fleet.machine("server1").root.join(path);
        let mut bytes = fs::read(&path).unwrap();
        bytes[start..].fill(0);
        fs::write(path, bytes).unwrap();
    }

    fn boot_with_pairs(&mut self) {
        let outside = [services::NAME_SERVER, services::REGISTRY, services::NAS];
        let all: Vec<&Cause> = CAUSES.iter().chain(&outside).collect();
        let mut random = Random::new();
        for _ in 0..2 {
            let mut index = |limit: usize| usize::try_from(random.below(limit as u64)).unwrap();
            let first = index(all.len());
            let second = (first + 1 + index(all.len() - 1)) % all.len();
            self.boot_with(&[all[first], all[second]]);
        }
    }

    /// The application needs 28 s to end, which the first `stop` does not give it.
    fn stop_a_slow_application(&mut self) {
        let script = "trap 'sleep 28; exit' TERM; while :; do sleep 1; done";
        self.cluster
            .kubectl(&format!("create deployment slow --image={IMAGE} -- sh -c \"{script}\""));
        self.cluster.kubectl("rollout status deployment slow");
        expect(&mut self.cluster, "stop --yes -e stop_timeout=5", 0, "raise `stop_timeout`");
        self.cluster.ok("start", &[]);
        let output = self.cluster.ok("stop", &["--yes", "-e", "stop_timeout=60"]);
        assert!(!output.contains("were killed"), "{output}");
        self.assert_stopped_gracefully();
        self.cluster.ok("start", &[]);
        self.cluster.kubectl("delete deployment slow --wait=false");
    }

    /// Replaces a program that `server3` runs, as an unattended upgrade does.
    fn update_the_system(&mut self) {
        let replace =
            "mkdir -p /etc/needrestart/conf.d; cd /usr/sbin; cp keepalived new; mv new keepalived";
        self.cluster.fleet.on("server3", replace);
        self.cluster.ok("up", &[]);
        let exempts = r#"do "/etc/needrestart/conf.d/k3sup.conf"; ($re) = keys %{$nrconf{override_rc}};
            print join " ", grep /$re/, qw(k3s.service k3sup-vip.service ssh.service)"#;
        let exempted = self.cluster.fleet.on("server3", &format!("perl -e '{exempts}'"));
        assert_eq!(exempted, "k3s.service k3sup-vip.service");
        let report = self.cluster.run("doctor", &[]).1;
        assert!(report.contains("such as /usr/sbin/keepalived"), "{report}");
        let advice = advised(&report, "k3sup-rs restart");
        expect(
            &mut self.cluster,
            &format!("{} --yes", advice.split(" -i ").next().unwrap()),
            0,
            "Restarted 1 host",
        );
        assert!(!self.cluster.run("doctor", &[]).1.contains("an update has replaced"));
    }

    /// A host is off during `stop`, and `up` starts the cluster instead of `start`.
    fn stop_without_a_host(&mut self) {
        self.cluster.fleet.switch_off("server3");
        // `Cluster::run` would switch the host on again.
        let fleet = &self.cluster.fleet;
        let output =
            fleet.run(&["stop", "--yes", "-e", "stop_timeout=10", "-i", &fleet.inventory()]);
        assert_eq!(output.status.code(), Some(4), "{}", shown(&output));
        self.assert_stopped_gracefully();
        self.cluster.fleet.switch_on("server3");
        self.cluster.fleet.network.wait_for_logins(self.cluster.fleet.machine("server3"));
        self.cluster.ok("up", &[]);
        // The status of the Deployment follows only once the controllers have elected a leader.
        self.cluster.kubectl("-n shop wait --for=condition=Ready --timeout=0 pod -l app=files");
        self.cluster.wait_for_replicas("files -n shop", "1");
        self.wait_until_serving();
    }

    /// No pod may be assigned to a node that only looks Ready.
    fn stop_and_return_without_a_host(&mut self) {
        self.cluster.kubectl("uncordon server3");
        self.cluster.fleet.ok("stop", &["--power-off", "--yes", "-e", "stop_timeout=10"]);
        for host in &SERVERS[..2] {
            self.cluster.fleet.switch_on(host);
        }
        self.wait_until_serving();
        let taints = self.cluster.kubectl("get node server3 -o jsonpath={.spec.taints[*].key}");
        assert!(taints.contains("unreachable"), "the cordons were lifted too early: {taints}");
        self.cluster.fleet.switch_on("server3");
        self.cluster.fleet.network.wait_for_logins(self.cluster.fleet.machine("server3"));
        self.cluster.ok("start", &[]);
    }

    fn plug(&self, host: &str, is_plugged: bool) {
        let root = &self.cluster.fleet.machine(host).root;
        let mut paths = ["srv/disk", "srv/unplugged"].map(|it| root.join(it));
        if is_plugged {
            paths.reverse();
            // Outside the machine, the mount point shows the directory below it.
            let below: &[&str] = match host {
                "server1" => &["mnt/usb/files"],
                "server2" => &["var/lib/k3sup/server", "var/lib/rancher/k3s"],
                _ => &["mnt/backup/snapshots"],
            };
            assert!(
                below.iter().all(|it| !root.join(it).exists()),
                "{host} has started without its disk"
            );
        }
        fs::rename(&paths[0], &paths[1]).unwrap();
    }

    fn signal_stores(&self, signal: Signal) {
        for store in &self.stores {
            kill_process(Pid::from_child(&store.0), signal).unwrap();
        }
    }

    fn boot_with(&mut self, causes: &[&Cause]) {
        for host in SERVERS {
            self.cluster.fleet.switch_off(host);
        }
        for cause in causes {
            (cause.begin)(self);
        }
        let holder = |host: &str| causes.iter().find(|it| it.off.contains(&host));
        let switch_on = |site: &mut Self, is_due: &dyn Fn(Option<bool>) -> bool| {
            for host in
                SERVERS.into_iter().filter(|it| is_due(holder(it).map(|it| it.do_they_return)))
            {
                site.cluster.fleet.switch_on(host);
            }
        };
        switch_on(self, &|returns| returns.is_none());
        let booted_at = Instant::now();
        if causes.iter().all(|it| !it.diagnosis.is_empty()) {
            self.check_diagnosis(causes);
        }
        let symptoms: Option<Vec<_>> = causes.iter().map(|it| it.symptom).collect();
        for symptom in symptoms.unwrap_or_default() {
            symptom(self);
        }
        let delay = Duration::from_secs(DELAY_SECONDS.into());
        std::thread::sleep(delay.saturating_sub(booted_at.elapsed()));
        for cause in causes {
            (cause.end)(self);
        }
        switch_on(self, &|returns| returns == Some(true));
        let (ended_at, end) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap());
        self.wait_until_serving();
        let names: Vec<_> = causes.iter().map(|it| it.name).collect();
        eprintln!("boot with {}: serving {:.0?} later", names.join(" and "), ended_at.elapsed());
        if self.services.are_running() {
            services::wait_until_used(&self.cluster, end);
        }
        switch_on(self, &|returns| returns == Some(false));
        self.wait_for_services();
    }

    fn check_diagnosis(&self, causes: &[&Cause]) {
        let fleet = &self.cluster.fleet;
        for machine in fleet.machines() {
            fleet.network.wait_for_logins(machine);
        }
        let report = shown(&fleet.run(&["doctor", "-i", &fleet.inventory()]));
        assert!(causes.iter().all(|it| report.contains(it.diagnosis)), "{report}");
        assert!(!report.contains("k3sup-rs replace"), "{report}");
    }

    fn wait_until_serving(&self) {
        virtual_ip::serves_kubectl(&self.cluster);
        assert_eq!(describe(&self.cluster, "shop"), self.files);
    }

    fn wait_for_services(&self) {
        let fleet = &self.cluster.fleet;
        wait_for("the disk of the snapshots", || {
            let test = fleet.network.on(fleet.machine("server3"), "test -d /mnt/backup/snapshots");
            test.status.success().then_some(())
        });
        for machine in fleet.machines() {
            wait_for("keepalived and the backups", || {
                let states =
                    fleet.network.on(machine, "systemctl is-active k3sup-vip k3sup-volumes");
                (states.stdout == b"active\nactive\n").then_some(())
            });
        }
    }

    fn assert_stopped_gracefully(&self) {
        let hook_has_run = self.cluster.fleet.machine("server1").root.join("srv/disk/files/.ended");
        fs::remove_file(hook_has_run).unwrap();
    }

    fn start_fails_until_the_application_returns(&mut self) {
        let impatient = "start -e drain_ready_timeout=3";
        let create_settings = "create configmap settings --from-literal=a=b";
        let mut forgetful = application("forgetful", "10.43.0.99", 1)["items"][0].take();
        let container = &mut forgetful["spec"]["template"]["spec"]["containers"][0];
        container["envFrom"] = json!([{ "configMapRef": { "name": "settings" } }]);
        self.cluster.kubectl(create_settings);
        apply(&self.cluster, &[forgetful, pod_with_a_sidecar()]);
        self.cluster.kubectl("wait --for=condition=Ready --timeout=120s pod/flusher");
        self.cluster.wait_for_replicas("forgetful", "1");
        self.cluster.kubectl("delete configmap settings");
        // The other application would have no node for its next pod, so it keeps the one that it has.
        self.cluster.kubectl("taint node server1 broken:NoSchedule");
        self.cluster.ok("stop", &["--yes", "-e", "stop_timeout=10"]);
        self.cluster.fleet.on("server2", "test -e /srv/flusher/flushed");
        for _ in 0..2 {
            expect(&mut self.cluster, impatient, 2, "default/forgetful");
        }
        self.cluster.kubectl(create_settings);
        self.cluster.ok("start", &[]);
        assert_eq!(describe(&self.cluster, "shop"), self.files);
        self.cluster.kubectl("taint node server1 broken-");
        self.cluster
            .kubectl("delete deployment/forgetful configmap/settings pod/flusher --wait=false");
        assert!(!self.cluster.kubectl("get nodes -o yaml").contains("k3sup-rs/unreturned"));
    }

    fn stop_keeps_a_pod_that_would_not_be_replaced(&mut self) {
        let webhook = json!({
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "MutatingWebhookConfiguration",
            "metadata": { "name": "leftover" },
            "webhooks": [{
                "name": "leftover.k3sup.test",
                "admissionReviewVersions": ["v1"],
                "sideEffects": "None",
                "clientConfig": { "service": { "namespace": "shop", "name": "gone" } },
                "rules": [{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"] }],
            }],
        });
        apply(&self.cluster, &[webhook]);
        expect(&mut self.cluster, "stop --yes -e stop_timeout=5", 0, "failed calling webhook");
        self.cluster.ok("start", &["-e", "drain_ready_timeout=30"]);
        self.wait_until_serving();
        self.cluster.kubectl("delete mutatingwebhookconfiguration leftover");
    }

    fn stop_keeps_a_pod_that_is_older_than_a_limit_range(&mut self) {
        let limits = json!([{ "type": "Container", "defaultRequest": { "memory": "1Ti" } }]);
        let metadata = json!({ "namespace": "shop", "name": "huge" });
        let range = json!({ "apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": { "limits": limits } });
        apply(&self.cluster, &[range]);
        expect(&mut self.cluster, "stop --yes -e stop_timeout=5", 0, "other requests or limits");
        self.cluster.ok("start", &["-e", "drain_ready_timeout=30"]);
        self.wait_until_serving();
        self.cluster.kubectl("-n shop delete limitrange huge");
    }

    fn stop_without_an_api(&mut self) {
        let fleet = &self.cluster.fleet;
        let boot_without_the_disk = "umount /mnt/backup; mv /srv/disk /srv/unplugged; rm /run/k3sup-mounts-passed; systemctl restart k3sup";
        fleet.on("server3", boot_without_the_disk);
        for host in &SERVERS[1..] {
            fleet.on(host, "systemctl stop k3sup");
        }
        wait_for("the loss of the API", || {
            let status = shown(&fleet.run(&["status", "-i", &fleet.inventory()]));
            status.contains("no leader").then_some(())
        });
        let attempts = "systemctl is-active k3sup-mount-snapshots || true";
        assert_eq!(fleet.on("server3", attempts), "active");
        let (code, output) = self.cluster.run("stop", &["--yes", "-e", "stop_timeout=1"]);
        assert_eq!(code, Some(2), "{output}");
        for text in ["the applications were not stopped before their nodes", "were killed"] {
            assert!(output.contains(text), "{output}");
        }
        assert_eq!(self.cluster.fleet.on("server3", attempts), "inactive");
        expect(&mut self.cluster, "stop --yes", 0, "no snapshot is saved");
    }

    fn stop_and_return(&mut self) {
        self.wait_until_serving();
        self.cluster.kubectl("cordon server3");

        // The scheduler would spread these pods.
        self.cluster.kubectl("cordon server2");
        self.cluster.kubectl(&format!(
            "create deployment crowded --replicas=2 --image={IMAGE} -- sh -c \"trap exit TERM; sleep 9999 & wait\""
        ));
        self.cluster.wait_for_replicas("crowded", "2");
        self.cluster.kubectl("uncordon server2");

        expect(&mut self.cluster, "stop --yes -e stop_timeout=10", 0, "the current state is saved");
        self.assert_stopped_gracefully();
        for host in SERVERS {
            let left = self.cluster.fleet.on(host, "cat /proc/[0-9]*/comm 2>/dev/null || true");
            assert!(
                !["busybox", "httpd", "kubelet", "k3s-server"].iter().any(|it| left.contains(it)),
                "{left}"
            );
        }
        self.cluster.fleet.on("server1", "test ! -e /run/k3sup-mounts-passed");
        expect(&mut self.cluster, "start", 0, "(not server3)");
        assert_eq!(self.cluster.kubectl(CORDONED_NODES), "server3");
        let places = self.cluster.kubectl("get pods -l app=crowded -o jsonpath={..nodeName}");
        assert_eq!(places, "server1 server1");
        self.cluster.kubectl("delete deployment crowded");
        assert_eq!(describe(&self.cluster, "shop"), self.files);

        self.cluster
            .fleet
            .on("server2", "systemctl disable k3sup 2>/dev/null || systemctl disable k3s");
        self.cluster.fleet.ok("stop", &["--power-off", "--yes"]);
        self.assert_stopped_gracefully();
        // Each of these waits until its machine is off.
        for host in SERVERS {
            self.cluster.fleet.switch_on(host);
        }
        self.wait_until_serving();
        self.cluster.wait_for_output(CORDONED_NODES, "server3");
        self.cluster.fleet.on("server2", "systemctl is-enabled k3sup || systemctl is-enabled k3s");
        self.wait_for_services();
        wait_for("the end of the service that lifts the cordons", || {
            let state =
                self.cluster.fleet.on("server1", "systemctl is-active k3sup-resume || true");
            (state == "inactive").then_some(())
        });
    }
}
