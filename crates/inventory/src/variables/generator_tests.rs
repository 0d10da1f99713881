//! Tests of the schema and of new inventories.

use k3sup_rs_core::yaml::{self, report};
use k3sup_rs_protocol::layout::{Distribution, Role};
use serde_json::Value as Json;

use super::super::tests::{resolve_valid, value};
use super::tests::k3s;
use super::*;

#[test]
fn the_examples_in_a_new_inventory_are_valid() {
    for distribution in [Distribution::K3s, Distribution::Embedded] {
        let hosts =
            vec![OutlineHost { name: "007".to_owned(), role: Role::Server, variables: Vec::new() }];
        let mut text = InventoryOutline { distribution, variables: Vec::new(), hosts }.to_yaml();
        for variable in catalog::all() {
            text = text.replace(&format!("# {}: ", variable.name), &format!("{}: ", variable.name));
        }
        let inventory = resolve_valid(&text);
        assert_eq!(value(&inventory, "007", "firewall"), true);
        assert_eq!(report(&inventory.warnings), "");
        assert!(is_valid_inventory(&text), "{text}");
    }
}

#[test]
fn the_schema_accepts_valid_inventories_only() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../inventories");
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| path.is_file()) {
        let text = std::fs::read_to_string(path).unwrap();
        assert!(is_valid_inventory(&text), "{text}");
    }
    for (variables, is_valid) in [
        ("api_port: '{{ port }}'\nown: [1]\nconfig: {newer: 1}", true),
        ("api_port: 70000", false),
        ("server_role: master", false),
        ("snapshot: {retension: 1}", false),
        ("config: {debug: perhaps}", false),
    ] {
        assert_eq!(is_valid_inventory(&k3s(variables)), is_valid, "{variables}");
    }
    assert!(!is_valid_inventory("servers: {host: {s1: }}"));
}

fn is_valid_inventory(text: &str) -> bool {
    let schema = json_schema(SchemaSubject::Inventory);
    conforms(&yaml::parse("i", text).unwrap().root().to_json(), &schema, &schema)
}

/// Validates `value` with the keywords of JSON Schema that the generated schema uses.
fn conforms(value: &Json, schema: &Json, root: &Json) -> bool {
    let Some(keywords) = schema.as_object() else { return schema == true };
    let has_type = |name: &Json| match name.as_str().unwrap() {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        _ => value.is_object(),
    };
    keywords.iter().all(|(keyword, argument)| {
        let list = argument.as_array().map_or(std::slice::from_ref(argument), Vec::as_slice);
        let mut entries = value.as_object().into_iter().flatten();
        match keyword.as_str() {
            "$schema" | "title" | "description" | "definitions" => true,
            "$ref" => {
                conforms(value, root.pointer(&argument.as_str().unwrap()[1..]).unwrap(), root)
            }
            "allOf" => list.iter().all(|schema| conforms(value, schema, root)),
            "anyOf" => list.iter().any(|schema| conforms(value, schema, root)),
            "type" => list.iter().any(has_type),
            "enum" => list.contains(value),
            "minimum" => !value.is_number() || value.as_f64() >= argument.as_f64(),
            "maximum" => !value.is_number() || value.as_f64() <= argument.as_f64(),
            "pattern" => value.as_str().is_none_or(|text| {
                regex::Regex::new(argument.as_str().unwrap()).unwrap().is_match(text)
            }),
            "items" => {
                value.as_array().into_iter().flatten().all(|item| conforms(item, argument, root))
            }
            "properties" => entries.all(|(key, value)| {
                argument.get(key).is_none_or(|schema| conforms(value, schema, root))
            }),
            "additionalProperties" => entries.all(|(key, value)| {
                schema["properties"].get(key).is_some() || conforms(value, argument, root)
            }),
            other => panic!("the keyword {other} is not implemented"),
        }
    })
}
