use std::assert_matches;

use k3sup_rs_protocol::Change;
use serde_json::{Value as Json, json};

use crate::modules::test_host::{TestHost, assert_fields, outline};
use crate::modules::tests::{complete_plan_with, input};

fn debian() -> TestHost {
    let mut host = TestHost { package_manager: Some("apt"), ..TestHost::default() };
    host.facts.clock_unix_ms = 100_000;
    host.with_command(
        "dpkg-query",
        "installed\tcurl\tamd64\t7.88.1-10\nconfig-files\tvim\tamd64\t9\n",
    )
}

#[test]
fn apt_changes_only_packages_whose_state_differs() {
    let command = |args: &Json| {
        let plan = debian().plan("apt", args);
        let Some(Change::Run(spec)) = plan.changes.first() else { return None };
        let words = spec.argv.iter().skip(4).filter(|word| !word.contains("::") && *word != "-o");
        Some(words.cloned().collect::<Vec<_>>().join(" "))
    };
    let apt = |rest: &str| Some(format!("0 apt-get --quiet --yes {rest}"));
    for (args, wanted) in [
        (json!({"name": "curl"}), None),
        (json!({"name": ["curl", "vim"]}), apt("install vim")),
        (json!({"name": "curl=7.88*"}), None),
        (json!({"name": "curl=8.0"}), apt("install curl=8.0")),
        (json!({"name": "cur*"}), apt("install cur*")),
        (json!({"name": "curl", "state": "absent"}), apt("remove curl")),
        (json!({"name": "vim", "state": "absent"}), None),
        (json!({"name": "vim", "state": "absent", "purge": true}), apt("--purge remove vim")),
        (json!({"name": "curl", "state": "latest"}), apt("install curl")),
        (json!({"name": "*", "state": "latest"}), apt("upgrade --with-new-pkgs")),
        (json!({"name": "*", "state": "absent"}), None),
        (json!({"upgrade": "dist"}), apt("dist-upgrade")),
    ] {
        assert_eq!(command(&args), wanted, "{args}");
    }
}

#[test]
fn apt_marks_a_requested_dependency_as_manually_installed() {
    let host = debian().with_command("extended_states", "curl\nvim\n");
    let plan = host.plan("apt", &json!({"name": "curl=7.88*"}));
    assert_eq!((outline(&plan).as_str(), plan.changed), ("apt-mark manual curl", Some(false)));
    let plan = host.plan("apt", &json!({"name": ["curl", "vim"]}));
    assert!(outline(&plan).starts_with("apt-mark manual curl; ") && plan.changed.is_none());
}

#[test]
fn apt_simulates_in_check_mode() {
    for args in [
        json!({"name": "curl", "state": "latest"}),
        json!({"name": "a-virtual-package"}),
        json!({"upgrade": "dist", "update_cache": true}),
        json!({"autoremove": true}),
    ] {
        let mut task = input(args.clone());
        task.check = true;
        let changes = |host: TestHost| {
            !complete_plan_with("apt", &task, |read| host.answer(read)).unwrap().changes.is_empty()
        };
        let with = |summary| changes(debian().with_command("--simulate", summary));
        assert!(!with("0 upgraded, 0 newly installed, 0 to remove and 3 not upgraded."), "{args}");
        assert!(with("1 upgraded, 0 newly installed, 0 to remove and 0 not upgraded."), "{args}");
        assert!(changes(debian()), "{args}");
    }
}

