//! Renders the template files of playbooks and roles, and the templates that they include, import
//! or extend.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use minijinja::Environment;

use super::engine::rewrite_for_include;
use super::error::RenderError;
use super::evaluate::{normalize_newlines, strip_final_newline};
use super::filters::dirname;
use super::header::{Overrides, Syntax};
use super::lookups::{search_path, text_of_file};
use super::scope::TemplateScope;
use super::vars::Var;

/// A template that was read from a file.
#[derive(Clone, Copy, Debug)]
pub struct TemplateFile<'a> {
    /// The name used in the playbook.
    pub name: &'a str,
    /// The resolved path.
    pub path: &'a str,
    /// The content.
    pub text: &'a str,
}

/// Renders `file` as Ansible does.
pub(super) fn render(
    scope: TemplateScope,
    file: TemplateFile<'_>,
    syntax: Syntax,
) -> Result<String, RenderError> {
    let (overrides, body) = Overrides::from_header(file.text, syntax)?;
    let mut scope = overrides.apply(scope)?;
    let template_vars = [("template_path", file.name), ("template_fullpath", file.path)];
    let template_vars =
        template_vars.map(|(name, text)| (name.to_owned(), Var::Plain(text.into())));
    scope.vars.push(BTreeMap::from(template_vars));
    let mut env = Environment::clone(&scope.env);
    set_search_loader(&mut env, scope.clone(), dirname(file.path));
    scope.env = Arc::new(env);
    overrides.render(&scope, body)
}

/// Makes `env` load templates from the role, the playbook's directory and `directory`. Does nothing
/// if the variables have no access to the control node's files (`Vars::outside`).
fn set_search_loader(env: &mut Environment<'static>, scope: TemplateScope, directory: String) {
    let Some(system) = scope.vars.outside().cloned() else { return };
    let syntax = env.syntax().clone();
    // Two roles may have templates with the same name.
    env.clear_templates();
    env.set_loader(move |name| {
        if name.split('/').any(|part| part == "..") {
            return Ok(None);
        }
        let dirs = search_path(&scope).into_iter().chain([directory.clone()]);
        let existing_path = dirs
            .flat_map(|dir| [format!("{dir}/templates/{name}"), format!("{dir}/{name}")])
            .find(|path| system.look(Path::new(path)).is_some_and(|entry| entry.is_file));
        let Some(path) = existing_path else {
            return Ok(scope
                .env
                .get_template(name)
                .ok()
                .map(|template| template.source().to_owned()));
        };
        let text = text_of_file(&scope, &path)?;
        rewrite_for_include(strip_final_newline(&normalize_newlines(&text)), &syntax).map(Some)
    });
}
