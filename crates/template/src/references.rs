//! Finds what a template refers to, without rendering it.

use minijinja::machinery::Token;
use minijinja::syntax::SyntaxConfig;
use serde_json::Value as Json;

use super::evaluate::is_template;
use super::header::{Overrides, Syntax};
use super::syntax_compat::with_ascii_spaces;
use super::tokens::{KEYWORDS, SpannedToken, identifier_at, spanned_tokens};
use super::trust::unsafe_content;

/// Something that a template may read. Text, comments and the template's local names are not.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reference {
    /// A variable's name, and its attribute if only that is read.
    Variable(String, Option<String>),
    /// The same through `hostvars`.
    HostVariable(String, Option<String>),
    /// The variable whose name this template yields, as in `lookup('vars', name)`.
    IndirectVariable(String),
    /// The template file whose name this template yields.
    File(String),
}

impl Reference {
    /// Returns the references of the template `text`. There are none if it is malformed.
    pub fn in_template(text: &str, syntax: Syntax) -> Vec<Self> {
        let scan = || {
            let (overrides, text) = Overrides::from_header(text, syntax).ok()?;
            let config = overrides.config(&SyntaxConfig::default()).ok()?;
            let text = &*with_ascii_spaces(text, false, &config);
            Some(Scanner { text, tokens: spanned_tokens(text, false, &config)? }.references())
        };
        scan().unwrap_or_default()
    }

    /// Returns the references of a condition, which may be written with or without braces.
    pub fn in_expression(text: &str) -> Vec<Self> {
        let mut references = Self::in_template(text, Syntax::default());
        let text = &*with_ascii_spaces(text, true, &SyntaxConfig::default());
        if let Some(tokens) = spanned_tokens(text, true, &SyntaxConfig::default()) {
            references.extend(Scanner { text, tokens }.references());
        }
        references
    }

