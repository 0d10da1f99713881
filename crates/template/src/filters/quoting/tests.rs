//! Exact results of the filters. `tests/cli/render/quoting.rs` reads them back with the real parsers.

use k3sup_rs_core::secret::Secret;
use serde_json::json;

use super::yaml;
use crate::{Engine, Var, Vars};

fn apply(filter: &str, value: Var) -> Result<String, String> {
    let mut vars = Vars::new();
    vars.set("value", value);
    let rendered = Engine::new().render(&format!("{{{{ value | {filter} }}}}"), &vars);
    rendered.map(|rendered| rendered.text).map_err(|error| error.to_string())
}

#[test]
fn ordinary_values_are_written_as_they_are() {
    let filters =
        ["yaml", "setting", "systemd", "systemd_argument", "haproxy", "nginx", "keepalived"];
    for text in ["server1", "10.0.0.1", "2001:470:0:0:0:0:0:1", "::1", "/var/lib/k3s", "500ms"] {
        for filter in filters {
            assert_eq!(apply(&format!("quote_{filter}"), Var::Plain(text.into())).unwrap(), text);
        }
    }
    let config = json!({ "b": ["no", "0640", 5], "a": { "c": "x y", "d": "two\nlines" }, "e": "" });
    let written = |filter| apply(filter, Var::Plain(config.clone())).unwrap();
    assert_eq!(written("to_config_yaml"), written("to_nice_yaml"));
    assert_eq!(written("to_inline_yaml"), written("to_json"));
}

#[test]
fn strings_that_only_go_yaml_takes_for_other_types_are_quoted() {
    for text in ["y", "N", "1e3", "12e45", "08", "0o17", "0X1F", "2024-1-2"] {
        assert_eq!(yaml::string(text), format!("\"{text}\""));
        let written = yaml::document(&json!({ "k": text, "l": [text] })).unwrap();
        assert_eq!(written, format!("k: \"{text}\"\nl: [\"{text}\"]\n"));
    }
    assert_eq!((yaml::setting("12"), yaml::setting("012")), ("12".into(), "\"012\"".into()));
}

#[test]
fn special_characters_are_escaped_for_the_format() {
    for (filter, text, expected) in [
        ("quote_systemd", "-/my disk/100%", r#""-/my disk/100%%""#),
        ("quote_systemd_argument", "$HOME", "$$HOME"),
        ("quote_single", "it's", r#"'it'"'"'s'"#),
        ("quote_keepalived", "a#b", r#""a#b""#),
        ("url_host", "2001:db8::1", "[2001:db8::1]"),
        ("url_host", "[2001:db8::1]", "[2001:db8::1]"),
        ("first_address", "10.0.0.1, fd00::1", "10.0.0.1"),
    ] {
        assert_eq!(apply(filter, Var::Plain(text.into())).unwrap(), expected, "{filter}");
    }
}

#[test]
fn a_refusal_names_the_variable_and_not_its_secret_value() {
    let error =
        apply("quote_keepalived('password')", Var::Secret(Secret::new("hun\"ter"))).unwrap_err();
    assert!(error.starts_with("`password` must not contain") && !error.contains("hun"), "{error}");
    let error = apply("quote_haproxy('path')", Var::Plain(json!(["/a"]))).unwrap_err();
    assert_eq!(error, "`path` must be a single value, not a list or mapping");
}
