//! Template syntax options, from a first line such as `#jinja2: trim_blocks: False` or from
//! arguments of the `template` module.

use minijinja::syntax::SyntaxConfig;

use super::error::{ErrorKind, TemplateError};

/// The prefix of the header line that overrides the syntax.
const HEADER: &str = "#jinja2:";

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
        let syntax_error = |message: String| TemplateError::new(ErrorKind::Syntax, message);
        let flag = || match value {
            "True" | "true" | "1" => Ok(Some(true)),
            "False" | "false" | "0" => Ok(Some(false)),
            _ => Err(syntax_error(format!("`{name}` must be True or False, not `{value}`"))),
        };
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
                self.newline = Some(value.replace("\\r", "\r").replace("\\n", "\n"));
            }
            "keep_trailing_newline" => {}
            _ => return Err(syntax_error(format!("`{name}` is not a template option"))),
        }
        Ok(())
    }

    /// Returns whether no option is overridden.
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Builds the engine's syntax configuration on top of `defaults`.
    pub(super) fn config(&self, defaults: &SyntaxConfig) -> Result<SyntaxConfig, TemplateError> {
        type Pair = (Option<String>, Option<String>);
        let pair = |overrides: &Pair, defaults: (&str, &str)| {
            let (start, end) = overrides.clone();
            (
                start.unwrap_or_else(|| defaults.0.to_owned()),
                end.unwrap_or_else(|| defaults.1.to_owned()),
            )
        };
        let block = pair(&self.block, defaults.block_delimiters());
        let variable = pair(&self.variable, defaults.variable_delimiters());
        let comment = pair(&self.comment, defaults.comment_delimiters());
        let built = defaults
            .to_builder()
            .block_delimiters(block.0, block.1)
            .variable_delimiters(variable.0, variable.1)
            .comment_delimiters(comment.0, comment.1)
            .trim_blocks(self.trim_blocks.unwrap_or_else(|| defaults.trim_blocks()))
            .lstrip_blocks(self.lstrip_blocks.unwrap_or_else(|| defaults.lstrip_blocks()))
            .build();
        built.map_err(|error| TemplateError::from_jinja(&error, false))
    }
}

/// Strips the header line from `text` and applies its options to `syntax`.
pub(super) fn strip_header<'a>(
    text: &'a str,
    syntax: &mut Syntax,
) -> Result<&'a str, TemplateError> {
    let Some(rest) = text.strip_prefix(HEADER) else { return Ok(text) };
    let (line, body) = rest.split_once('\n').unwrap_or((rest, ""));
    for pair in line.trim().split(',').filter(|pair| !pair.trim().is_empty()) {
        let (name, value) = pair.split_once(':').ok_or_else(|| {
            TemplateError::new(
                ErrorKind::Syntax,
                format!("expected `name: value` in `{HEADER}`, found `{}`", pair.trim()),
            )
        })?;
        syntax.set(name.trim(), value.trim().trim_matches(['"', '\'']))?;
    }
    Ok(body)
}
