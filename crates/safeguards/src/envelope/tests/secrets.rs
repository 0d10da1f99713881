//! One secret in a variable must not keep `up` from applying the rest of it.

use super::*;

fn mode(project: &Project, path: &str) -> u32 {
    project.world().hosts["s1"].files[&format!("/lab/s1/{path}")].mode
}

#[test]
fn a_secret_in_config_does_not_stop_the_scripts_that_read_it() {
    let site = "config: {etcd-s3-secret-key: hush-hush, kubelet-arg: [config=/etc/kubelet.yaml]}";
    let mut project = Project::running(Distribution::K3s, &["s1"], site);
    assert_eq!(mode(&project, "usr/local/bin/k3s-uninstall.sh"), 0o750);
    assert!(!project.up().unwrap().changed);
}

#[test]
fn a_file_may_be_public_although_another_has_a_secret() {
    let site = "db_password: hush-hush\nfiles:\n\
                - {dest: /etc/motd, content: '{{ cluster_name }}', mode: '0644'}\n\
                - {dest: /etc/login, content: '{{ db_password }}'}\n";
    let mut project = Project::running(Distribution::Embedded, &["s1"], site);
    assert_eq!([mode(&project, "etc/motd"), mode(&project, "etc/login")], [0o644, 0o600]);
    let login = project.world().hosts["s1"].files["/lab/s1/etc/login"].content.clone();
    assert_eq!(login.unwrap(), "hush-hush");

    project.edit(SITE, "db_password }}'", "db_password }}', mode: '0644'");
    let changes = project.world().changes;
    let failure = project.try_up().unwrap_err();
    assert!(failure.message.contains("would contain a secret"), "{failure:?}");
    assert_eq!(project.world().changes, changes);
}

#[test]
fn k3s_gets_no_ciphertext_as_a_manifest() {
    let mut project = Project::new(Distribution::K3s, &["s1"]);
    project.write("db.yaml", "kind: Secret\nstringData: {a: 'ENC[AES256_GCM,data:a]'}\nsops:\n");
    project.write(SITE, "extra_manifests: [db.yaml]");
    let failure = project.up().unwrap_err();
    assert!(failure.message.contains("db.yaml is encrypted with SOPS"), "{failure:?}");
    assert_eq!(project.world().changes, 0);
}
