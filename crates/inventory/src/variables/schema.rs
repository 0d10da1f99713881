//! Generates the JSON Schema with which editors complete and check inventories.

use k3sup_rs_protocol::k3s::flags;
use serde_json::{Map, Value as Json, json};

use super::catalog;
use super::description::{Form, Strictness, Variable};
use super::node_settings::setting_form;
use super::syntax::Syntax;

/// The kind of file that a schema describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchemaSubject {
    /// A YAML inventory.
    Inventory,
    /// A file in `group_vars` or `host_vars`, or one for `-e @file`.
    Variables,
}

/// Returns a JSON Schema (draft 7). It accepts every file that the cluster commands accept, but
/// does not know all of their rules.
pub fn json_schema(subject: SchemaSubject) -> Json {
    let reference = |name: &str| json!({ "$ref": format!("#/definitions/{name}") });
    let mapping_of =
        |name: &str| json!({ "type": ["object", "null"], "additionalProperties": reference(name) });
    let (title, root) = match subject {
        SchemaSubject::Inventory => ("k3sup-rs inventory", "groups"),
        SchemaSubject::Variables => ("k3sup-rs variables", "variables"),
    };
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": title,
        "allOf": [reference(root)],
        "definitions": {
            "groups": mapping_of("group"),
            "group": {
                "type": ["object", "null"],
                "properties": {
                    "hosts": or_name(mapping_of("variables")),
                    "vars": reference("variables"),
                    "children": or_name(reference("groups")),
                },
                "additionalProperties": false,
            },
            "variables": { "type": ["object", "null"], "properties": properties(catalog::all()) },
            "computed": {
                "description": "A template, a vault-encrypted value, or nothing",
                "type": ["string", "null"],
                "pattern": r"\{[{%]|^\s*\$ANSIBLE_VAULT|^$",
            },
        },
    })
}

/// Also allows a single name in place of a mapping of hosts or groups.
fn or_name(mapping: Json) -> Json {
    any_of([mapping, json!({ "type": "string" })])
}

fn any_of<const N: usize>(schemas: [Json; N]) -> Json {
    json!({ "anyOf": Vec::from(schemas) })
}

fn properties<'a>(variables: impl Iterator<Item = &'a Variable>) -> Map<String, Json> {
    let property = |variable: &Variable| {
        let default = variable.default.map(|default| format!(" Default: {default}."));
        let description = format!("{}.{}", variable.help, default.unwrap_or_default());
        let schema = match variable.strictness {
            Strictness::Warning => json!({ "description": description }),
            _ => json!({ "description": description, "allOf": [value_schema(variable.form)] }),
        };
        (variable.name.to_owned(), schema)
    };
    variables.map(property).collect()
}

fn value_schema(form: Form) -> Json {
    any_of([literal_schema(form), json!({ "$ref": "#/definitions/computed" })])
}

fn literal_schema(form: Form) -> Json {
    let scalar = json!({ "type": ["string", "number", "boolean"] });
    let text = |pattern: &str| json!({ "type": "string", "pattern": pattern });
    let list = |item: Form| json!({ "type": "array", "items": value_schema(item) });
    let record = |keys: &[Variable]| json!({ "type": "object", "properties": properties(keys.iter()), "additionalProperties": false });
    match form {
        // Editors read YAML 1.2, in which `yes` is a string.
        Form::Boolean => any_of([
            json!({ "type": "boolean" }),
            json!({ "enum": [0, 1] }),
            text(
                "^([Tt]rue|TRUE|[Ff]alse|FALSE|[Yy]es|YES|[Nn]o|NO|[Oo]n|ON|[Oo]ff|OFF|[01YyNnTtFf])$",
            ),
        ]),
        Form::Integer(min, max) => {
            any_of([json!({ "type": "integer", "minimum": min, "maximum": max }), text("^[0-9]+$")])
        }
        Form::Seconds => any_of([json!({ "type": "number", "minimum": 0 }), text("^[0-9]")]),
        Form::Text(Syntax::K3sVersion) => text(r"^v?[0-9]+\.[0-9]+\.[0-9]+.*(\+|-|%2B)k3s"),
        Form::Text(_) => scalar,
        Form::Joined(_) | Form::Scalars => any_of([scalar, json!({ "type": "array" })]),
        Form::Choice(choices) => json!({ "enum": choices }),
        Form::List(item) => any_of([list(*item), scalar]),
        Form::Pairs(_) | Form::Mapping(_) | Form::Arguments => {
            json!({ "type": ["array", "object", "string"] })
        }
        Form::Record(keys) => record(keys),
        Form::Entry(keys) => any_of([record(keys), scalar]),
        Form::OptionalRecord(keys) => any_of([record(keys), literal_schema(Form::Boolean)]),
        Form::PerArchitecture(form) => any_of([
            literal_schema(*form),
            json!({ "type": "object", "additionalProperties": value_schema(*form) }),
        ]),
        Form::KubeletConfig | Form::Registries | Form::Document => {
            json!({ "type": ["object", "string"] })
        }
        Form::Settings => {
            let setting = |name: &str| (name.to_owned(), value_schema(setting_form(name)));
            let settings: Map<String, Json> = flags::setting_names().map(setting).collect();
            json!({ "type": ["object", "string"], "properties": settings })
        }
    }
}
