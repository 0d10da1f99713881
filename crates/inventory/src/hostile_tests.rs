//! Tests with values that are dangerous in commands, paths or terminal output.

use k3sup_rs_core::yaml;
use proptest::prelude::*;
use serde_json::json;

use super::tests::{error_report, resolve_valid, value};
use super::*;

const HOSTILE: [&str; 10] = [
    "'; touch /tmp/pwn #",
    "$(touch /tmp/pwn)",
    "`id`",
    "a\nb",
    "-oProxyCommand=id",
    "-x",
    "a\0b",
    "../../etc",
    "\u{1b}[31m",
    "{{ 7 * 7 }}{% raw %}",
];

#[test]
fn hostile_values_are_preserved_or_rejected() {
    for hostile in HOSTILE {
        let quoted = serde_json::to_string(hostile).unwrap();
        for name in [
            "ansible_host",
            "ansible_user",
            "ansible_become_user",
            "cluster_name",
            "distribution",
            "ansible_port",
            "ansible_connection",
            "ansible_become_method",
        ] {
            let text = format!("servers: {{hosts: {{s1: {{{name}: {quoted}}}}}}}");
            assert!(error_report(&text).starts_with("i.yml:1:"), "{text}");
        }
        let text = format!("a: {{hosts: {{{quoted}: }}}}");
        let report = error_report(&text);
        assert!(!report.contains(|c: char| c.is_control() && c != '\n'), "{text}: {report:?}");
        // Free-form text passes through unchanged unless it is a template.
        if !hostile.contains("{{") {
            let inventory = resolve_valid(&format!("a: {{hosts: {{x: {{motd: {quoted}}}}}}}"));
            assert_eq!(value(&inventory, "x", "motd"), json!(hostile));
        }
    }
}

/// Returns everything that reading this inventory reports.
fn diagnostics(file: &str, text: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(file), text).unwrap();
    match Inventory::load(&dir.path().join(file), ExtraVars::default()) {
        Ok(inventory) => yaml::report(&inventory.warnings),
        Err(errors) => yaml::report(&errors),
    }
}

#[test]
fn no_slip_in_the_punctuation_makes_a_message_quote_a_secret() {
    let yaml = "servers:
  vars:
    cluster_name: home
    token: hunter2
    snapshot: {retention: 5, s3: {bucket: b, access_key: a, secret_key: hunter2}}
  hosts:
    s1: {ansible_port: 22, ansible_become_password: hunter2, ansible_user: pi}
";
    let ini = "[servers]
s1 ansible_port=22 ansible_password=hunter2 ansible_user=pi
[all:children]
servers
[all:vars]
cluster_name=home
token=hunter2
";
    let mut leaks = Vec::new();
    for (file, text) in [("inventory.yaml", yaml), ("hosts.ini", ini)] {
        for (at, _) in text.match_indices(|it: char| !it.is_alphanumeric() && it != '_') {
            for replacement in ["", " ", ":", "="] {
                let edited = format!("{}{replacement}{}", &text[..at], &text[at + 1..]);
                // Without any separator, nothing tells where the name of a secret ends.
                let is_delimited = !edited.contains("dhunter2") && !edited.contains("nhunter2");
                let report = diagnostics(file, &edited);
                leaks.extend((is_delimited && report.contains("hunter2")).then_some(report));
            }
        }
    }
    assert!(leaks.is_empty(), "{leaks:#?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn arbitrary_inventories_do_not_panic(
        text in "(all:|servers:|hosts:|vars:|children:|a\\[1:3\\]:|token: x|ansible_port: 1|[ \n{},:a-c\\[\\]\"'-]|\n  |\n    ){0,40}",
        pattern in "[a-c*?!&~:,\\[\\]0-9-]{0,20}",
    ) {
        if let Ok(document) = yaml::parse("i.yml", &text) {
            let source = InventoryDocument::new("i.yml", document);
            let sources = InventorySources { inventory: vec![source], ..InventorySources::default() };
            if let Ok(inventory) = Inventory::resolve(&sources) {
                let _ = inventory.select(&pattern);
            }
        }
        let _ = ini::parse("i", &text, &[]);
        let _ = Inventory::extra_vars(&[text.trim_start_matches('@')]);
        let _ = range::expand(&pattern);
    }
}
