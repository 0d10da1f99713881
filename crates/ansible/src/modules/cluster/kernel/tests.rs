//! The scripts run on a directory that stands in for the kernel, and never on the machine's own.

use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

use k3sup_rs_protocol::{CommandSpec, Facts, FileContent, Output, ReadResult};
use serde_json::json;

use super::*;
use crate::modules::test_host::{TestHost, outline};
use crate::modules::tests::{input, plan_with};

const MODULE: &str = "k3sup_kernel";

/// A kernel with `br_netfilter`, which has a parameter, and with `nfs` under the alias `fs-nfs`.
const MODPROBE: &str = r#"modprobe() {
    case $* in
    "-D br_netfilter") printf 'insmod /k/bridge.ko.xz \ninsmod /k/br_netfilter.ko.xz \n' ;;
    "-D fs-nfs") echo "insmod /k/nfs.ko" ;;
    "-D ext4") echo "builtin ext4" ;;
    "-D sctp") echo "install /bin/true" ;;
    br_netfilter)
        echo "br_netfilter 1 0" >>"/proc/modules"
        mkdir "/proc/sys/net/bridge" && echo 0 >"/proc/sys/net/bridge/bridge-nf-call-iptables" ;;
    *) return 1 ;;
    esac
}
"#;

struct FakeKernel(tempfile::TempDir);

