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
