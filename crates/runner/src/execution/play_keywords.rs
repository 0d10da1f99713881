//! Evaluates the keywords of a play, which may use all variables that do not depend on a host.

use k3sup_rs_ansible::plan::keywords::{self, KeywordValue};
use k3sup_rs_ansible::playbook::{
    HostOrder, Play, Setting, SpannedText, WaveSize, is_free_strategy,
};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_template::{ErrorKind, OMIT, Reference, Syntax, TemplateError, Vars};
use serde_json::Value as Json;

use crate::hooks::Hooks;
use crate::run::Run;
use crate::variables::vars::PlayVars;

/// The keywords of a play with their templates evaluated and the configuration applied.
pub struct ResolvedKeywords {
    pub(crate) name: String,
    /// The order of the hosts.
    pub order: HostOrder,
    /// Whether hosts proceed without waiting for each other.
    pub(crate) is_free: bool,
    /// Whether handlers also run on failed hosts.
    pub(crate) force_handlers: bool,
    pub(crate) gather_facts: bool,
    pub(crate) max_fail_percentage: f64,
    /// The batch sizes. `None` stands for all remaining hosts.
    pub serial: Vec<Option<WaveSize>>,
}

/// A keyword or host pattern that cannot be evaluated.
pub(crate) struct KeywordError {
    message: String,
    /// Whether an earlier play may still define what is missing.
    pub(crate) may_resolve_later: bool,
}

impl KeywordError {
    pub(crate) fn invalid(text: &SpannedText, reason: impl std::fmt::Display) -> Self {
        Self { message: format!("{}: {reason}", text.mark), may_resolve_later: false }
    }

    /// Returns the error for a `hosts` that is empty, which an earlier play may still change.
    pub(crate) fn empty_hosts(text: &SpannedText) -> Self {
        Self { may_resolve_later: true, ..Self::invalid(text, "`hosts` is empty") }
    }

    fn from_template(text: &SpannedText, error: &TemplateError) -> Self {
        let is_missing = matches!(error.kind, ErrorKind::Undefined | ErrorKind::NotYetKnown);
        let references = Reference::in_template(&text.text, Syntax::default());
        let uses_hosts = references.iter().any(|it| it.is_to(&["hostvars", "groups"]));
        Self { may_resolve_later: is_missing && uses_hosts, ..Self::invalid(text, error) }
    }
}

impl From<KeywordError> for Failure {
    fn from(error: KeywordError) -> Self {
        Self::new(ExitCode::BadInput, error.message)
    }
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Evaluates the keywords of `play`.
    pub(crate) fn resolve_keywords(
        &self,
        play: &Play,
        vars: &PlayVars,
    ) -> Result<ResolvedKeywords, KeywordError> {
        let reads_config = !self.context.conventions.is_self_contained;
        let config = &self.context.options.plays.config;
        let strategy = config.text("DEFAULT_STRATEGY").filter(|_| reads_config);
        let is_free = strategy.is_some_and(|name| is_free_strategy(&name) == Ok(true));
        let gathers = config.text("DEFAULT_GATHERING").as_deref() != Some("explicit");
        let written = &play.keywords;
        let mut serial = Vec::new();
        for size in &play.serial {
            match size {
                Setting::Is(size) => serial.push(Some(*size)),
                Setting::Asked(text) => serial.extend(self.batch_sizes(text, vars)?),
            }
        }
        Ok(ResolvedKeywords {
            name: self.play_name(play, vars),
            order: self.choice(written.order.as_ref(), HostOrder::read, vars)?.unwrap_or_default(),
            is_free: (self.choice(written.strategy.as_ref(), is_free_strategy, vars)?)
                .unwrap_or(is_free),
            force_handlers: self.play_keyword(
                written.force_handlers.as_ref(),
                play.force_handlers,
                vars,
            )?,
            gather_facts: self.play_keyword(play.gather_facts.as_ref(), gathers, vars)?,
            max_fail_percentage: self.play_keyword(
                play.max_fail_percentage.as_ref(),
                100.0,
                vars,
            )?,
            serial,
        })
    }

    /// Returns the name of `play`, or the name as written if it cannot be shown.
    pub(crate) fn play_name(&self, play: &Play, vars: &PlayVars) -> String {
        let render = || self.context.engine.render(&play.name, &self.vars_of_play(vars)).ok();
        let rendered = play.name.contains('{').then(render).flatten();
        rendered.filter(|name| !name.secret).map_or_else(|| play.name.clone(), |name| name.text)
    }

    /// Evaluates a keyword of a play. Returns `default` if it is unset or omitted.
    pub(crate) fn play_keyword<T: KeywordValue>(
        &self,
        setting: Option<&Setting<T>>,
        default: T,
        vars: &PlayVars,
    ) -> Result<T, KeywordError> {
        let Some(Setting::Asked(text)) = setting else {
            return Ok(setting.and_then(Setting::known).unwrap_or(default));
        };
        keywords::eval_keyword(&self.context.engine, setting, default, &self.vars_of_play(vars))
            .map_err(|error| KeywordError::from_template(text, &error))
    }

    /// Evaluates `text` as written in a play.
    pub(crate) fn evaluate_in_play(
        &self,
        text: &SpannedText,
        vars: &PlayVars,
    ) -> Result<Json, KeywordError> {
        let vars = if text.text.contains('{') { self.vars_of_play(vars) } else { Vars::new() };
        let evaluated = self.context.engine.evaluate(&text.text.as_str().into(), &vars);
        evaluated.map(|it| it.value).map_err(|error| KeywordError::from_template(text, &error))
    }

    /// Evaluates a keyword whose value is one of the names that `read` accepts.
    fn choice<T>(
        &self,
        text: Option<&SpannedText>,
        read: fn(&str) -> Result<T, &'static str>,
        vars: &PlayVars,
    ) -> Result<Option<T>, KeywordError> {
        let Some(text) = text else { return Ok(None) };
        match self.evaluate_in_play(text, vars)?.as_str().unwrap_or_default() {
            OMIT => Ok(None),
            name => read(name.trim()).map(Some).map_err(|why| KeywordError::invalid(text, why)),
        }
    }

    /// Evaluates a template in `serial` to one size or a list of them.
    fn batch_sizes(
        &self,
        text: &SpannedText,
        vars: &PlayVars,
    ) -> Result<Vec<Option<WaveSize>>, KeywordError> {
        let values = match self.evaluate_in_play(text, vars)? {
            Json::Array(values) => values,
            value => vec![value],
        };
        let read = |value: &Json| match WaveSize::read(value) {
            Some(size) => Ok(Some(size)),
            None if value.is_null() || *value == OMIT => Ok(None),
            None if f64::of(value).is_some_and(|size| size <= 0.0) => Ok(None),
            None => Err(KeywordError::invalid(
                text,
                "`serial` must evaluate to a number of hosts, a percentage, or a list of them",
            )),
        };
        values.iter().map(read).collect()
    }
}
