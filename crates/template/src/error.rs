//! Template errors.

use minijinja::ErrorKind as Jinja;

use super::limits::LIMIT_ERROR;
use super::lookup_context::PluginKind;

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
}

/// A [`TemplateError`] with its cause as data, on which only the evaluation of a template acts.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct RenderError {
    /// The category of the error.
    pub kind: ErrorKind,
    pub(super) line: Option<usize>,
    /// The description.
    pub message: String,
    pub(super) cause: Option<Cause>,
}

/// A cause of an error that callers act on.
#[derive(Clone, Debug)]
pub(super) enum Cause {
    /// A value is undefined. An operator reports that as an error of another [`ErrorKind`].
    Undefined(Box<UndefinedValue>),
    /// A method would change an immutable list or mapping.
    Mutation,
    /// The filter or test of this name is not loaded.
    UnknownPlugin(PluginKind, String),
}

/// The origin of an undefined value.
#[derive(Clone, Debug, Default)]
pub struct UndefinedValue {
    /// The undefined expressions, such as `user.name`, each followed by the one that it depends on.
    /// They are not always known, and are withheld once a template has read a secret.
    pub names: Vec<String>,
    /// The innermost variable whose own template failed, and the message of that failure.
    pub variable: Option<(String, String)>,
}

impl Cause {
    fn undefined(name: Option<&str>) -> Self {
        let names = name.into_iter().map(str::to_owned).collect();
        Self::Undefined(Box::new(UndefinedValue { names, variable: None }))
    }

    /// Returns the cause of a minijinja error. minijinja gives names only in its detail text.
    fn from_jinja(error: &minijinja::Error, secret: bool) -> Option<Self> {
        let source = std::error::Error::source(error);
        if let Some(own) = source.and_then(|source| source.downcast_ref::<RenderError>()) {
            return match &own.cause {
                Some(Self::Undefined(_)) if secret => Some(Self::undefined(None)),
                cause => cause.clone(),
            };
        }
        let detail = error.detail().unwrap_or_default();
        let plugin = |kind, prefix: &str| {
            let name = detail.strip_circumfix(prefix, " is unknown")?;
            Some(Self::UnknownPlugin(kind, name.to_owned()))
        };
        let before = detail.rsplit_once("` is undefined").filter(|_| !secret);
        let name = before.and_then(|(before, _)| before.rsplit('`').next());
        match error.kind() {
            Jinja::UnknownFilter => plugin(PluginKind::Filter, "filter "),
            Jinja::UnknownTest => plugin(PluginKind::Test, "test "),
            Jinja::UndefinedError => Some(Self::undefined(name)),
            _ => (!secret && detail.contains("undefined")).then(|| Self::undefined(name)),
        }
    }
}

impl From<RenderError> for TemplateError {
    fn from(RenderError { kind, line, message, .. }: RenderError) -> Self {
        Self { kind, line, message }
    }
}

impl From<TemplateError> for RenderError {
    fn from(TemplateError { kind, line, message }: TemplateError) -> Self {
        Self { kind, line, message, cause: None }
    }
}

impl RenderError {
    /// Creates an error without a line number or a cause.
    pub(super) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        TemplateError::new(kind, message).into()
    }

    /// Creates the error for an undefined value.
    pub(super) fn undefined(name: Option<&str>, message: String) -> Self {
        Self { cause: Some(Cause::undefined(name)), ..Self::new(ErrorKind::Undefined, message) }
    }

    /// Creates the error for an attempt to change an immutable value.
    pub(super) fn mutation(message: String) -> Self {
        Self { cause: Some(Cause::Mutation), ..Self::new(ErrorKind::Other, message) }
    }

    /// Returns the undefined value that caused the error, if one did.
    pub fn undefined_value(&self) -> Option<&UndefinedValue> {
        match &self.cause {
            Some(Cause::Undefined(value)) => Some(value),
            _ => None,
        }
    }

    /// Returns the error of a decrypted template, without any text or name from it.
    pub(super) fn concealed(self) -> Self {
        // That error names only a variable that exists.
        if self.kind == ErrorKind::NotYetKnown {
            return self;
        }
        let cause = self.undefined_value().map(|_| Cause::undefined(None));
        let problem = match self.kind {
            ErrorKind::Undefined => "uses an undefined variable",
            ErrorKind::Syntax => "has a syntax error",
            ErrorKind::NotYetKnown | ErrorKind::Other => "cannot be evaluated",
        };
        let message = format!(
            "the decrypted text is a template that {problem}; if its braces are text, enclose them in \
             `{{% raw %}}…{{% endraw %}}`"
        );
        Self { message, cause, ..self }
    }

    /// Attributes the error to the template of the variable `name`.
    pub(super) fn in_variable(mut self, name: &str) -> Self {
        if let Some(Cause::Undefined(value)) = &mut self.cause {
            value.variable.get_or_insert_with(|| (name.to_owned(), self.message.clone()));
        }
        Self { message: format!("in variable `{name}`: {}", self.message), ..self }
    }

    /// Adds the `earlier` error that left a value undefined, if this error is about such a value.
    pub(super) fn add_origin(&mut self, earlier: &Self) {
        if let (Some(Cause::Undefined(value)), Some(origin)) =
            (&mut self.cause, earlier.undefined_value())
        {
            value.names.extend_from_slice(&origin.names);
            value.variable = origin.variable.clone().or(value.variable.take());
            self.message = format!("{} ({earlier})", self.message);
        }
    }

    /// Converts a minijinja error. With `secret`, its detail is omitted because it may quote a
    /// value.
    pub(super) fn from_jinja(error: &minijinja::Error, secret: bool) -> Self {
        let converted = Self::from_jinja_in_file(error, secret);
        // The line of an imported macro is not a line of the rendered template, whose name is
        // `<string>` or `<expression>`.
        match error.name().filter(|name| !name.starts_with('<')).zip(converted.line) {
            Some((name, line)) => {
                let name = if secret { "an imported template" } else { name };
                Self { line: None, message: format!("{name}:{line}: {converted}"), ..converted }
            }
            None => converted,
        }
    }

    /// Like [`Self::from_jinja`], with the line in the template that `error` names.
    fn from_jinja_in_file(error: &minijinja::Error, secret: bool) -> Self {
        let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref());
        if let (Jinja::BadInclude | Jinja::EvalBlock, Some(cause)) = (error.kind(), cause) {
            let inner = Self::from_jinja_in_file(cause, secret);
            let name = cause.name().filter(|name| !secret && Some(*name) != error.name());
            let location = name.zip(inner.line).map(|(name, line)| format!("{name}:{line}: "));
            return Self {
                line: error.line(),
                message: location.unwrap_or_default() + &inner.message,
                ..inner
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
        Self { kind, line: error.line(), message, cause: Cause::from_jinja(error, secret) }
    }

    /// Converts the error of a filter, a method or a nested evaluation for the calling template.
    pub(super) fn into_jinja(self) -> minijinja::Error {
        let is_undefined = self.kind == ErrorKind::Undefined;
        let kind = if is_undefined { Jinja::UndefinedError } else { Jinja::InvalidOperation };
        minijinja::Error::new(kind, self.message.clone()).with_source(self)
    }
}
