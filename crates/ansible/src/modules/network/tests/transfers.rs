use std::assert_matches;

use k3sup_rs_protocol::{Change, ChangeResult, HostHttpResponse, HttpRequest};
use serde_json::{Value as Json, json};

use crate::modules::LocalTree;
use crate::modules::test_host::{TestHost, assert_fields, outline};
use crate::modules::tests::{complete_plan_with, file_facts, input};

fn host() -> TestHost {
    TestHost::default().with_file("/srv/old", "old").with_file(
        "/.netrc",
        "machine other login x password y\nmachine private login u password p\n",
    )
}

/// Returns the request of a task that saves `https://a/`, with the arguments `more`.
fn request(module: &str, more: &Json) -> HttpRequest {
    let mut args = json!({"url": "https://a/", "dest": "/srv/new"});
    args.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    match host().plan(module, &args).changes.pop() {
        Some(Change::Http(request)) => *request,
        other => panic!("{other:?}"),
    }
}

fn response(headers: &[(&str, &str)]) -> ChangeResult {
    ChangeResult::Http(HostHttpResponse {
        status: 200,
        reason: "OK".into(),
        url: "https://b/".into(),
        headers: headers.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        body: "new".into(),
        path: Some("/srv/old".into()),
        sha1: Some("bb".into()),
        md5: Some("cc".into()),
        file: Some(Box::new(file_facts("", 0o640))),
        backup: Some("/srv/old~".into()),
        ..HostHttpResponse::default()
    })
}

#[test]
fn http_arguments() {
    for module in ["uri", "get_url"] {
        let header = |args: Json, name: &str| {
            let mut headers = request(module, &args).headers.into_iter();
            headers.find(|(key, _)| key == name).map_or_default(|(_, value)| value)
        };
        assert_eq!(header(json!({"headers": {"X-A": 1}}), "X-A"), "1");
        assert_eq!(header(json!({"http_agent": "me"}), "User-Agent"), "me");
        assert_eq!(header(json!({"force": true}), "Cache-Control"), "no-cache");
        let login = json!({"url_username": "u", "url_password": "p", "force_basic_auth": true});
        assert_eq!(header(login, "Authorization"), "Basic dTpw");
        assert_eq!(
            header(json!({"username": "u", "password": "p"}), "Authorization"),
            "Basic dTpw"
        );
        assert_eq!(header(json!({"url": "http://private:80/x"}), "Authorization"), "Basic dTpw");
        assert_eq!(
            header(json!({"url": "http://private/", "use_netrc": false}), "Authorization"),
            ""
        );
        assert_eq!(header(json!({}), "Authorization"), "");
        let request = request(
            module,
            &json!({
                "timeout": 2, "use_proxy": false, "validate_certs": false, "ca_path": "/ca", "client_cert": "/c", "client_key": "/k",
                "unredirected_headers": ["X-A"], "dest": "/srv", "mode": "0600", "owner": "ada", "group": "ops",
            }),
        );
        assert!(request.timeout_ms == 2000 && !request.use_proxy && request.insecure);
        assert_eq!(request.ca_path.unwrap(), "/ca");
        assert_eq!(request.client_cert, Some(("/c".into(), Some("/k".into()))));
        assert_eq!(request.first_only, ["X-A"]);
        let save = request.save.unwrap();
        assert_eq!((&*save.path, save.mode), ("/srv/", Some(0o600)));
        assert_eq!((save.owner.unwrap(), save.group.unwrap()), ("ada".into(), "ops".into()));
        let args = json!({"url": "https://a/", "dest": "/srv/old", "unsafe_writes": true});
        host().assert_plans(module, &[(args, "`unsafe_writes` has no effect")]);
        for (decompress, accepted) in [(true, "identity"), (false, "gzip")] {
            let args = json!({"headers": {"Accept-Encoding": "gzip"}, "decompress": decompress});
            assert_eq!(header(args, "Accept-Encoding"), accepted);
        }
    }
    let args = json!({"url": "https://a/", "return_content": true});
    assert_eq!(
        host().result_after("uri", &args, &[response(&[("content-encoding", "gzip")])])["failed"],
        true
    );
}