impl FakeKernel {
    fn new() -> Self {
        let kernel = Self(tempfile::tempdir().unwrap());
        kernel.write("proc/modules", "nfs 1 0\nip_vs 1 0\n");
        kernel.write("proc/sys/vm/swappiness", "60\n");
        kernel.write("proc/sys/net/ipv4/tcp_rmem", "1\t2\t3\n");
        kernel
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn value(&self, path: &str) -> String {
        fs::read_to_string(self.0.path().join("proc/sys").join(path)).unwrap()
    }

    fn run(&self, spec: &CommandSpec) -> Output {
        let root = self.0.path().to_str().unwrap();
        let confine = |text: &str| {
            let paths = ["/proc/", "/sys/module/", "/lib/modules/", "/usr/lib/sysctl.d/", "/etc/"];
            paths.iter().fold(text.to_owned(), |text, it| text.replace(it, &format!("{root}{it}")))
        };
        let (script, arguments) = match &spec.argv[..] {
            [shell, _, script, arguments @ ..] if shell == "sh" => (script.clone(), arguments),
            line => (line.join(" "), &line[..0]),
        };
        let mut child = Command::new("sh")
            .args(["-c", &confine(&format!("{MODPROBE}{script}"))])
            .args(arguments.iter().map(|it| confine(it)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stdin = confine(&String::from_utf8_lossy(spec.stdin.as_deref().unwrap_or_default()));
        child.stdin.take().unwrap().write_all(stdin.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        Output {
            status: output.status.code().unwrap(),
            stdout: String::from_utf8_lossy(&output.stdout).replace(root, "").into(),
            stderr: output.stderr.into(),
            ..Output::default()
        }
    }

    fn plan(&self, args: &Json) -> Result<ModulePlan, String> {
        plan_with(MODULE, &input(args.clone()), |read| match read {
            Read::Command(spec) => ReadResult::Output(self.run(spec)),
            other => TestHost::default().answer(other),
        })
    }

    fn apply(&self, args: &Json) -> Result<ModulePlan, String> {
        let plan = self.plan(args)?;
        for change in &plan.changes {
            let Change::Run(spec) = change else { panic!("{change:?}") };
            let output = self.run(spec);
            if output.status != 0 {
                return Err(String::from_utf8_lossy(&output.stderr).into_owned());
            }
        }
        Ok(plan)
    }
}

#[test]
fn the_running_kernel_converges_and_drift_is_corrected() {
    let kernel = FakeKernel::new();
    let args = json!({
        "modules": ["ext4", "fs-nfs", "ip-vs"],
        "sysctl": {
            "vm.swappiness": 10, "net/ipv4/tcp_rmem": "1 2  3", "-vm.optional": 1,
            "net.bridge.bridge-nf-call-iptables": 1, "net.ipv4.conf.lxc*.rp_filter": 0,
        },
    });
    let plan = kernel.apply(&args).unwrap();
    assert_eq!(
        plan.reasons[..2],
        ["br_netfilter is not loaded", "vm.swappiness is 60, should be 10"]
    );
    assert!(plan.diffs[0].unified().contains("+vm.swappiness = 10"));
    assert_eq!(kernel.value("net/bridge/bridge-nf-call-iptables"), "1\n");
    assert_eq!(outline(&kernel.plan(&args).unwrap()), "");
    kernel.write("proc/sys/vm/swappiness", "30\n");
    assert_eq!(kernel.apply(&args).unwrap().reasons, ["vm.swappiness is 30, should be 10"]);
    assert_eq!(kernel.value("vm/swappiness"), "10\n");
}

#[test]
fn a_misspelt_entry_fails_and_leaves_the_previous_values() {
    let kernel = FakeKernel::new();
    for (args, expected) in [
        (json!({"sysctl": {"vm.swapiness": 1}}), "Did you mean `vm.swappiness`?"),
        (
            json!({"sysctl": {"net.ipv4.conf.eth0.10.rp_filter": 0}}),
            "`net.ipv4.conf.eth0/10.rp_filter`?",
        ),
        (json!({"modules": ["br_netfiltr"]}), "no module `br_netfiltr`"),
        (json!({"modules": ["sctp"]}), "no module `sctp`"),
        (
            json!({"modules": ["br_netfilter"], "sysctl": {"vm.swappiness": 1, "vm.other": 1}}),
            "no parameter `vm.other`, even with `kernel_modules` loaded",
        ),
    ] {
        let error = kernel.apply(&args).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(kernel.value("vm/swappiness"), "60\n");
    }
    let pending = json!({"modules": ["zfs"], "awaits_packages": true});
    assert_eq!(outline(&kernel.plan(&pending).unwrap()), "modprobe zfs");
}

#[test]
fn a_file_that_wins_at_boot_is_named() {
    let kernel = FakeKernel::new();
    let args = json!({"sysctl": {"vm.swappiness": 60}});
    kernel.write("etc/sysctl.d/10-early.conf", "vm.swappiness = 1\n");
    kernel.write("etc/sysctl.conf", "#vm.swappiness = 1\n");
    assert_eq!(outline(&kernel.plan(&args).unwrap()), "");
    kernel.write("etc/sysctl.d/99-late.conf", "vm/swappiness=1\n");
    let warnings = outline(&kernel.plan(&args).unwrap());
    assert!(warnings.contains("/etc/sysctl.d/99-late.conf gives `vm.swappiness`"), "{warnings}");
}

#[test]
fn containers_openrc_and_the_lab_have_their_own_rules() {
    let report = "/proc/sys/vm/swappiness|read-only|60\nsysctl|disabled|\n";
    let mut host = TestHost::default().with_command("is_loaded", report);
    let (same, other) =
        (json!({"sysctl": {"vm.swappiness": 60}}), json!({"sysctl": {"vm.swappiness": 1}}));
    host.assert_plans(
        MODULE,
        &[
            (same.clone(), ""),
            (other.clone(), "is read-only on this host"),
            (json!({"sysctl": {"-vm.swappiness": 1}}), ""),
        ],
    );
    host.facts.service_manager = "openrc".to_owned();
    host.assert_plans(MODULE, &[(same, "`rc-update add sysctl boot`")]);
    host.facts = Facts { lab_root: Some("/lab".to_owned()), ..Facts::default() };
    host.assert_plans(MODULE, &[(other, ""), (json!({"modules": ["nfs"]}), "")]);
}

#[test]
fn a_host_that_had_the_settings_only_from_user_data_is_told_once() {
    let host = TestHost::default().with_command("is_loaded", "/proc/sys/vm/swappiness|writable|60");
    let args = json!({"sysctl": {"vm.swappiness": 1}, "announce": true});
    let told =
        outline(&host.clone().with_file(SYSCTL_FILE, "vm.swappiness = 2\n").plan(MODULE, &args));
    assert!(told.contains("Differences to correct: vm.swappiness is 60, should be 1"), "{told}");
    assert!(
        !outline(&host.with_file(SYSCTL_FILE, HEADER).plan(MODULE, &args)).contains("warnings")
    );
}

#[test]
fn the_files_for_the_boot_follow_the_inventory() {
    let with = |mut args: Json| {
        args["persistent"] = true.into();
        args
    };
    let managed = "# Written by k3sup-rs from the inventory.\nkernel.panic = 10\n";
    let host = TestHost::default().with_file(SYSCTL_FILE, managed).with_file(MODULES_FILE, "nfs\n");
    host.assert_plans(
        MODULE,
        &[
            (with(json!({})), ""),
            (with(json!({"modules": []})), ""),
            (with(json!({"sysctl": {}})), "Remove"),
            (with(json!({"sysctl": {"a.b": "1 2"}})), "inventory.\na.b = 1 2\n; warnings"),
            (with(json!({"sysctl": {"a.b": 1}})), "`kernel.panic` leaves"),
            (with(json!({"sysctl": {}, "retain": ["kernel.panic"]})), "\nkernel.panic = 10\n"),
            (
                with(json!({"modules": ["nfs"], "sysctl": {"net.bridge.x": 1}})),
                "inventory.\nnfs\nbr_netfilter\n",
            ),
        ],
    );
}

#[test]
fn a_secret_value_is_neither_shown_nor_readable() {
    let host = TestHost::default().with_command("is_loaded", "/proc/sys/a/b|writable|0");
    for persistent in [false, true] {
        let mut input = input(json!({"sysctl": {"a.b": "hunter2"}, "persistent": persistent}));
        input.secrets.insert("sysctl".to_owned());
        let plan = plan_with(MODULE, &input, |read| host.answer(read)).unwrap();
        assert!(!format!("{:?} {:?}", plan.reasons, plan.diffs).contains("hunter2"));
        match plan.changes.last().unwrap() {
            Change::Run(command) => assert!(!command.argv.concat().contains("hunter2")),
            Change::PutFile { content: FileContent::Secret(_), mode: 0o600, .. } => {}
            other => panic!("{other:?}"),
        }
    }
}
