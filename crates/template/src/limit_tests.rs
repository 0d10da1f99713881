//! Tests that every way to grow a value ends in an error instead of exhausting memory.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::*;

fn evaluate(text: &str) -> Result<Json, TemplateError> {
    let vars = Vars::new().with(BTreeMap::from([
        ("big".to_owned(), Var::Template(json!("{{ 'a' * 1000000 }}"))),
        ("copies".to_owned(), Var::Template(json!(vec!["{{ [big] * 30 }}"; 100]))),
        ("output".to_owned(), Var::Plain(json!("a".repeat(OUTPUT_BYTES_MAX + 1)))),
    ]));
    let engine = Engine::with_loader(|_| Ok(Some("{{ 'a' * 5000000 }}".to_owned())));
    engine.evaluate(&json!(text), &vars).map(|evaluated| evaluated.value)
}

#[track_caller]
fn assert_refused(text: &str) {
    let error = evaluate(text).map(drop).expect_err(text).message;
    let reasons = ["size limit", "nested too deeply", "more than 100000", "too many elements"];
    assert!(reasons.iter().any(|reason| error.contains(reason)), "{text}: {error}");
}

#[test]
fn a_search_for_each_of_many_items_is_within_the_limits() {
    let text = "{% set all = range(1600) | list %}\
                {% for i in all %}{% if i not in all %}lost{% endif %}{% endfor %}done";
    assert_eq!(evaluate(text).unwrap(), json!("done"));
}

#[test]
fn expressions_cannot_exceed_the_limits() {
    for expression in [
        "'a' * 5000000",
        "big ~ big ~ big ~ big ~ big",
        "[1] * 99000000",
        "(1,) * 99000000",
        "([big] * 9000) | string",
        "([big] * 9000) | to_json",
        "([big] * 9000) | join",
        "([big] * 9000) | sort",
        "([big] * 9000) | map('string')",
        "big.join(['a'] * 9000)",
        "'a' | center(3000000000)",
        "'a' | indent(3000000000)",
        "'a' | comment(prefix_count=3000000000)",
        "[[1]] | to_json(indent=3000000000)",
        "([1] * 9000) | to_json(indent=big)",
        "'%3000000000d' | format(1)",
        "'%.3000000000f' % 1",
        "'%*s' % (3000000000, 1)",
        "('%(a)s' * 9000) % {'a': big}",
        "'{:3000000000}'.format(1)",
        "('{0}' * 9000).format(big)",
        "'a'.ljust(3000000000)",
        "'a'.zfill(3000000000)",
        "'\t'.expandtabs(3000000000)",
        "('a' * 9000) | replace('a', big)",
        "('a' * 9000).replace('', big)",
        "('a' * 9000) | regex_replace('a', big)",
        "('a ' * 9000) | wordwrap(1, wrapstring=big)",
        "range(3000000000)",
        "range(999) | product(range(999))",
        "[1] | product(repeat=3000000000)",
        "range(20) | permutations",
        "[1] | batch(3000000000, 0)",
        "[1] | slice(3000000000)",
        "query('sequence', 'count=9 format=%3000000000d')",
        "copies",
    ] {
        assert_refused(&format!("{{{{ ({expression}) | length }}}}"));
    }
}

#[test]
fn loops_cannot_exceed_the_limits() {
    for (start, step) in [
        ("'a'", "n.v ~ n.v"),
        ("'a'", "n.v + n.v"),
        ("big", "n.v | b64encode"),
        ("[big]", "n.v + n.v"),
        ("[big]", "[n.v, n.v]"),
        ("[]", "[n.v]"),
        ("{}", "n.v | combine({i: big})"),
    ] {
        assert_refused(&format!(
            "{{% set n = namespace(v={start}) %}}\
             {{% for i in range(9000) %}}{{% set n.v = {step} %}}{{% endfor %}}"
        ));
    }
    let literal = "a".repeat(100_000);
    for body in ["{{ big }}", &literal, "{% set _ = list.append(big) %}", "{% include 'a' %}"] {
        assert_refused(&format!(
            "{{% set list = [] %}}{{% set text %}}\
             {{% for i in range(9000) %}}{body}{{% endfor %}}{{% endset %}}"
        ));
    }
}

#[test]
fn large_results_can_still_be_processed() {
    let length = evaluate("{{ (output | upper ~ 'b') | length }}");
    assert_eq!(length, Ok(json!(OUTPUT_BYTES_MAX + 2)));
}

#[test]
fn a_long_chain_is_refused_before_it_overflows_the_stack() {
    let chains = |count: usize| {
        [
            format!("{{{{ 1{} }}}}", " + 1".repeat(count)),
            format!("{{{{ 'a'{} }}}}", " | trim".repeat(count)),
            format!("{{{{ {}true }}}}", "not ".repeat(count)),
            format!("{{{{ 'a'{} }}}}", "[0]".repeat(count)),
            format!("{{% if false %}}{}{{% endif %}}", "{% elif false %}".repeat(count)),
        ]
    };
    for (short, long) in chains(200).iter().zip(chains(50_000)) {
        evaluate(short).unwrap();
        assert!(evaluate(&long).unwrap_err().message.contains("chains more than 500"));
    }
    let list = format!("{{{{ [{}] | length }}}}", "1 + 1, ".repeat(2_000));
    assert_eq!(evaluate(&list).unwrap(), json!(2_000));
    assert!(
        evaluate(&"{{ 1 + 1 }} {% if true %}a{% elif true %}{% endif %}".repeat(2_000)).is_ok()
    );
}

/// Each of these would take years if a variable that fails were evaluated at each use.
#[test]
fn a_chain_of_variables_that_fails_ends() {
    for (count, link, last, expected) in [
        (20, "{{ NEXT | default(other) }}", "{{ missing }}", "undefined"),
        (23, "{{ NEXT }}", "{{ missing }}", "`missing`"),
        (40, "{{ NEXT }}{{ NEXT }}", "end", "more than 24 variables deep"),
    ] {
        let mut vars = Vars::new();
        for index in 0..count {
            let text = link.replace("NEXT", &format!("v{}", index + 1));
            vars.set(format!("v{index}"), Var::Template(json!(text)));
        }
        vars.set(format!("v{count}"), Var::Template(json!(last)));
        let error = Engine::new().evaluate(&json!("{{ v0 }}"), &vars).map(drop).unwrap_err();
        assert!(error.message.contains(expected), "{error:?}");
    }
}