#[test]
fn apt_arguments_and_results() {
    debian().assert_plans("apt", &[
        (json!({"update_cache": true}), "apt-update 5 12"),
        (json!({"name": "curl", "update_cache": true, "update_cache_retries": 2, "update_cache_retry_max_delay": 3}), "apt-update 2 3"),
        (json!({"cache_valid_time": 50}), "apt-update"),
        (json!({"update_cache": true, "cache_valid_time": 500}), ""),
        (json!({"name": "vim", "dpkg_options": "force-confnew", "lock_timeout": 9}), "--yes -o Dpkg::Options::=--force-confnew -o DPkg::Lock::Timeout=9 install"),
        (json!({"name": "vim", "install_recommends": false, "default_release": "sid"}), "--no-install-recommends --target-release sid"),
        (json!({"name": "vim", "force": true}), "--allow-unauthenticated --allow-downgrades --allow-change-held-packages"),
        (json!({"name": "vim", "allow_unauthenticated": true}), "--allow-unauthenticated install"),
        (json!({"name": "vim", "allow_downgrade": true}), "--allow-downgrades install"),
        (json!({"name": "vim", "allow_change_held_packages": true}), "--allow-change-held-packages install"),
        (json!({"name": "vim", "fail_on_autoremove": true}), "--no-remove install"),
        (json!({"name": "curl", "only_upgrade": true}), "--only-upgrade install curl"),
        (json!({"upgrade": true, "force_apt_get": true}), "apt-get --quiet"),
        (json!({"upgrade": "ful"}), "error: argument `upgrade`"),
        (json!({"upgrade": false, "auto_install_module_deps": false}), ""),
        (json!({"name": "curl>=7", "state": "absent"}), "error: `curl>=7`: a minimum version"),
        (json!({"state": "fixed"}), "--fix-broken install"),
        (json!({"autoremove": true}), " autoremove"),
        (json!({"autoclean": true}), " autoclean"),
        (json!({"clean": true}), " clean"),
        (json!({"deb": "/tmp/a.deb"}), "install /tmp/a.deb"),
        (json!({"deb": "https://a/a.deb"}), "install /var/cache/apt/k3sup-rs-download.deb; Remove"),
        (json!({"deb": "/tmp/a.deb", "state": "absent"}), "error: deb only supports"),
    ]);
    let args = json!({"name": "curl", "update_cache": true});
    assert_eq!(debian().plan("apt", &args).changed, Some(false));
    let expected =
        json!({"cache_updated": true, "cache_update_time": 100, "stdout": "Hit", "stderr": ""});
    assert_fields(&debian().result("apt", &args, &["Hit"]), &expected);
    let result =
        debian().result("apt", &json!({"update_cache": true}), &[super::apt_lists::UNCHANGED]);
    assert_fields(&result, &json!({"changed": false, "cache_updated": false}));
}

#[test]
fn apt_repository_arguments_and_results() {
    let host = debian().with_file("/etc/apt/sources.list.d/old.list", "deb http://old a b");
    let repo = "deb http://new a b";
    host.assert_plans("apt_repository", &[
        (json!({"repo": repo, "mode": "0600", "update_cache_retries": 2, "update_cache_retry_max_delay": 3}), "new.list 600: deb http://new a b\n; /bin/sh -c apt-update 2 3 /etc/apt/sources.list.d/new.list"),
        (json!({"repo": repo, "filename": "old"}), "deb http://old a b\ndeb http://new a b\n"),
        (json!({"repo": "deb http://old a b", "install_python_apt": false}), ""),
        (json!({"repo": "ppa:a/b", "update_cache": false, "validate_certs": false}), "--no-update ppa:a/b; warnings"),
    ]);
    let added = host.result("apt_repository", &json!({"repo": repo}), &[]);
    assert_fields(
        &added,
        &json!({"repo": repo, "sources_added": ["/etc/apt/sources.list.d/new.list"]}),
    );
    let removed = host.result(
        "apt_repository",
        &json!({"repo": "deb http://old a b", "state": "absent"}),
        &[],
    );
    assert_eq!(removed["sources_removed"], json!(["/etc/apt/sources.list.d/old.list"]));
}

