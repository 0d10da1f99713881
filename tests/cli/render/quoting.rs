//! Property tests: the real parser of each format reads back what its quoting filter was given.

use k3sup_rs_template::{Engine, Var, Vars};
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::{Value as Json, json};

use super::*;

/// Returns the same 300 strings in every run, made of what is special in some format.
fn samples() -> Vec<String> {
    let fragments = [
        "no", "y", "null", "1e3", "0o7", "08", "12:30", "2024-1-2", ": ", " #", "${A}", "$A", "%n",
        "\\n", "\n", "\t", "\r", "\u{85}", "\u{2028}", "é", "😀", "\"", "'", "\\", " ",
    ];
    let part =
        prop_oneof![prop::sample::select(fragments.to_vec()).prop_map(str::to_owned), "[ -~]"];
    let strategy = prop::collection::vec(part, 1..5).prop_map(|parts| parts.concat());
    let mut runner = TestRunner::deterministic();
    (0..300).map(|_| strategy.new_tree(&mut runner).unwrap().current()).collect()
}

/// Returns each sample that `expression` accepts as `text`, with the result.
fn quoted(expression: &str) -> Vec<(String, String)> {
    let engine = Engine::new();
    let apply = |text: String| {
        let mut vars = Vars::new();
        vars.set("text", Var::Plain(text.as_str().into()));
        Some((text, engine.render(&format!("{{{{ {expression} }}}}"), &vars).ok()?.text))
    };
    let accepted: Vec<_> = samples().into_iter().filter_map(apply).collect();
    assert!(accepted.len() > 150, "{expression} accepts only {} samples", accepted.len());
    accepted
}

/// Writes `text` to a file, whose path is the last argument of `program`.
fn parse_with(program: &str, args: &[&str], name: &str, text: &str) -> Output {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    run_validator(program, &[args, &[path.to_str().unwrap()]].concat())
}

/// Returns YAML documents with the values that they must have.
fn yaml_documents() -> Vec<(String, Json)> {
    let mut documents = Vec::new();
    for (expression, suffix) in [
        ("'k: ' ~ text | quote_yaml", ""),
        ("'k: ' ~ text | to_inline_yaml", ""),
        ("{'k': text} | to_config_yaml", ""),
        ("'k: ' ~ (text ~ '\n') | to_yaml_block(2)", "\n"),
    ] {
        let document =
            |(text, yaml): (String, String)| (yaml + "\n", json!({ "k": text + suffix }));
        documents.extend(quoted(expression).into_iter().map(document));
    }
    documents
}

#[test]
fn the_built_in_node_reads_yaml_back() {
    for (text, expected) in yaml_documents() {
        let root = k3sup_rs_core::yaml::parse("config.yaml", &text).unwrap().into_root();
        assert_eq!(root.decode::<Json>().unwrap(), expected, "{text}");
    }
}

#[test]
#[ignore = "needs cloud-init's PyYAML: run `cargo xtask test`"]
fn pyyaml_reads_yaml_back() {
    let (texts, expected): (Vec<String>, Vec<Json>) = yaml_documents().into_iter().unzip();
    let script = "import json, sys, yaml; print(json.dumps([yaml.safe_load(t) for t in json.load(open(sys.argv[1]))]))";
    let output =
        parse_with("/usr/bin/python3", &["-c", script], "texts.json", &json!(texts).to_string());
    assert!(output.status.success(), "{}", shown(&output));
    assert_eq!(serde_json::from_slice::<Vec<Json>>(&output.stdout).unwrap(), expected);
}

#[test]
fn the_shell_reads_assignments_back() {
    for (expression, reader) in [
        ("text | quote_single", "printf '%s\\0' \"$V\""),
        ("text | quote_double", "printf '%s\\0' \"$V\""),
        // As OpenRC reads `command_args`.
        ("text | quote | quote_double", "eval \"printf '%s\\0' $V\""),
    ] {
        let (texts, words): (Vec<String>, Vec<String>) = quoted(expression).into_iter().unzip();
        let lines: Vec<String> = words.iter().map(|word| format!("V={word}\n{reader}\n")).collect();
        let output = parse_with("sh", &[], "script", &lines.concat());
        let read = String::from_utf8(output.stdout).unwrap();
        assert_eq!(read.split_terminator('\0').collect::<Vec<_>>(), texts, "{expression}");
    }
}

#[test]
#[ignore = "needs systemd: run `cargo xtask test`"]
fn systemd_reads_words_back() {
    // systemd reports a relative path, as it has read it, and ignores the rest of that line only.
    let words = quoted("('x' ~ text ~ 'x') | quote_systemd");
    let lines: Vec<String> =
        words.iter().map(|(_, word)| format!("ReadWritePaths={word}\n")).collect();
    let unit = format!("[Service]\nExecStart=/bin/true\n{}", lines.concat());
    let report = shown(&parse_with("systemd-analyze", &["verify"], "quoting.service", &unit));
    for (text, _) in words {
        assert!(
            report.contains(&format!("not absolute, ignoring: x{text}x\n")),
            "{text:?}: {report}"
        );
    }
}

#[test]
#[ignore = "needs HAProxy: run `cargo xtask test`"]
fn haproxy_reads_words_back() {
    // HAProxy reports an unknown keyword as it has read it, and stops after 50 errors.
    for words in quoted("('x' ~ text) | quote_haproxy").chunks(40) {
        let lines: Vec<String> = words.iter().map(|(_, word)| format!("    {word}\n")).collect();
        let report = shown(&parse_with(
            "haproxy",
            &["-c", "-f"],
            "haproxy.cfg",
            &format!("global\n{}", lines.concat()),
        ));
        for (text, _) in words {
            assert!(
                report.contains(&format!("unknown keyword 'x{text}' in")),
                "{text:?}: {report}"
            );
        }
    }
}

#[test]
#[ignore = "needs nginx: run `cargo xtask test`"]
fn nginx_reads_words_back() {
    // nginx reports the first unknown directive as it has read it.
    for (text, word) in quoted("('x' ~ text) | quote_nginx").into_iter().take(100) {
        let report = shown(&parse_with(
            "nginx",
            &["-t", "-e", "stderr", "-c"],
            "nginx.conf",
            &format!("{word};\n"),
        ));
        assert!(
            report.contains(&format!("unknown directive \"x{text}\" in")),
            "{text:?}: {report}"
        );
    }
}

#[test]
#[ignore = "needs root and keepalived: run `cargo xtask test`"]
fn keepalived_reads_words_back() {
    prerequisites::root();
    // keepalived reports an unknown keyword as it has read it.
    let words = quoted("('x' ~ text) | quote_keepalived");
    let lines: Vec<String> = words.iter().map(|(_, word)| format!("{word} argument\n")).collect();
    let report =
        shown(&parse_with("keepalived", &["-t", "-f"], "keepalived.conf", &lines.concat()));
    for (text, _) in words {
        assert!(report.contains(&format!("Unknown keyword 'x{text}'")), "{text:?}: {report}");
    }
}
