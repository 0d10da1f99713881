//! Tells Jinja from the other uses of braces in manifests and values: Go templates, shell scripts, dashboards.

use serde_json::Value as Json;

use super::{Engine, Var, Vars, tagged_unsafe, unsafe_content};

/// The statements with which a template can begin.
const STATEMENTS: [&str; 14] = [
    "autoescape",
    "block",
    "do",
    "extends",
    "filter",
    "for",
    "from",
    "if",
    "import",
    "include",
    "macro",
    "raw",
    "set",
    "with",
];

/// The actions of Go templates that are also valid Jinja.
const GO_ACTIONS: [&str; 5] = ["break", "continue", "else", "end", "now"];

/// The variables of Argo Workflows.
const ARGO_VARIABLES: [&str; 7] =
    ["inputs", "item", "outputs", "pod", "steps", "tasks", "workflow"];

/// The usual Prometheus labels that are also variables of every run.
const METRIC_LABELS: [&str; 4] = ["cluster", "node", "node_name", "role"];

/// The number of characters before a tag that are searched for its context.
const CONTEXT_LENGTH: usize = 200;

const HEADER: &str = "#jinja2:";

/// Returns whether `text` uses Jinja. A tag that could be a misspelt variable counts, so that
/// rendering reports it.
pub fn is_template(engine: &Engine, vars: &Vars, text: &str) -> bool {
    if text.starts_with(HEADER)
        || tags(text, "{%", "%}").any(|(_, body)| STATEMENTS.contains(&first_name(body)))
    {
        return true;
    }
    let (is_valid_file, is_argo) = (engine.check_text(text).is_ok(), text.contains("argoproj.io/"));
    tags(text, "{{", "}}").any(|(before, body)| {
        let (name, line) = (first_name(body), end_of_line(before));
        let is_path = first_path(body) == body;
        let is_legend = is_path && line.contains("legend");
        if vars.get(name).is_some() {
            return !(is_legend && METRIC_LABELS.contains(&body));
        }
        let is_placeholder = is_legend
            || (is_path && (line.ends_with('$') || line.trim_start().starts_with('#')))
            || (is_argo && ARGO_VARIABLES.contains(&name));
        !is_placeholder
            && !is_go_action(body)
            && (is_valid_file || engine.check_text(&format!("{{{{ {body} }}}}")).is_ok())
    })
}

/// Returns `vars` with the rule of [`is_template`] applied to each string. A chart's values may come
/// from any variable.
pub fn with_other_braces_kept(engine: &Engine, vars: &Vars) -> Vars {
    let mut kept = vars.clone();
    for name in vars.names() {
        let Some(original @ (Var::Template(_) | Var::Sensitive { template: true, .. })) =
            vars.get(name)
        else {
            continue;
        };
        let mut var = original.clone();
        if let Var::Template(value) | Var::Sensitive { value, .. } = &mut var {
            keep_other_braces(engine, vars, name, value);
        }
        if var != *original {
            kept.set(name, var);
        }
    }
    kept
}

/// Applies that rule to the `value` of the variable `name`.
pub fn keep_other_braces(engine: &Engine, vars: &Vars, name: &str, value: &mut Json) {
    for_each_template(value, name, &mut |path, value| {
        let text = value.as_str().unwrap_or_default();
        let key = path.rsplit('.').next().unwrap_or_default();
        // Inventories write `{{ 8080 }}`, and nothing else here suggests another language.
        let has_only_constants = text.contains("{{")
            && tags(text, "{{", "}}").all(|it| is_constant(it.1))
            && engine.check_text(text).is_ok();
        *value = if text.starts_with(HEADER)
            || has_only_constants
            || is_template(engine, vars, &format!("{key}: {text}"))
        {
            escape_shell_lengths(text).into()
        } else {
            tagged_unsafe(value.take())
        };
    });
}