#[test]
fn signing_key_arguments_and_results() {
    let host = debian().with_file("/key", "FILE").with_file("https://a/key", "WEB");
    host.assert_plans(
        "apt_key",
        &[
            (json!({"data": "DATA", "keyring": "/ring"}), "/ring <DATA"),
            (json!({"file": "/key"}), "<FILE"),
            (json!({"url": "https://a/key", "validate_certs": false}), "<WEB"),
            (json!({"id": "AB", "keyserver": "keys"}), "present AB keys"),
            (json!({"file": "/key", "state": "absent"}), "error: `id` is required"),
        ],
    );
    let id = "0123456789ABCDEF";
    let result = host.result(
        "apt_key",
        &json!({"data": "DATA"}),
        &["ids A\nids A 0123456789ABCDEF\nchanged\n"],
    );
    assert_fields(
        &result,
        &json!({
            "changed": true, "before": ["A"], "after": ["A", id], "id": id, "key_id": id, "fp": id, "short_id": "89ABCDEF",
        }),
    );
    host.assert_plans(
        "rpm_key",
        &[
            (json!({"key": "https://a/key", "validate_certs": false}), "present  <WEB"),
            (json!({"key": "0xDEADBEEF", "state": "absent"}), "absent DEADBEEF"),
        ],
    );
}

#[test]
fn dnf_arguments_and_results() {
    let host = TestHost::default()
        .with_command("--root /mnt", "no package provides curl\n")
        .with_command("rpm", "curl-7-1.x86_64\nno package provides vim\n");
    let table = [
        (
            json!({"name": "vim", "disablerepo": "*", "enablerepo": "epel", "exclude": "a,b"}),
            "--disablerepo=* --enablerepo=epel --exclude=a --exclude=b install vim",
        ),
        (
            json!({"name": "curl", "conf_file": "/c", "releasever": 9, "installroot": "/mnt", "disable_excludes": "all"}),
            "--config=/c --releasever=9 --installroot=/mnt --disableexcludes=all install curl",
        ),
        (
            json!({"name": "vim", "disable_gpg_check": true, "install_weak_deps": false, "allowerasing": true, "nobest": true}),
            "--nogpgcheck --setopt=install_weak_deps=False --allowerasing --nobest",
        ),
        (
            json!({"name": "vim", "best": true, "skip_broken": true, "security": true, "bugfix": true}),
            "--best --skip-broken --security --bugfix",
        ),
        (
            json!({"name": "vim", "download_only": true, "cacheonly": true, "sslverify": false}),
            "--downloadonly --cacheonly --setopt=sslverify=False",
        ),
        (
            json!({"name": "https://a/a.rpm", "validate_certs": false}),
            "--setopt=sslverify=False install",
        ),
        (
            json!({"name": "vim", "validate_certs": false, "use_backend": "dnf5"}),
            " dnf5 --assumeyes install vim",
        ),
        (json!({"name": "curl", "state": "latest", "update_cache": true}), "clean expire-cache; "),
        (json!({"name": "vim", "state": "latest", "update_only": true}), ""),
        (json!({"autoremove": true}), " autoremove"),
        (json!({"name": "curl-7.1", "allow_downgrade": false}), "error: `allow_downgrade: false`"),
        (json!({"name": "curl", "lock_timeout": 5}), "`lock_timeout` has no effect"),
    ];
    host.assert_plans("dnf", &table);
    host.assert_plans("dnf5", &table);
    let output = "Installing:\n vim x86_64 9.0-1 appstream 2 M\n\nTransaction Summary\nComplete!\n";
    assert_fields(
        &host.result("dnf5", &json!({"name": "vim"}), &[output]),
        &json!({
            "changed": true, "rc": 0, "msg": "", "failures": [], "results": ["Installed: vim-9.0-1.x86_64"],
        }),
    );
}

