use serde_json::json;

use super::settings::TABLE;
use super::*;

fn config(text: &str, environment: &[(&str, &str)]) -> Config {
    let environment = environment.iter().map(|&(name, value)| (name.into(), value.into()));
    Config::parse(Some("/site/ansible.cfg".into()), text, environment.collect())
}

#[test]
fn every_row_of_the_table_is_read() {
    let rows = TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    assert_eq!(rows.count(), SETTINGS.len());
    for setting in SETTINGS.iter().filter(|setting| !setting.default.is_empty()) {
        assert_ne!(Config::default().value(setting.name), Some(Json::Null), "{}", setting.name);
    }
}

#[test]
fn values_are_typed_and_the_environment_wins() {
    let text = "[defaults]
  Forks: 7 ; comment
  timeout = 1
  home = ~/a
  strategy = mitogen_free
  inventory = one, $SITE/two
  remote_user = \"ops\"
[ssh_connection]
timeout = 2
ssh_args = -C
  -4
";
    let config = config(text, &[("HOME", "/h"), ("SITE", "/s"), ("ANSIBLE_REMOTE_PORT", "2222")]);
    for (name, value) in [
        ("DEFAULT_FORKS", json!(7)),
        ("ssh.timeout", json!(2)),
        ("ssh.port", json!(2222)),
        ("ssh.ssh_args", json!("-C\n-4")),
        ("DEFAULT_STRATEGY", json!("free")),
        ("DEFAULT_REMOTE_USER", json!("ops")),
        ("DEFAULT_HOST_LIST", json!(["/site/one", "/s/two"])),
        ("COLLECTIONS_PATHS", json!(["/h/a/collections", "/usr/share/ansible/collections"])),
        ("ERROR_ON_MISSING_HANDLER", json!(true)),
    ] {
        assert_eq!(config.value(name), Some(value), "{name}");
    }
    assert_eq!(config.value("NO_SUCH_SETTING"), None);
    let origins = ["DEFAULT_FORKS", "ssh.port", "TAGS_RUN"].map(|it| config.origin(it).unwrap());
    assert_eq!(origins, ["/site/ansible.cfg", "env: ANSIBLE_REMOTE_PORT", "default"]);
    assert_eq!(config.check(), Ok(Vec::new()));
}

#[test]
fn settings_without_effect_are_named() {
    let text = "[defaults]
nocows = 1
retry_files_enabled = false
remote_usr = x
become = true
[ssh_connection]
pipelining = true
[default]
forks = 1
[callback_profile_tasks]
sort_order = none
";
    let environment = [("ANSIBLE_FORK", "1"), ("ANSIBLE_DEBUG", "1"), ("ANSIBLE_MINE", "1")];
    let expected = [
        "unknown variable ANSIBLE_FORK (did you mean ANSIBLE_FORKS?)",
        "/site/ansible.cfg:4:1: unknown key `remote_usr` in [defaults] (did you mean \
         `remote_user`?)",
        "/site/ansible.cfg:5:1: unknown key `become` in [defaults] (it belongs in \
         [privilege_escalation])",
        "/site/ansible.cfg:9:1: `forks` is in the unknown section [default] (did you mean \
         [defaults]?)",
        "these Ansible settings have no effect here: ANSIBLE_DEBUG, [callback_profile_tasks], \
         nocows, pipelining",
    ];
    assert_eq!(config(text, &environment).check().unwrap(), expected);
}

#[test]
fn invalid_and_unsupported_values_are_refused() {
    for (line, expected) in [
        ("forks = many", "`forks` must be a whole number"),
        ("host_key_checking = true # always", "`host_key_checking` must be `true` or `false`"),
        ("fact_caching = redis", "`fact_caching` supports only `memory`, `jsonfile`"),
        ("hash_behaviour = merge", "`hash_behaviour` supports only its default, `replace`"),
        ("plugin_filters_cfg = x", "`plugin_filters_cfg` is not supported"),
        ("forks 5", "expected `key = value` or `[section]`"),
    ] {
        let errors = config(&format!("[defaults]\n{line}\n"), &[]).check().unwrap_err();
        assert_eq!(errors, [format!("/site/ansible.cfg:2:1: {expected}")]);
    }
    assert!(config("forks = 5\n", &[]).check().is_err());
    assert!(config("", &[("ANSIBLE_SUDO_FLAGS", "-H -E")]).check().is_err());
    assert!(config("", &[("ANSIBLE_SUDO_FLAGS", "-S -H")]).check().is_ok());
}

#[test]
fn every_setting_that_is_not_honoured_is_named_when_it_is_changed() {
    for setting in SETTINGS.iter().filter(|setting| setting.treatment != Treatment::Used) {
        for (section, key) in &setting.keys {
            let result = config(&format!("[{section}]\n{key} = 12345\n"), &[]).check();
            assert_eq!(result.is_err(), setting.treatment == Treatment::Fixed, "{key}");
            assert!(result.unwrap_or_else(|errors| errors).concat().contains(key), "{key}");
        }
    }
}
