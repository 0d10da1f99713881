use k3sup_rs_protocol::{PathFacts, PathKind, Read, ReadResult, UserFacts};
use serde_json::json;

use crate::modules::test_host::{TestHost, assert_fields, outline};
use crate::modules::tests::{input, plan_with};

fn host_with_ada() -> TestHost {
    let ada = UserFacts {
        uid: 1000,
        gid: 1000,
        home: "/home/ada".into(),
        shell: "/bin/sh".into(),
        group: "ada".into(),
        ..UserFacts::default()
    };
    TestHost { user: Some(ada), ..TestHost::default() }
        .with_file("/home/ada/.ssh/id_rsa", "")
        .with_file("/home/ada/.ssh/id_rsa.pub", "ssh-rsa AAA\n")
        .with_file("/etc/shadow", "ada:$6$x:1:0:99999:7:::\n")
        .with_command("ssh-keygen -l", "3072 SHA256:abc ada (RSA)\n")
}

#[test]
fn user_arguments() {
    TestHost::default().assert_plans("user", &[
        (
            json!({"name": "bob", "uid": 7, "non_unique": true, "system": true, "group": "ops", "groups": "a,b", "comment": "Bob",
                   "home": "/srv/bob", "shell": "/bin/zsh", "skeleton": "/skel", "umask": "027"}),
            "useradd --non-unique --system --create-home --uid 7 --gid ops --groups a,b --comment Bob --home-dir /srv/bob --shell /bin/zsh --skel /skel --key UMASK=027 -- bob",
        ),
        (
            json!({"name": "bob", "generate_ssh_key": true, "ssh_key_type": "ecdsa", "ssh_key_bits": 384, "ssh_key_file": "k/id", "ssh_key_comment": "c"}),
            "ssh-keygen -q -t ecdsa -C c -f /home/bob/k/id -b 384 -N ; chown -h bob: /home/bob/k/id /home/bob/k/id.pub /home/bob/k",
        ),
        (json!({"name": "bob", "generate_ssh_key": true, "ssh_key_passphrase": "pw"}), "SSH_ASKPASS"),
    ]);
    host_with_ada().assert_plans("user", &[
        (json!({"name": "ada", "generate_ssh_key": true, "groups": [], "append": true}), ""),
        (json!({"name": "ada", "generate_ssh_key": true, "force": true}), "id_rsa.pub\" }; ssh-keygen"),
        (json!({"name": "ada", "home": "/srv/ada", "move_home": true}), "usermod --home /srv/ada --move-home -- ada"),
        (json!({"name": "ada", "home": "/srv/ada"}), "-- ada; /bin/sh -c ada /srv/ada /etc/skel"),
        (json!({"name": "ada", "home": "/srv/ada", "create_home": false}), "-- ada; getent"),
        (json!({"name": "ada", "password": "$6$y", "password_lock": true}), "<ada:$6$y\n; usermod --lock"),
        (json!({"name": "ada", "password": "$6$y", "update_password": "on_create"}), ""),
        (json!({"name": "ada", "password": "plain"}), "appears not to have been hashed"),
(json!({"name": "ada", "update_password": "once"}), "error: argument `update_password`"),
        (json!({"name": "ada", "expires": 86_400}), "usermod --expiredate 1970-01-02"),
        (
            json!({"name": "ada", "password_expire_min": 1, "password_expire_max": 9, "password_expire_warn": 2}),
            "chage --mindays 1 -- ada; chage --maxdays 9 -- ada; chage --warndays 2 -- ada",
        ),
        (json!({"name": "ada", "state": "absent", "remove": true, "force": true}), "userdel --force --remove"),
    ]);
    for key in ["authorization", "hidden", "login_class", "profile", "role"] {
        host_with_ada().assert_plans("user", &[(json!({"name": "ada", key: "x"}), key)]);
    }
}

#[test]
fn user_results() {
    let args = json!({"name": "ada", "groups": [], "password": "$6$x", "generate_ssh_key": true});
    assert_fields(
        &host_with_ada().result("user", &args, &[]),
        &json!({
            "name": "ada", "append": false, "move_home": false, "groups": "", "password": "NOT_LOGGING_PASSWORD",
            "ssh_key_file": "/home/ada/.ssh/id_rsa", "ssh_public_key": "ssh-rsa AAA", "ssh_fingerprint": "3072 SHA256:abc ada (RSA)",
        }),
    );
    let outputs = ["added", "bob:x:7:8:Bob:/home/bob:/bin/sh"];
    assert_fields(
        &TestHost::default().result("user", &json!({"name": "bob"}), &outputs),
        &json!({
            "uid": 7, "group": 8, "comment": "Bob", "home": "/home/bob", "shell": "/bin/sh", "create_home": true, "system": false, "stdout": "added", "stderr": "",
        }),
    );
    let removed = host_with_ada().result("user", &json!({"name": "ada", "state": "absent"}), &[]);
    assert_fields(&removed, &json!({"force": false, "remove": false}));
}