#[test]
fn package_arguments() {
    debian().assert_plans(
        "package",
        &[
            (json!({"name": "vim", "state": "absent", "purge": true}), "--purge remove vim"),
            (json!({"name": "vim", "use": "pacman"}), "pacman --sync --needed --noconfirm vim"),
            (json!({"name": "vim", "use": "zypper"}), "error: `use: zypper`"),
            (
                json!({"name": "vim", "stat": "absent"}),
                "error: Unsupported parameters for (package) module: stat",
            ),
        ],
    );
    TestHost { package_manager: Some("apk"), ..TestHost::default() }.assert_plans(
        "package",
        &[
            (
                json!({"name": "vim", "state": "latest", "update_cache": true}),
                "apk add --upgrade --update-cache vim",
            ),
            (json!({"name": "vim", "purge": true}), "error: Unsupported parameters"),
        ],
    );
}

#[test]
fn pacman_arguments_and_results() {
    let host = TestHost::default().with_command("--query", "curl\n");
    let args = json!({"name": "curl,vim", "update_cache": true, "upgrade": true, "force": true, "extra_args": "--asdeps"});
    assert_eq!(
        outline(&host.plan("pacman", &args)),
        "pacman --sync --refresh --refresh --noconfirm; pacman --sync --sysupgrade --noconfirm; pacman --sync --needed --noconfirm --asdeps vim"
    );
    assert_fields(
        &host.result("pacman", &args, &[]),
        &json!({"cache_updated": true, "packages": ["vim"]}),
    );
    host.assert_plans(
        "pacman",
        &[(json!({"name": "curl", "state": "absent"}), "--remove --noconfirm curl")],
    );
}

#[test]
fn yum_repository_arguments_and_results() {
    let host = TestHost::default().with_file("/repos/all.repo", "[epel]\nname = EPEL\n");
    let with = |key: &str, value: &str| json!({"name": "a", "description": "A", "metalink": "m", key: value});
    for key in [
        "bandwidth",
        "baseurl",
        "cost",
        "deltarpm_percentage",
        "exclude",
        "failovermethod",
        "gpgkey",
        "include",
        "includepkgs",
        "ip_resolve",
        "metadata_expire",
        "metalink",
        "mirrorlist",
        "password",
        "priority",
        "proxy",
        "proxy_password",
        "proxy_username",
        "retries",
        "sslcacert",
        "sslclientcert",
        "sslclientkey",
        "throttle",
        "timeout",
        "username",
    ] {
        host.assert_plans("yum_repository", &[(with(key, "4"), &format!("\n{key} = 4\n"))]);
    }
    for key in [
        "async",
        "countme",
        "enabled",
        "enablegroups",
        "gpgcheck",
        "module_hotfixes",
        "repo_gpgcheck",
        "s3_enabled",
        "skip_if_unavailable",
        "sslverify",
    ] {
        host.assert_plans(
            "yum_repository",
            &[(with(key, "no"), &format!("\n{key} = 0\n")), (with(key, "maybe"), "error")],
        );
    }
    let absent = json!({"name": "epel", "state": "absent", "reposdir": "/repos", "file": "all"});
    host.assert_plans(
        "yum_repository",
        &[
            (with("ca_cert", "/ca"), "sslcacert = /ca"),
            (with("mode", "0600"), "a.repo 600"),
            (with("owner", "ada"), "a.repo 644 ada"),
            (json!({"name": "a", "description": "A"}), "error: one of `baseurl`"),
            (absent.clone(), "Remove { path: \"/repos/all.repo\" }"),
        ],
    );
    let in_place = input(with("unsafe_writes", "yes"));
    let plan = complete_plan_with("yum_repository", &in_place, |read| host.answer(read)).unwrap();
    assert_matches!(plan.changes.last(), Some(Change::PutFileOrOverwrite(_)));
    let changes = host.plan("yum_repository", &with("group", "ops")).changes;
    assert_matches!(changes.last(), Some(Change::PutFile { group: Some(group), .. }) if group == "ops");
    assert_fields(
        &host.result("yum_repository", &absent, &[]),
        &json!({"repo": "epel", "state": "absent"}),
    );
}