#[test]
fn uri_arguments_and_results() {
    let post = request(
        "uri",
        &json!({
            "method": "post", "body": {"a": 1}, "body_format": "json", "follow_redirects": "none", "unix_socket": "/s", "status_code": 201,
        }),
    );
    assert_eq!(
        (&*post.method, &*post.follow, post.unix_socket.as_deref()),
        ("POST", "none", Some("/s"))
    );
    assert_eq!(post.body.unwrap(), r#"{"a": 1}"#);
    assert_eq!(post.save.unwrap().statuses, [201]);
    assert_eq!(request("uri", &json!({"src": "file"})).body.unwrap(), "local");
    assert_eq!(
        request("uri", &json!({"src": "/srv/old", "remote_src": true})).body.unwrap(),
        "old"
    );
    host().assert_plans(
        "uri",
        &[
            (json!({"url": "https://a/", "creates": "/srv/old"}), ""),
            (json!({"url": "https://a/", "removes": "/srv/new"}), ""),
            (json!({"url": "https://a/", "dest": "/srv/old", "mode": "0600"}), "SetAttributes"),
        ],
    );
    let args = json!({"url": "https://a/", "return_content": true});
    assert_fields(
        &host().result_after("uri", &args, &[response(&[("set-cookie", "a=1; Secure")])]),
        &json!({
            "content": "new", "cookies": {"a": "1"}, "cookies_string": "a=1", "elapsed": 0, "msg": "OK (unknown bytes)",
            "path": "/srv/old", "redirected": true, "status": 200, "url": "https://b/",
        }),
    );
}

#[test]
fn get_url_arguments_and_results() {
    let save = request("get_url", &json!({"checksum": "md5:AB", "backup": true})).save.unwrap();
    assert_eq!((save.digest, save.backup), (Some(("md5".into(), "ab".into())), true));
    host().assert_plans(
        "get_url",
        &[
            (json!({"url": "https://a/", "dest": "/srv/old", "checksum": "sha1:aa"}), ""),
            (
                json!({"url": "https://a/", "dest": "/srv/old", "tmp_dest": "/t"}),
                "`tmp_dest` has no effect",
            ),
        ],
    );
    let args = json!({"url": "https://a/", "dest": "/srv/old"});
    assert_fields(
        &host().result_after("get_url", &args, &[response(&[])]),
        &json!({
            "backup_file": "/srv/old~", "checksum_dest": "aa", "checksum_src": "bb", "md5sum": "cc", "dest": "/srv/old", "elapsed": 0,
            "uid": 0, "gid": 0, "owner": "root", "group": "root", "mode": "0640", "size": 3, "state": "file",
            "msg": "OK (unknown bytes)", "status_code": 200, "url": "https://b/",
        }),
    );
}

#[test]
fn written_files_are_labelled() {
    let path = "/etc/yum.repos.d/a.repo";
    let mut host = host().with_file(path, "[old]\n");
    host.facts.selinux = "enforcing".to_owned();
    for (module, args) in [
        ("uri", json!({"url": "https://a/", "dest": path})),
        ("get_url", json!({"url": "https://a/", "dest": path})),
        ("yum_repository", json!({"name": "a", "description": "A", "baseurl": "https://a/"})),
        ("assemble", json!({"src": "parts", "dest": path, "remote_src": false})),
        ("copy", json!({"src": "a", "dest": path})),
        ("template", json!({"src": "a.j2", "dest": path})),
        ("blockinfile", json!({"path": path, "block": "a"})),
        ("ini_file", json!({"path": path, "section": "a", "option": "b", "value": "c"})),
        ("lineinfile", json!({"path": path, "line": "a"})),
        ("replace", json!({"path": path, "regexp": "old", "replace": "a"})),
    ] {
        let mut input = input(args);
        input.content = Some("new".into());
        input.tree = (module == "assemble").then(LocalTree::default);
        let labels = [
            ("seuser", "u"),
            ("serole", "r"),
            ("setype", "t"),
            ("selevel", "s0"),
            ("attributes", "+i"),
        ];
        input.args.extend(labels.map(|(key, value)| (key.to_owned(), value.into())));
        let plan = outline(&complete_plan_with(module, &input, |read| host.answer(read)).unwrap());
        assert!(
            plan.contains(
                "chcon --user=u --role=r --type=t --range=s0 -- /etc/yum.repos.d/a.repo; chattr +i"
            ),
            "{module}: {plan}"
        );
    }
}

#[test]
fn git_arguments_and_results() {
    host().assert_plans("git", &[
        (json!({"repo": "r", "dest": "/d"}), "git r /d HEAD origin  1 1 0 1 0 0"),
        (
            json!({"repo": "r", "dest": "/d", "version": "v1", "remote": "up", "depth": 2, "clone": false, "update": false,
                   "force": true, "recursive": false, "bare": true, "single_branch": true}),
            "git r /d v1 up 2 0 0 1 0 1 1",
        ),
    ]);
    for (key, value, option) in [
        ("key_file", "/k", "-i /k"),
        ("ssh_opts", "-p 2", " -p 2"),
        ("accept_hostkey", "yes", "StrictHostKeyChecking=no"),
        ("accept_newhostkey", "yes", "StrictHostKeyChecking=accept-new"),
    ] {
        let plan = host().plan("git", &json!({"repo": "r", "dest": "/d", key: value}));
        assert_matches!(&plan.changes[..], [Change::Run(run)] if run.env[0].1.ends_with(option),
            "{key}");
    }
    let result = |output| host().result("git", &json!({"repo": "r", "dest": "/d"}), &[output]);
    assert_fields(
        &result("a\na\n"),
        &json!({"changed": false, "before": "a", "after": "a", "remote_url_changed": false}),
    );
    assert_fields(&result("moved\na\na\n"), &json!({"changed": true, "remote_url_changed": true}));
    assert_fields(&result("reset\na\na\n"), &json!({"changed": true}));
}
