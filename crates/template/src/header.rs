//! Template syntax options, from a first line such as `#jinja2: trim_blocks: False` or from
//! arguments of the `template` module.

use std::sync::Arc;

use minijinja::Environment;
use minijinja::syntax::SyntaxConfig;

use super::error::{ErrorKind, RenderError, TemplateError};
use super::evaluate::{render_text, restore_trailing_newlines, strip_final_newline};
use super::scope::TemplateScope;

/// The prefix of the header line that overrides the syntax.
pub(super) const HEADER: &str = "#jinja2:";

/// Overrides of the default template delimiters and whitespace handling.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Syntax {
    /// The statement delimiters (`{%`, `%}`).
    pub block: (Option<String>, Option<String>),
    /// The expression delimiters (`{{`, `}}`).
    pub variable: (Option<String>, Option<String>),
    /// The comment delimiters (`{#`, `#}`).
    pub comment: (Option<String>, Option<String>),
    /// Whether the first newline after a statement is removed.
    pub trim_blocks: Option<bool>,
    /// Whether whitespace before a statement is removed.
    pub lstrip_blocks: Option<bool>,
    /// The line ending of the output.
    pub newline: Option<String>,
}

impl Syntax {
    /// Sets the Jinja option `name`.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), TemplateError> {
        let flag = || parse_flag(name, value).map(Some);
        let text = || Some(value.to_owned());
        match name {
            "block_start_string" => self.block.0 = text(),
            "block_end_string" => self.block.1 = text(),
            "variable_start_string" => self.variable.0 = text(),
            "variable_end_string" => self.variable.1 = text(),
            "comment_start_string" => self.comment.0 = text(),
            "comment_end_string" => self.comment.1 = text(),
            "trim_blocks" => self.trim_blocks = flag()?,
            "lstrip_blocks" => self.lstrip_blocks = flag()?,
            "newline_sequence" => {
                let newline = value.replace("\\r", "\r").replace("\\n", "\n");
                if !matches!(newline.as_str(), "\n" | "\r" | "\r\n") {
                    return Err(syntax_error(format!(r"`{name}` must be \n, \r or \r\n")));
                }
                self.newline = Some(newline);
            }
            _ => return Err(syntax_error(format!("`{name}` is not a template option"))),
        }
        Ok(())
    }
}

fn syntax_error(message: String) -> TemplateError {
    TemplateError::new(ErrorKind::Syntax, message)
}

fn parse_flag(name: &str, value: &str) -> Result<bool, TemplateError> {
    match value {
        "True" | "true" | "1" => Ok(true),
        "False" | "false" | "0" => Ok(false),
        _ => Err(syntax_error(format!("`{name}` must be True or False, not `{value}`"))),
    }
}

/// The [`Syntax`] of one template, with the options that only its header can set.
#[derive(Default, PartialEq)]
pub(super) struct Overrides {
    syntax: Syntax,
    line_statement_prefix: Option<String>,
    line_comment_prefix: Option<String>,
    keep_trailing_newline: bool,
}

impl Overrides {
    /// Applies the header of `text`, if it has one, to `syntax`. Also returns the rest of the text.
    pub(super) fn from_header(text: &str, syntax: Syntax) -> Result<(Self, &str), TemplateError> {
        let mut overrides = Self { syntax, ..Self::default() };
        let Some(rest) = text.strip_prefix(HEADER) else { return Ok((overrides, text)) };
        let (line, body) = rest.split_once('\n').unwrap_or((rest, ""));
        for pair in line.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let (name, literal) = pair.split_once(':').ok_or_else(|| {
                syntax_error(format!("expected `name: value` in `{HEADER}`, found `{pair}`"))
            })?;
            let (name, literal) = (name.trim(), literal.trim());
            let unquote = |quote| literal.strip_circumfix(quote, quote);
            let value = unquote('"').or_else(|| unquote('\'')).unwrap_or(literal);
            let prefix = || (literal != "None").then(|| value.to_owned());
            match name {
                "line_statement_prefix" => overrides.line_statement_prefix = prefix(),
                "line_comment_prefix" => overrides.line_comment_prefix = prefix(),
                "keep_trailing_newline" => {
                    overrides.keep_trailing_newline = parse_flag(name, value)?;
                }
                _ => overrides.syntax.set(name, value)?,
            }
        }
        Ok((overrides, body))
    }

    /// Returns `scope` with this syntax. Variables, and templates that are looked up, keep the
    /// default syntax.
    pub(super) fn apply(&self, mut scope: TemplateScope) -> Result<TemplateScope, TemplateError> {
        if let Some(default_env) = scope.state.default_env.get() {
            scope.env = Arc::clone(default_env);
        }
        if *self != Self::default() {
            scope.state.default_env.get_or_init(|| Arc::clone(&scope.env));
            let mut env = Environment::clone(&scope.env);
            env.set_syntax(self.config(scope.env.syntax())?);
            scope.env = Arc::new(env);
        }
        Ok(scope)
    }

    /// Renders `body` in a scope from [`Self::apply`], with Ansible's handling of final newlines.
    pub(super) fn render(&self, scope: &TemplateScope, body: &str) -> Result<String, RenderError> {
        let source = if self.keep_trailing_newline { body } else { strip_final_newline(body) };
        Ok(self.convert_newlines(restore_trailing_newlines(body, render_text(scope, source)?)))
    }

    /// Gives `text` the line ending of the output.
    pub(super) fn convert_newlines(&self, text: String) -> String {
        match self.syntax.newline.as_deref() {
            None | Some("\n") => text,
            Some(newline) => text.replace("\r\n", "\n").replace('\n', newline),
        }
    }

    /// Builds the engine's syntax configuration on top of `defaults`.
    pub(super) fn config(&self, defaults: &SyntaxConfig) -> Result<SyntaxConfig, TemplateError> {
        type Pair = (Option<String>, Option<String>);
        if *self == Self::default() {
            return Ok(defaults.clone());
        }
        let pair = |overrides: &Pair, defaults: (&str, &str)| {
            let (start, end) = overrides.clone();
            (
                start.unwrap_or_else(|| defaults.0.to_owned()),
                end.unwrap_or_else(|| defaults.1.to_owned()),
            )
        };
        let block = pair(&self.syntax.block, defaults.block_delimiters());
        let variable = pair(&self.syntax.variable, defaults.variable_delimiters());
        let comment = pair(&self.syntax.comment, defaults.comment_delimiters());
        let mut builder = defaults.to_builder();
        if let Some(prefix) = &self.line_statement_prefix {
            builder.line_statement_prefix(prefix.clone());
        }
        if let Some(prefix) = &self.line_comment_prefix {
            builder.line_comment_prefix(prefix.clone());
        }
        let built = builder
            .block_delimiters(block.0, block.1)
            .variable_delimiters(variable.0, variable.1)
            .comment_delimiters(comment.0, comment.1)
            .trim_blocks(self.syntax.trim_blocks.unwrap_or_else(|| defaults.trim_blocks()))
            .lstrip_blocks(self.syntax.lstrip_blocks.unwrap_or_else(|| defaults.lstrip_blocks()))
            .build();
        built.map_err(|error| RenderError::from_jinja(&error, false).into())
    }
}