/// Returns the path of the first string in the variable `name` that cannot be rendered.
pub fn failing_path(engine: &Engine, vars: &Vars, name: &str) -> Option<String> {
    let (Var::Template(value) | Var::Sensitive { value, template: true }) = vars.get(name)? else {
        return None;
    };
    let mut failing = None;
    for_each_template(&mut value.clone(), name, &mut |path, value| {
        if failing.is_none() && engine.evaluate(value, vars).is_err() {
            failing = Some(path.to_owned());
        }
    });
    failing
}

/// Calls `visit` with the path of each string in `value` that Ansible would render.
fn for_each_template(value: &mut Json, path: &str, visit: &mut dyn FnMut(&str, &mut Json)) {
    if unsafe_content(value).is_some() {
        return;
    }
    match value {
        Json::String(text) if ["{{", "{%", "{#"].iter().any(|tag| text.contains(tag)) => {
            visit(path, value);
        }
        Json::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                for_each_template(item, &format!("{path}[{index}]"), visit);
            }
        }
        Json::Object(fields) => {
            for (key, field) in fields {
                for_each_template(field, &format!("{path}.{key}"), visit);
            }
        }
        _ => {}
    }
}

/// Returns whether `body` is a keyword, a call on a field, or a constant. Jinja's way to write a
/// brace, `{{ "{{" }}`, is not.
fn is_go_action(body: &str) -> bool {
    GO_ACTIONS.contains(&body)
        || body.strip_prefix(first_name(body)).is_some_and(|rest| rest.starts_with(" ."))
        || is_constant(body)
}

fn is_constant(body: &str) -> bool {
    let string = body.strip_circumfix('"', '"');
    body.bytes().all(|byte| byte.is_ascii_digit())
        || string.is_some_and(|string| !string.contains(['"', '{', '}', '#', '%']))
}

/// Returns whether the template's first condition or loop reads a variable that the user has set. If
/// such a template renders nothing, that is intended.
pub fn has_defined_switch(engine: &Engine, vars: &Vars, text: &str) -> bool {
    let subject = tags(text, "{%", "%}").find_map(|(_, body)| match first_name(body) {
        "if" => body.strip_prefix("if"),
        "for" => body.split_once(" in ").map(|(_, items)| items),
        _ => None,
    });
    let subject = subject.unwrap_or_default().trim_start_matches([' ', '(']);
    let path = first_path(subject.trim_start_matches("not "));
    vars.get(first_name(path)).is_some()
        && engine.condition(&format!("{path} is defined and {path} is not none"), vars) == Ok(true)
}

/// A template that prints `{#`.
const ESCAPED_COMMENT_START: &str = "{{ '{#' }}";

/// Reverses [`escape_shell_lengths`].
pub(super) fn unescape_shell_lengths(text: &str) -> String {
    text.replace(ESCAPED_COMMENT_START, "{#")
}

/// Escapes the shell's `${#name}`, at which Jinja would start a comment.
pub fn escape_shell_lengths(text: &str) -> String {
    if text.starts_with(HEADER) {
        return text.to_owned();
    }
    let (mut escaped, mut rest) = (String::new(), text);
    while let Some((before, tag)) = rest.find('{').and_then(|index| rest.split_at_checked(index)) {
        escaped.push_str(before);
        if let Some(after) = tag.strip_prefix("{#").filter(|_| before.ends_with('$')) {
            escaped.push_str(ESCAPED_COMMENT_START);
            rest = after;
            continue;
        }
        let close = match tag.get(..2) {
            Some("{%") if tags(tag, "{%", "%}").next().is_some_and(|(_, it)| it == "raw") => {
                "endraw"
            }
            Some("{%") => "%}",
            Some("{{") => "}}",
            Some("{#") => "#}",
            _ => "{",
        };
        let (verbatim, after) =
            tag.split_at(tag.find(close).map_or(tag.len(), |end| end + close.len()));
        escaped.push_str(verbatim);
        rest = after;
    }
    escaped + rest
}

