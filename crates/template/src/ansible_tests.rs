//! Tests that compare results with those of ansible-core 2.19.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use k3sup_rs_core::secret::Secret;
use serde_json::{Map, Value as Json, json};

use super::*;

/// A fake control node with one file, one environment variable and one plugin. Its vault decrypts
/// only `sealed`.
#[derive(Debug)]
struct FakeControlNode;

impl LookupContext for FakeControlNode {
    fn open_vault(&self, encrypted: &str) -> Result<Secret, String> {
        if encrypted == "sealed" {
            Ok(Secret::new("open {{ port }}"))
        } else {
            Err("wrong password".to_owned())
        }
    }

    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, String> {
        Ok((path == Path::new("/play/templates/a.j2"))
            .then(|| b"port={{ port }} {{ more }}\n".to_vec()))
    }

    fn look(&self, path: &Path) -> Option<PathMetadata> {
        let is_there = path == Path::new("/play/templates/a.j2");
        is_there.then_some(PathMetadata {
            is_file: true,
            is_directory: false,
            is_link: false,
            is_mount: false,
            id: (1, 2),
        })
    }

    fn environment(&self, name: &str) -> Option<String> {
        (name == "HOME").then(|| "/root".to_owned())
    }

    fn has_plugin(&self, kind: PluginKind, name: &str) -> bool {
        kind == PluginKind::Filter && name == "shout"
    }

    fn plugin(
        &self,
        _: PluginKind,
        _: &str,
        arguments: &[Json],
        _: &Map<String, Json>,
    ) -> Result<Json, String> {
        let text = arguments.first().and_then(Json::as_str).unwrap_or_default();
        Ok(json!(format!("{}!", text.to_uppercase())))
    }
}

fn vars() -> Vars {
    let values = json!({
        "port": 80,
        "name": "web",
        "playbook_dir": "/play",
        "nums": [3, 1, 2, 1],
        "dict": {"z": 1, "a": {"b": 2}},
        "users": [{"name": "ann", "id": 2, "keys": ["k1", "k2"]}, {"name": "bob", "id": 1}],
        "version": "v1.28.3+k3s1",
        "sealed": {k3sup_rs_core::yaml::VAULT_KEY: "sealed"},
        "plain": {k3sup_rs_core::yaml::UNSAFE_KEY: "{{ port }}"},
    });
    let Json::Object(values) = values else { return Vars::new() };
    let layer: BTreeMap<String, Var> =
        values.into_iter().map(|(name, value)| (name, Var::Template(value))).collect();
    Vars::for_host("web1").with(layer).with_outside(Some(Arc::new(FakeControlNode)))
}

#[track_caller]
fn check(cases: &[(&str, Json)]) {
    for (text, expected) in cases {
        let text = if text.contains("{{") || text.contains("{%") {
            (*text).to_owned()
        } else {
            format!("{{{{ {text} }}}}")
        };
        let found = Engine::new().evaluate(&json!(text), &vars()).map(|found| found.value);
        assert_eq!(found.as_ref(), Ok(expected), "{text}");
    }
}

#[test]
fn default_applies_to_nested_undefined_values() {
    check(&[
        ("nowhere.b.c | default('x')", json!("x")),
        ("dict['q']['r'] | default('x')", json!("x")),
        ("nowhere | upper | default('x')", json!("x")),
        ("dict.q.r is defined", json!(false)),
        ("{% for user in users %}{{ user.home.shell | default('sh') }}{% endfor %}", json!("shsh")),
    ]);
    let error = Engine::new().evaluate(&json!("{{ dict.q.r }}"), &vars()).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Undefined);
}

#[test]
fn python_in_templates() {
    check(&[
        (r"version | regex_replace('^v(\d+)\.(\d+).*$', '\1-\2')", json!("1-28")),
        (r"'foobar' | regex_replace('foo(?=bar)', 'x')", json!("xbar")),
        ("'%s-%02d' % (name, 5)", json!("web-05")),
        (
            "(('2024-03-01' | to_datetime('%Y-%m-%d')) - ('2024-02-01' | to_datetime('%Y-%m-%d'))).days",
            json!(29),
        ),
        (
            "{% set l = [] %}{% for n in nums %}{% set _ = l.append(n + 1) %}{% endfor %}{{ l }}",
            json!([4, 2, 3, 2]),
        ),
        ("'7'.zfill(3) ~ 'a-b'.partition('-')[2]", json!("007b")),
        ("nums.index(2)", json!(2)),
    ]);
}

