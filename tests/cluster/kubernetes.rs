//! Kubernetes on the built-in node, in the lab: the control plane without pods.

use crate::support::kubernetes::{self, OLDER_VERSION, VERSION, kubectl, try_kubectl};
use crate::support::store::Store;
use crate::support::{Lab, wait_for};

const SETTINGS: &str =
    "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings}\ndata: {site: '{{ site }}'}\n";
const PASSWORD: &str =
    "apiVersion: v1\nkind: Secret\nmetadata: {name: login}\nstringData: {password: hunter2}\n";

fn write(lab: &Lab, name: &str, text: &str) {
    let path = lab.dir.path().join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

#[test]
fn bad_input_is_refused_before_anything_is_installed() {
    let lab = Lab::new(1, 0);
    let refused = |variables: &[&str], expected: &str| {
        let arguments: Vec<&str> = variables.iter().flat_map(|variable| ["-e", variable]).collect();
        let output = lab.refused("up", &arguments, 5);
        assert!(output.contains(expected), "{output}");
        assert!(!lab.host_dir("server1").join("etc/k3sup").exists());
    };
    refused(&["kubernetes_version=1.34"], "is not a Kubernetes release such as `v1.34.3`");
    lab.add_vars("    kubernetes_version: v1.34.3\n    kubernetes_bin_dir: bin\n");
    refused(&["node_labels=a/b/c=d"], "has an invalid key");
    refused(&[], "bin/kube-apiserver (`kubernetes_bin_dir`): No such file");
    for program in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
        write(&lab, &format!("bin/{program}"), "");
    }
    write(&lab, "bad.yaml", &format!("{PASSWORD}---\nkind: Service\n"));
    refused(&["manifests=bad.yaml"], "bad.yaml:6:1");
    refused(&["manifests=missing.yaml"], "missing.yaml is neither next to the inventory");
    refused(&[r#"{"files": [{"dest": "/etc/a"}]}"#], "needs either `src` or `content`");
    refused(&[r#"{"files": [{"content": "a"}]}"#], "`files`");
    refused(&[r#"{"config": {"service-cidr": "10.42.0.0/24"}}"#], "overlap");
    write(&lab, "bin/kube-scheduler.sha256", "00\n");
    refused(&[], "but its .sha256 file says 00");
}

#[test]
fn files_and_hooks_work_without_kubernetes() {
    let lab = Lab::new(1, 0);
    let log = lab.dir.path().join("hooks.log");
    let hook = |name: &str| format!("'echo {name} $K3SUP_NODE >>{}'", log.display());
    lab.add_vars(&format!(
        "    site: one\n    files: [{{src: policy.j2, dest: /etc/app/policy}}]\n    \
         hooks: {{before: {}, after: {}, run_on: control}}\n",
        hook("before"),
        hook("after")
    ));
    write(&lab, "policy.j2", "site {{ site }}\n");
    lab.up(&[]);
    let policy =
        || std::fs::read_to_string(lab.host_dir("server1").join("etc/app/policy")).unwrap();
    assert_eq!((policy().as_str(), log.exists()), ("site one\n", false));
    assert!(lab.up(&[]).contains("nothing to change"));
    assert!(lab.up(&["-e", "site=two"]).contains("Restart"));
    assert_eq!(policy(), "site two\n");
    assert_eq!(std::fs::read_to_string(&log).unwrap(), "before server1\nafter server1\n");
    lab.refused("restart", &["-e", r#"{"hooks": {"after": "false"}}"#], 2);
    lab.up(&["-e", "site=two"]);
    assert_eq!(
        std::fs::read_to_string(&log).unwrap(),
        "before server1\nafter server1\nafter server1\n"
    );
    let foreign = lab.operate(&["up", "-e", r#"{"files": ["a.txt", "b.txt"]}"#]);
    let text = crate::support::shown(&foreign);
    assert!(foreign.status.success() && text.contains("`files`"), "{text}");
    let output = lab.operate(&["restart", "-e", r#"{"hooks": {"before": "false"}}"#]);
    assert!(
        !output.status.success()
            && !String::from_utf8_lossy(&output.stdout).contains("Restart the service")
    );
    let text = crate::support::shown(&output);
    assert!(text.contains("the step \"Run the before hook\" failed"), "{text}");
}

/// The steps share one control plane, which takes long to start.
#[test]
#[ignore = "needs Kubernetes: run `cargo xtask tools kubernetes`"]
fn a_running_store_becomes_a_control_plane_that_the_inventory_owns() {
    let lab = Lab::new(1, 1);
    lab.up(&[]);
    Store::of(&lab, &[1]).put("/earlier", "data").unwrap();
    lab.add_vars(&format!(
        "{}    manifests: [manifests]\n    site: one\n",
        kubernetes::variables(OLDER_VERSION)
    ));
    write(&lab, "manifests/settings.yaml", SETTINGS);
    write(&lab, "manifests/login.yaml", PASSWORD);
    let check = lab.refused("up", &["--check", "--diff"], 7);
    assert!(check.contains("site: one") && !check.contains("hunter2"), "{check}");
    assert!(lab.up(&[]).contains("pods need real hosts"));
    assert!(lab.up(&[]).contains("nothing to change"));
    let elsewhere = ["kubeconfig", "--print", "--server", "https://nat.example.com:6443"];
    let printed = lab.ok([&elsewhere[..], &["-i", lab.inventory_path()]].concat());
    assert!(printed.contains("tls-server-name: localhost"), "an address that is not certified");
    let stored = |key: &str| Store::of(&lab, &[1]).get(key, false).unwrap().unwrap();
    assert!(stored("/earlier").contains("data"));
    assert!(
        stored("/registry/secrets/default/login").contains("k8s:enc:"),
        "Secrets are encrypted"
    );
    assert_eq!(try_kubectl(&lab, "auth can-i get secrets --as nobody").stdout, b"no\n");

    manifests_follow_the_inventory(&lab);
    a_wrong_argument_is_refused_or_rolled_back(&lab);
    a_damaged_copy_of_the_running_release_replaces_nothing(&lab);
    the_advice_for_a_deleted_binding_restores_it(&lab);
    lab.operate_ok(&["certificate", "rotate"]);
    assert_eq!(kubectl(&lab, "get secret login -o jsonpath={.data.password}"), "aHVudGVyMg==");
    let refusal = lab.refused("up", &["-e", "kubernetes_version="], 5);
    let hint = format!("only `k3sup-rs reset -i {}` removes Kubernetes", lab.inventory_path());
    assert!(refusal.contains(&hint), "{refusal}");
    upgrade_refuses_an_api_in_use(&lab);
    let restore = ["latest", "-e", "kubernetes_version=1.34.99"];
    let output = lab.refused("restore", &restore, 5);
    assert!(output.contains("kube-apiserver (`kubernetes_bin_dir`)"), "{output}");
    assert!(kubectl(&lab, "get --raw /version").contains(VERSION), "no node was stopped");
}

fn manifests_follow_the_inventory(lab: &Lab) {
    kubectl(lab, "create configmap foreign");
    lab.up(&["-e", "site=two"]);
    assert_eq!(kubectl(lab, "get configmap settings -o jsonpath={.data.site}"), "two");
    write(lab, "manifests/settings.yaml", &SETTINGS.replace("\ndata:", "\ndate:"));
    let output = lab.operate(&["up"]);
    let text = crate::support::shown(&output);
    assert!(
        !output.status.success() && text.contains("settings.yaml:1:1") && text.contains(".date"),
        "{text}"
    );
    let in_new_namespace = "{apiVersion: v1, kind: Namespace, metadata: {name: new}}\n---\n\
        {apiVersion: v1, kind: Service, metadata: {name: web, namespace: new}, spec: {ports: [{port: 70000}]}}";
    write(lab, "manifests/settings.yaml", in_new_namespace);
    let text = crate::support::shown(&lab.operate(&["up"]));
    assert!(text.contains("settings.yaml:3:1") && text.contains("70000"), "{text}");
    assert_eq!(kubectl(lab, "get namespace new --ignore-not-found"), "");
    std::fs::remove_file(lab.dir.path().join("manifests/settings.yaml")).unwrap();
    lab.up(&[]);
    let names = kubectl(lab, "get configmaps -o name");
    assert!(names.contains("foreign") && !names.contains("settings"), "{names}");
}

fn a_wrong_argument_is_refused_or_rolled_back(lab: &Lab) {
    let typo = r#"{"config": {"kube-scheduler-arg": ["profiling", "--v+=2", "leader-elct=true"]}}"#;
    for arguments in [&["-e", typo, "--check"][..], &["-e", typo]] {
        let output = lab.refused("up", arguments, 2);
        assert!(output.contains("unknown flag: --leader-elct"), "{output}");
        // The next runs must do without the record of the node's arguments.
        let record = lab.host_dir("server1").join("var/lib/k3sup/node-args.json");
        assert!(record.exists());
        std::fs::write(record, b"[\"--kube-\xff").unwrap();
    }
    let policy = lab.host_dir("server1").join("etc/audit.yaml").display().to_string();
    let config = format!("config: {{kube-apiserver-arg: ['audit-policy-file={policy}']}}");
    let output = lab.refused("up", &["-e", &format!("{{{config}}}")], 2);
    assert!(output.contains(&format!("kube-apiserver-arg names {policy}")), "{output}");
    let with_file = format!("{{{config}, files: [{{dest: /etc/audit.yaml, content: rules}}]}}");
    lab.refused("up", &["--check", "-e", &with_file], 7);
    assert!(lab.up(&[]).contains("nothing to change"));
    // Only the API server can tell that the policy is invalid.
    let output = lab.refused("up", &["-e", &with_file], 2);
    for part in ["kube-apiserver keeps crashing", "audit policy", "It was rolled back"] {
        assert!(output.contains(part), "{part}: {output}");
    }
    assert!(!std::path::Path::new(&policy).exists());
    assert!(lab.up(&[]).contains("nothing to change"));
}

/// The scheduler keeps renewing its Lease without this binding.
fn the_advice_for_a_deleted_binding_restores_it(lab: &Lab) {
    const FAULT: &str = "may not do their work: kube-scheduler";
    let shown = |command| crate::support::shown(&lab.run([command, "-i", lab.inventory_path()]));
    kubectl(lab, "delete clusterrolebinding system:kube-scheduler");
    wait_for("the fault", || shown("status").contains(FAULT).then_some(()));
    let report = shown("doctor");
    let advice =
        report.split('`').find_map(|it| it.strip_prefix("k3sup-rs restart")).expect(&report);
    lab.ok(format!("restart{advice} --yes").split(' '));
    assert!(!shown("status").contains(FAULT));
}

fn a_damaged_copy_of_the_running_release_replaces_nothing(lab: &Lab) {
    write(lab, "damaged/kube-scheduler", "404 Not Found\n");
    let damaged = lab.dir.path().join("damaged");
    for name in ["kube-apiserver", "kube-controller-manager"] {
        let program = kubernetes::programs(OLDER_VERSION).join(name);
        std::os::unix::fs::symlink(program, damaged.join(name)).unwrap();
    }
    let variable = format!("kubernetes_bin_dir={}", damaged.display());
    let output = lab.refused("up", &["-e", &variable], 2);
    assert!(output.contains("damaged/kube-scheduler on the control node is damaged"), "{output}");
    let installed = lab.host_dir("server1").join("usr/local/lib/k3sup/kubernetes/current");
    assert!(std::fs::metadata(installed.join("kube-scheduler")).unwrap().len() > 1 << 20);
    lab.up(&[]);
}

fn upgrade_refuses_an_api_in_use(lab: &Lab) {
    let enable = r#"{"config": {"kube-apiserver-arg": ["runtime-config=admissionregistration.k8s.io/v1beta1=true"]}}"#;
    lab.up(&["-e", enable]);
    kubectl(
        lab,
        "get --raw /apis/admissionregistration.k8s.io/v1beta1/validatingadmissionpolicies",
    );
    let programs = kubernetes::programs(VERSION);
    let output = lab.refused("upgrade", &["--to", VERSION, "--check"], 5);
    assert!(output.contains(&format!("has the programs of {OLDER_VERSION}")), "{output}");
    let output = lab.refused("upgrade", &["--to", programs.parent().unwrap().to_str().unwrap()], 5);
    assert!(output.contains("has no file kube-apiserver"), "{output}");
    let upgrade = ["--to", programs.to_str().unwrap()];
    let output = lab.refused("upgrade", &upgrade, 6);
    assert!(output.contains("validatingadmissionpolicies"), "{output}");
    // The restart makes the API server forget the request.
    lab.up(&[]);
    lab.operate_ok(&[&["upgrade"], &upgrade[..]].concat());
    wait_for("the new version", || {
        kubectl(lab, "get --raw /version").contains(VERSION).then_some(())
    });
}