/// Returns the text before each `open`, and the trimmed text from there to the next `close`.
fn tags<'a>(
    text: &'a str,
    open: &'a str,
    close: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    text.match_indices(open).filter_map(move |(index, _)| {
        let body = text.get(index + open.len()..)?.split(close).next()?;
        Some((text.get(..index)?, body.trim_matches(['-', '+']).trim()))
    })
}

fn end_of_line(text: &str) -> &str {
    let characters = text.char_indices().rev().take(CONTEXT_LENGTH);
    let start = characters.take_while(|(_, character)| *character != '\n').last();
    start.and_then(|(index, _)| text.get(index..)).unwrap_or_default()
}

/// Returns the name and the attributes with which `expression` starts.
fn first_path(expression: &str) -> &str {
    expression
        .split(|c: char| !c.is_alphanumeric() && c != '_' && c != '.')
        .next()
        .unwrap_or_default()
}

fn first_name(expression: &str) -> &str {
    first_path(expression).split('.').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vars() -> Vars {
        let mut vars = Vars::new();
        for name in ["site", "node"] {
            vars.set(name, Var::Plain("one".into()));
        }
        vars
    }

    #[test]
    fn the_braces_of_other_languages_are_not_jinja() {
        for text in [
            "n=${#files[@]}; echo ${#}",
            "{{ $labels.site }} is at {{ $value | humanize }}",
            "{{ range .Alerts }}{{- .Status -}}{{ else }}{{ \"\\n\" }}{{ end }}",
            "{{ template \"slack.title\" . }} {{ toYaml .Values }} {{/* note */}}",
            "\"legendFormat\": \"{{pod}} on {{ node }} in {{namespace}}\"",
            "printf '{%s}' %{%Y-%m-%d}t; int a[] = {{1, 2}, {3, 4}};",
            "token: ${{ secrets.TOKEN }}\n# Replace {{ name }} below.",
            "apiVersion: argoproj.io/v1alpha1\nargs: '{{inputs.parameters.first-name}}'",
        ] {
            assert!(!is_template(&Engine::new(), &vars(), text), "{text}");
        }
    }

    #[test]
    fn templates_are_recognized_even_with_mistakes() {
        for text in [
            "{{site}}",
            "{{ stie }}",
            "{{ site }",
            "{{ $value }} at {{ stie | upper }}",
            "{{ absent | default(1) }}",
            "{{ {'a': {'b': site}} | to_json }}",
            "{{ lookup('env', 'HOME') }}",
            "{%- raw %}{{ $value }}{% endraw %}",
            "{{ \"{{\" }} $value }}",
            "legendFormat: '{{ site }}'",
        ] {
            assert!(is_template(&Engine::new(), &vars(), text), "{text}");
        }
    }

    #[test]
    fn a_value_with_only_constants_is_rendered() {
        for (text, is_kept) in [("{{ 8080 }}", false), ("{{ .Name }}{{ 1 }}", true), ("{{}}", true)]
        {
            let mut value = Json::from(text);
            keep_other_braces(&Engine::new(), &vars(), "port", &mut value);
            assert_eq!(unsafe_content(&value).is_some(), is_kept, "{text}");
        }
    }

    #[test]
    fn a_shell_script_in_a_template_keeps_its_lengths() {
        let text =
            "{{ site }}{# note #} ${#a[@]} ${#} {% raw %}${#b}{% endraw %} {{ '${#c}' }} ${d}";
        let rendered = Engine::new().render(&escape_shell_lengths(text), &vars()).unwrap();
        assert_eq!(rendered.text, "one ${#a[@]} ${#} ${#b} ${#c} ${d}");
    }

    #[test]
    fn only_a_variable_that_is_set_switches_a_template_off() {
        let is_set = |text| has_defined_switch(&Engine::new(), &vars(), text);
        assert!(is_set("{% if not site %}") && is_set("{% for a in site | default([]) %}"));
        for text in ["{% if stie is defined %}", "{% if site.shop | default(0) %}", "{{ site }}"] {
            assert!(!is_set(text), "{text}");
        }
    }
}