#[test]
fn group_arguments_and_results() {
    let host = TestHost::default().with_command("getent group ops", "ops:x:50:\n");
    host.assert_plans(
        "group",
        &[
            (json!({"name": "ops", "gid": 50}), ""),
            (
                json!({"name": "ops", "gid": 51, "non_unique": true}),
                "groupmod --gid 51 --non-unique -- ops",
            ),
            (json!({"name": "db", "system": true}), "groupadd --system -- db"),
            (json!({"name": "ops", "state": "absent", "force": true}), "groupdel --force -- ops"),
        ],
    );
    let result = host.result("group", &json!({"name": "db"}), &["", "db:x:999:"]);
    assert_fields(&result, &json!({"name": "db", "gid": 999, "state": "present", "system": false}));
}

#[test]
fn authorized_key_arguments_and_results() {
    let host = host_with_ada()
        .with_file("/keys/ada", "ssh-rsa OLD\n")
        .with_file("https://a/keys", "ssh-rsa WEB\n");
    let key = "ssh-rsa NEW";
    host.assert_plans(
        "authorized_key",
        &[
            (
                json!({"user": "ada", "key": key, "key_options": "no-pty", "comment": "c"}),
                "write /home/ada/.ssh/authorized_keys 600 ada: no-pty ssh-rsa NEW c\n",
            ),
            (
                json!({"user": "ada", "key": key, "path": "/keys/ada", "exclusive": true}),
                "644: ssh-rsa NEW \n",
            ),
            (
                json!({"user": "ada", "key": key, "path": "/keys/ada"}),
                "SetAttributes { path: \"/keys\"",
            ),
            (json!({"user": "ada", "key": key, "path": "/keys/ada", "state": "absent"}), ""),
            (
                json!({"user": "ada", "key": "https://a/keys", "validate_certs": false}),
                "ssh-rsa WEB",
            ),
            (json!({"user": "ada", "key": "https://a/keys"}), "error: cannot download"),
        ],
    );
    let args = json!({"user": "ada", "key": key, "path": "/keys/ada", "manage_dir": false});
    assert_eq!(host.plan("authorized_key", &args).changes.len(), 1);
    assert_fields(
        &host.result("authorized_key", &args, &[]),
        &json!({
            "user": "ada", "key": key, "path": "/keys/ada", "keyfile": "/keys/ada", "manage_dir": false, "exclusive": false, "state": "present", "validate_certs": true,
        }),
    );
    for (follow, written) in [(true, "write /keys/ada"), (false, "write /keys/link 600 ada")] {
        let args =
            input(json!({"user": "ada", "key": key, "path": "/keys/link", "follow": follow}));
        let plan = plan_with("authorized_key", &args, |read| match read {
            Read::Path { path, .. } if path == "/keys/link" => {
                let real = Some("/keys/ada".to_owned());
                ReadResult::Path(Some(PathFacts {
                    kind: PathKind::Link,
                    real,
                    ..PathFacts::default()
                }))
            }
            other => host.answer(other),
        });
        assert!(outline(&plan.unwrap()).contains(written), "{written}");
    }
}

#[test]
fn cron_arguments() {
    let host = TestHost::default().with_command("crontab -l", "A=1\n#Ansible: old\n* * * * * x\n");
    host.assert_plans("cron", &[
        (
            json!({"name": "n", "job": "j", "user": "ada", "minute": 1, "hour": 2, "day": 3, "month": 4, "weekday": 5}),
            "crontab -u ada - <#Ansible: n\n1 2 3 4 5 j\n",
        ),
        (json!({"name": "n", "job": "j", "user": "ada", "cron_file": "f", "special_time": "daily", "disabled": true}), "write /etc/cron.d/f 644: #Ansible: n\n#@daily ada j\n"),
        (json!({"name": "n", "job": "j", "special_time": "nightly"}), "error: `special_time` must be"),
        (json!({"name": "old", "state": "absent", "backup": true}), "<A=1\n#Ansible: old\n* * * * * x\n; crontab - <A=1\n"),
        (json!({"name": "old", "job": "x", "backup": true}), ""),
(json!({"name": "twin", "job": "x"}), "* * * * * x\n#Ansible: twin\n* * * * * x\n"),
        (json!({"name": "B", "job": "2", "env": true, "insertafter": "A"}), "<A=1\nB=\"2\"\n"),
        (json!({"name": "B", "job": "2", "env": true, "insertbefore": "A"}), "<B=\"2\"\nA=1\n"),
        (json!({"name": "B", "job": "2", "insertbefore": "A"}), "error: use either"),
    ]);
    let result = host.result(
        "cron",
        &json!({"name": "n", "job": "j", "backup": true}),
        &["/tmp/crontab1\n", ""],
    );
    assert_eq!(result["backup_file"], "/tmp/crontab1");
}
