//! Template errors.

use minijinja::ErrorKind as Jinja;

use super::limits::LIMIT_ERROR;

/// The category of a template error, for callers that handle it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// A variable or an attribute is not defined.
    Undefined,
    /// The template depends on a result that is not known yet ([`super::Var::Unknown`]).
    NotYetKnown,
    /// The template has a syntax error.
    Syntax,
    /// Anything else: a wrong type, an unknown filter, a limit.
    Other,
}

/// An error from rendering a template. Never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TemplateError {
    /// The category of the error.
    pub kind: ErrorKind,
    /// The 1-based line in the template.
    pub line: Option<usize>,
    /// The description, in lower case and without a final period.
    pub message: String,
}

impl TemplateError {
    /// Creates an error without a line number.
    pub(super) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, line: None, message: message.into() }
    }

    /// Converts a minijinja error. With `secret`, its detail is omitted because it may quote a
    /// value.
    pub(super) fn from_jinja(error: &minijinja::Error, secret: bool) -> Self {
        let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref());
        if let (Jinja::BadInclude | Jinja::EvalBlock, Some(cause)) = (error.kind(), cause) {
            let Self { kind, line, message } = Self::from_jinja(cause, secret);
            let name = cause.name().filter(|name| !secret && Some(*name) != error.name());
            let location = name.zip(line).map(|(name, line)| format!("{name}:{line}: "));
            return Self {
                kind,
                line: error.line(),
                message: location.unwrap_or_default() + &message,
            };
        }
        let kind = match error.kind() {
            Jinja::UndefinedError => ErrorKind::Undefined,
            Jinja::SyntaxError => ErrorKind::Syntax,
            _ => ErrorKind::Other,
        };
        let summary = match error.kind() {
            Jinja::OutOfFuel => "the template exceeds its instruction limit".to_owned(),
            kind => kind.to_string(),
        };
        let is_name = matches!(error.kind(), Jinja::UnknownFilter | Jinja::UnknownTest);
        let message = match error.detail() {
            Some(detail) if error.kind() == LIMIT_ERROR => detail.to_owned(),
            // A template's own text and names are not secret, but values may be.
            Some(detail) if kind == ErrorKind::Syntax || is_name || !secret => match error.kind() {
                Jinja::UndefinedError | Jinja::InvalidOperation => detail.to_owned(),
                _ => format!("{summary}: {detail}"),
            },
            _ => summary,
        };
        Self { kind, line: error.line(), message }
    }

    /// Converts the error of a nested evaluation for the template that started it.
    pub(super) fn into_jinja(self) -> minijinja::Error {
        let is_undefined = self.kind == ErrorKind::Undefined;
        let kind = if is_undefined { Jinja::UndefinedError } else { Jinja::InvalidOperation };
        minijinja::Error::new(kind, self.message)
    }
}
