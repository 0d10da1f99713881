//! Mistakes in the variables and their files, which need no running Kubernetes.

use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::{assert_contains, config_map, up, write};
use crate::support::Lab;

#[test]
fn unusable_sources_are_refused_with_the_reason() {
    let lab = Lab::new(1, 0);
    lab.add_vars("    kubernetes_version: v1.34.3\n    kubernetes_bin_dir: bin\n    site: one\n");
    for program in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
        write(&lab, &format!("bin/{program}"), "");
    }
    write(&lab, "apps/overlay/kustomization.yaml", "resources: [app.yaml]\n");
    write(&lab, "chart/Chart.yaml", "apiVersion: v2\nname: a\n");
    write(&lab, "typo.yaml", config_map("{{ stie }}").to_string());
    symlink("absent", lab.dir.path().join("link.yaml")).unwrap();
    for (value, expected) in [
        ("[apps]", "needs an entry of its own"),
        ("[apps/overlay]", "kustomize"),
        ("[], charts: [{name: a, chart: stable/a}]", "needs `repo`"),
        ("[], charts: [{name: a, chart: apps}]", "has no Chart.yaml"),
        ("[], charts: [{name: A, chart: chart}]", "lower-case"),
        ("[], charts: [{name: a, chart: chart}, {name: a, chart: chart}]", "listed twice"),
        ("[], charts: [{name: a, chart: chart}], helm_binary: absent", "`helm_binary`: absent"),
        ("[chart]", "helm template"),
        ("['https://127.0.0.1/app.yaml']", "needs a checksum"),
        ("['apps/*.yaml']", "is a glob"),
        ("[link.yaml]", "broken symbolic link"),
        ("[typo.yaml]", "stie"),
        ("'{{ applications }}'", "`manifests` is invalid"),
        ("[{src: '{{ site }}', namespce: a}]", "`manifests` is invalid"),
    ] {
        assert_contains(&up(&lab, &format!("manifests: {value}"), &["--check"], 5), expected);
    }
}

#[test]
fn a_mistake_in_files_damages_no_file() {
    let lab = Lab::new(1, 0);
    let directory = lab.host_dir("server1").join("etc/site");
    let run = |second: &str, code| {
        let text = format!("files: [{{content: a, dest: /etc/site/key, mode: 440}}, {second}]");
        let variables = format!("@{}", write(&lab, "files.yaml", text).display());
        lab.refused("up", &["-e", &variables], code)
    };
    assert_contains(&run("{content: b, dest: /etc/site/b, mode: 999}", 5), "`files` is invalid");
    assert_contains(&run("{content: b, dest: /etc/site/}", 5), "add the file's name");
    assert!(!directory.exists());
    write(&lab, "banner", "Welcome");
    run("{src: banner, dest: /etc/site/}", 0);
    assert_eq!(directory.join("key").metadata().unwrap().permissions().mode() & 0o777, 0o440);
    write(&lab, "banner", "");
    assert_contains(&run("{src: banner, dest: /etc/site/}", 0), "banner is empty");
    assert_eq!(std::fs::read_to_string(directory.join("banner")).unwrap(), "Welcome");
}
