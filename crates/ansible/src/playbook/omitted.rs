//! Resolves `omit` in keywords. An omitted keyword has the value of the enclosing block, role or
//! play.

use std::borrow::Cow;

use k3sup_rs_template::{Engine, OMIT, Vars};

use super::inherited::Inherited;
use super::types::{Setting, SpannedText};
use super::value::has_template;

/// A keyword's value, which may be a template.
trait MaybeTemplate {
    fn template(&self) -> Option<&str>;
}

impl MaybeTemplate for SpannedText {
    fn template(&self) -> Option<&str> {
        Some(self.text.as_str()).filter(|text| has_template(text))
    }
}

impl<T> MaybeTemplate for Setting<T> {
    fn template(&self) -> Option<&str> {
        match self {
            Self::Is(_) => None,
            Self::Asked(text) => text.template(),
        }
    }
}

/// Expands `action!(FIELD)` for each keyword that an inner scope overrides.
macro_rules! for_each_keyword {
    ($action:ident) => {
        for_each_keyword!($action: become_ become_user become_method become_exe become_flags
            remote_user connection port timeout ignore_errors ignore_unreachable no_log check_mode
            diff delegate_to)
    };
    ($action:ident: $($field:ident)*) => {
        $($action!($field);)*
    };
}

impl Inherited {
    /// Returns whether `inner` overrides one of these keywords with a template.
    pub(super) fn is_overridden_by_template(&self, inner: &Self) -> bool {
        macro_rules! check {
            ($field:ident) => {
                if self.$field.is_some()
                    && inner.$field.as_ref().is_some_and(|it| it.template().is_some())
                {
                    return true;
                }
            };
        }
        for_each_keyword!(check);
        false
    }

    /// Returns these keywords, with the outer value in place of each that evaluates to `omit`.
    pub fn without_omitted(&self, engine: &Engine, vars: &Vars) -> Cow<'_, Self> {
        let mut resolved = Cow::Borrowed(self);
        let Some(outer) = &self.outer else { return resolved };
        let outer = outer.without_omitted(engine, vars);
        let is_omitted =
            |text: &str| engine.evaluate(&text.into(), vars).is_ok_and(|it| it.value == OMIT);
        macro_rules! resolve {
            ($field:ident) => {
                if self.$field.as_ref().and_then(MaybeTemplate::template).is_some_and(is_omitted) {
                    resolved.to_mut().$field.clone_from(&outer.$field);
                }
            };
        }
        for_each_keyword!(resolve);
        resolved
    }
}