#[test]
fn lookups_and_plugins_use_the_control_node() {
    check(&[
        ("lookup('env', 'HOME')", json!("/root")),
        ("lookup('template', 'a.j2', template_vars={'more': 7})", json!("port=80 7\n")),
        ("'/play/templates/a.j2' is file", json!(true)),
        ("'/nowhere' is exists", json!(false)),
        ("name | shout", json!("WEB!")),
        ("query('sequence', '1-5/2:h%02d')", json!(["h01", "h03", "h05"])),
        ("lookup('vars', 'na' ~ 'me')", json!("web")),
        ("lookup('file', 'none', errors='ignore') is none", json!(true)),
    ]);
    let with = |name: &str, terms: Json| {
        Engine::new().loop_items(name, &terms, "", &vars()).unwrap().0.value
    };
    assert_eq!(with("items", json!(["{{ nums }}", 7])), json!([3, 1, 2, 1, 7]));
    assert_eq!(with("dict", json!("{{ {'a': 1} }}")), json!([{"key": "a", "value": 1}]));
    assert_eq!(
        with("subelements", json!(["{{ users }}", "keys", {"flags": null, "skip_missing": true}])),
        json!([[{"name": "ann", "id": 2}, "k1"], [{"name": "ann", "id": 2}, "k2"]])
    );
    assert_eq!(with("nested", json!([[1, 2], ["a"]])), json!([[1, "a"], [2, "a"]]));
}

#[test]
fn yaml_tags_apply_when_the_value_is_used() {
    let engine = Engine::new();
    let sealed = engine.evaluate(&json!("x {{ sealed }}"), &vars()).unwrap();
    assert_eq!((sealed.value, sealed.secret), (json!("x open 80"), true));
    let plain = engine.evaluate(&json!("{{ plain }}"), &vars()).unwrap();
    assert_eq!((plain.value, plain.secret), (json!("{{ port }}"), false));
    let other = json!({"a": {k3sup_rs_core::yaml::VAULT_KEY: "other"}});
    assert!(engine.evaluate(&other, &vars()).unwrap_err().message.contains("wrong password"));
}

#[test]
fn jinja2_header_overrides_the_syntax() {
    let text = "#jinja2: variable_start_string: '[%', variable_end_string: '%]', trim_blocks: False\n{% if true %}\n[% port %] {{ x }}\n{% endif %}\n";
    let rendered = Engine::new().render(text, &vars()).unwrap().text;
    assert_eq!(rendered, "\n80 {{ x }}\n\n");
}

#[test]
fn address_filters_match_ansible_utils() {
    check(&[
        ("'10.0.0.1/24' | ansible.utils.ipaddr('network')", json!("10.0.0.0")),
        ("'10.0.0.0/24' | ansible.utils.ipaddr(-2)", json!("10.0.0.254/24")),
        (
            "['10.0.0.1', 'x', 'fd00::1'] | ansible.utils.ipwrap",
            json!(["10.0.0.1", "x", "[fd00::1]"]),
        ),
        ("'192.168.0.0/16' | ansible.utils.ipsubnet(20, -1)", json!("192.168.240.0/20")),
        ("'192.168.0.0/24' | ansible.utils.network_in_usable('192.168.0.255')", json!(false)),
        ("'8.8.8.8' | ansible.utils.ipaddr('public')", json!("8.8.8.8")),
    ]);
}

#[test]
fn an_error_in_an_imported_macro_names_its_file() {
    let macros = "{% macro show(a) %}\n\n{{ a.b }}{% endmacro %}";
    let engine = Engine::with_loader(move |_| Ok(Some(macros.to_owned())));
    let error = engine.render("{% from 'm.j2' import show %}{{ show({}) }}", &vars()).unwrap_err();
    assert_eq!((error.line, error.message.as_str()), (None, "m.j2:3: `a.b` is undefined"));
}
