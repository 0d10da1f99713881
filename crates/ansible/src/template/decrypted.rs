//! Keeps the text of decrypted templates out of errors.
//!
//! A decrypted value is a template, as in Ansible. An error that names a variable, a filter or a tag would quote the
//! part of a password that follows `{{` or `{%`.

use super::detection::unescape_shell_lengths;
use super::error::{RenderError, TemplateError};
use super::evaluate::has_template;
use super::scope::TemplateScope;
use super::vars::Vars;

/// Returns `result`, the outcome of evaluating `text`. If `text` has a decrypted template, errors quote nothing.
pub(super) fn conceal<T>(
    scope: &TemplateScope,
    text: &str,
    result: Result<T, RenderError>,
) -> Result<T, RenderError> {
    let has_failed = result.is_err() || scope.state.failure().is_some();
    if !has_failed || !has_decrypted_template(&scope.vars, text) {
        return result;
    }
    scope.state.conceal_errors();
    result.map_err(RenderError::concealed)
}

/// Returns the `error` of a template file, which quotes nothing if the file `is_decrypted`.
pub fn file_error(error: TemplateError, is_decrypted: bool) -> TemplateError {
    if is_decrypted { RenderError::from(error).concealed().into() } else { error }
}

/// Returns whether `text` is or contains a decrypted value that has template syntax.
pub(crate) fn has_decrypted_template(vars: &Vars, text: &str) -> bool {
    let Some(context) = vars.outside() else { return false };
    let values = context.vault_values_in(&unescape_shell_lengths(text));
    values.iter().any(|value| has_template(value.expose()))
}