    /// Returns the references of all templates in `value`.
    pub fn in_value(value: &Json) -> Vec<Self> {
        match value {
            Json::String(text) if is_template(value) => Self::in_template(text, Syntax::default()),
            Json::Array(items) => items.iter().flat_map(Self::in_value).collect(),
            Json::Object(map) if unsafe_content(value).is_none() => {
                map.values().flat_map(Self::in_value).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns whether this refers to one of the variables `names`, of any host.
    pub fn is_to(&self, names: &[&str]) -> bool {
        matches!(self, Self::Variable(name, _) | Self::HostVariable(name, _)
            if names.contains(&name.as_str()))
    }
}

/// Works on tokens, because the engine's parser rejects some of the syntax that Ansible accepts.
struct Scanner<'a> {
    text: &'a str,
    tokens: Vec<SpannedToken<'a>>,
}

impl<'a> Scanner<'a> {
    fn references(&self) -> Vec<Reference> {
        let mut references = Vec::new();
        // The local names, their number at the start of each open scope, and those that the
        // current statement declares.
        let (mut locals, mut scopes, mut declared) = (Vec::new(), Vec::new(), Vec::new());
        let (mut statement, mut is_declaring) = ("", false);
        for (index, spanned) in self.tokens.iter().enumerate() {
            let previous = index.checked_sub(1).and_then(|index| self.token(index));
            let is_assigned = matches!(self.token(index + 1), Some(Token::Assign));
            match (previous, &spanned.token) {
                (Some(Token::BlockStart), &Token::Ident(keyword)) => {
                    statement = keyword;
                    is_declaring = matches!(keyword, "for" | "set" | "macro");
                    match keyword {
                        "for" | "macro" | "with" => scopes.push(locals.len()),
                        "endfor" | "endmacro" | "endwith" => {
                            locals.truncate(scopes.pop().unwrap_or_default());
                        }
                        "include" | "import" | "from" | "extends" => {
                            references.push(Reference::File(self.as_template(index + 1)));
                        }
                        _ => {}
                    }
                }
                (_, Token::BlockEnd) => {
                    locals.append(&mut declared);
                    (statement, is_declaring) = ("", false);
                }
                (_, Token::Ident("if")) if statement == "for" => locals.append(&mut declared),
                (_, Token::Ident("in") | Token::Assign) => is_declaring = false,
                (Some(Token::Dot | Token::Pipe | Token::Ident("is")), _) => {}
                (_, &Token::Ident(name)) => {
                    if is_declaring || (is_assigned && matches!(statement, "with" | "macro")) {
                        declared.push(name);
                    } else if !is_assigned && !locals.contains(&name) && !KEYWORDS.contains(&name) {
                        references.push(Reference::Variable(name.to_owned(), self.key(index + 1)));
                        references.extend(self.reached_through(name, index + 1));
                    }
                }
                _ => {}
            }
        }
        references
    }

    /// Returns what is read through the global `name`, which the token `next` follows.
    fn reached_through(&self, name: &str, next: usize) -> Vec<Reference> {
        match (name, self.token(next)) {
            ("hostvars", _) => self.host_variables(next),
            ("vars", Some(Token::BracketOpen)) => {
                vec![Reference::IndirectVariable(self.as_template(next + 1))]
            }
            ("vars", _) => Vec::from_iter(self.key(next).map(|it| Reference::Variable(it, None))),
            ("lookup" | "query" | "q", Some(Token::ParenOpen)) => {
                let reference = match self.string(next + 1).and_then(|it| it.rsplit('.').next()) {
                    Some("vars") => Reference::IndirectVariable,
                    Some("template") => Reference::File,
                    _ => return Vec::new(),
                };
                std::iter::successors(Some(next + 2), |comma| Some(self.expression_end(comma + 1)))
                    .take_while(|comma| matches!(self.token(*comma), Some(Token::Comma)))
                    .map(|comma| reference(self.as_template(comma + 1)))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    fn host_variables(&self, next: usize) -> Vec<Reference> {
        let variable = |index| {
            let attribute = self.after_key(index).and_then(|index| self.key(index));
            Some(Reference::HostVariable(self.key(index)?, attribute))
        };
        if let Some(reference) = self.after_key(next).and_then(variable) {
            return vec![reference];
        }
        // The variables are passed on, as in `map('extract', hostvars, 'name')`, so any later key
        // or string may name one.
        let is_group = |index: usize| identifier_at(&self.tokens, index - 1) == Some("groups");
        let candidate = |index| match self.token(index)? {
            Token::Comma | Token::Assign => {
                let mut path = self.string(index + 1)?.split('.').map(str::to_owned);
                Some(Reference::HostVariable(path.next()?, path.next()))
            }
            _ => variable(index),
        };
        (next..self.tokens.len()).filter(|index| !is_group(*index)).filter_map(candidate).collect()
    }

    fn token(&self, index: usize) -> Option<&Token<'a>> {
        self.tokens.get(index).map(|spanned| &spanned.token)
    }

    fn string(&self, index: usize) -> Option<&str> {
        match self.token(index)? {
            Token::Str(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the key of the `.key`, `['key']` or `.get('key')` that starts at `index`.
    fn key(&self, index: usize) -> Option<String> {
        let key = match (self.token(index)?, self.token(index + 1)?, self.token(index + 2)) {
            (Token::Dot, Token::Ident("get"), Some(Token::ParenOpen)) => self.string(index + 3)?,
            (_, _, Some(Token::ParenOpen)) => return None,
            (Token::Dot, Token::Ident(key), _) | (Token::BracketOpen, Token::Str(key), _) => key,
            _ => return None,
        };
        Some(key.to_owned())
    }

    /// Returns the index after the attribute or subscript that starts at `index`.
    fn after_key(&self, index: usize) -> Option<usize> {
        match self.token(index)? {
            Token::Dot => Some(index + 2),
            Token::BracketOpen => Some(self.expression_end(index + 1) + 1),
            _ => None,
        }
    }

    /// Returns the index after the expression that starts at `start`.
    fn expression_end(&self, start: usize) -> usize {
        let mut depth = 0_usize;
        for (index, spanned) in self.tokens.iter().enumerate().skip(start) {
            match spanned.token {
                Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => depth += 1,
                Token::ParenClose | Token::BracketClose | Token::BraceClose if depth > 0 => {
                    depth -= 1;
                }
                Token::ParenClose | Token::BracketClose | Token::BlockEnd => return index,
                Token::Comma | Token::Ident("as" | "import" | "ignore" | "with" | "without")
                    if depth == 0 =>
                {
                    return index;
                }
                _ => {}
            }
        }
        self.tokens.len()
    }

    /// Returns a template that evaluates the expression that starts at `start`.
    fn as_template(&self, start: usize) -> String {
        let tokens = self.tokens.get(start..self.expression_end(start)).unwrap_or_default();
        let span = tokens.first().zip(tokens.last());
        let expression = span.and_then(|(first, last)| self.text.get(first.start..last.end));
        format!("{{{{ {} }}}}", expression.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_variables_are_references() {
        let reads_node = |text| {
            Reference::in_template(text, Syntax::default()).iter().any(|it| it.is_to(&["node"]))
        };
        for text in [
            "{{ node['name'][:5] }}",
            "{% set node = node.name %}",
            "{% for node in all %}{% endfor %}{{ node }}",
            "{% if node: %}{% endif %}",
            "{{ hostvars[groups['a'][0]]['node'] }}",
            "{{ all | map('extract', hostvars, ['node', 'ready']) }}",
            "{{ all | map('extract', hostvars) | map(attribute='node.ready') }}",
            "{% set other = hostvars.a %}{{ other.node }}",
            "{{ vars.get('node') }}",
            "#jinja2: variable_start_string: '[%', variable_end_string: '%]'\n[% node %]",
        ] {
            assert!(reads_node(text), "{text}");
        }
        for text in [
            "node.js {{ 'node' }} {{ nodes }} {# {{ node }} #} {% raw %}{{ node }}{% endraw %}",
            "{{ pod.node | node(node=1) }}",
            "{% for index, node in all if node.up %}{{ node }}{% endfor %}",
            "{% set node = 1 %}{{ node }}",
            "{% macro show(node) %}{{ node }}{% endmacro %}",
            "{{ hostvars[a].pod.node }} main.node",
            "{{ all | map('extract', hostvars, 'port') }} {{ groups['node'] }}",
        ] {
            assert!(!reads_node(text), "{text}");
        }
    }
}
