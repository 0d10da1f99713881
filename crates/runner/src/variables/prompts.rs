//! Implements `vars_prompt`. All prompts are shown before any host is contacted.

use std::sync::Arc;

use k3sup_rs_ansible::plan::keywords;
use k3sup_rs_ansible::playbook::{Play, Playbook, VarLayer, VarsPrompt, layer};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_template::{Var, Vars, plain_text};
use serde_json::{Map, Value as Json, json};

use crate::hooks::Hooks;
use crate::run::Run;

/// The value that Ansible uses for an unanswered prompt without a default.
const NO_ANSWER: &str = "None";

/// Returns a salt of `size` random letters and digits.
fn random_salt(size: u32) -> String {
    use rand::distr::{Alphanumeric, SampleString as _};
    Alphanumeric.sample_string(&mut rand::rng(), usize::try_from(size.min(64)).unwrap_or_default())
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Prompts for the variables that the plays of `playbook` request and the command line does not
    /// set.
    pub(crate) fn prompt_for_vars(&mut self, playbook: &Playbook) -> Result<(), Failure> {
        for play in playbook.plays.iter().filter(|play| !play.prompts.is_empty()) {
            let play_vars = Vars::new().with(layer(&play.vars)).with(Arc::clone(&self.fleet.extra));
            let mut answers = VarLayer::new();
            for prompt in &play.prompts {
                if !self.fleet.extra.contains_key(&prompt.name) {
                    answers.insert(prompt.name.clone(), self.prompt_for_var(prompt, &play_vars)?);
                }
            }
            self.prompt_answers.insert(play.mark.to_string(), Arc::new(answers));
        }
        Ok(())
    }

    /// Returns the answers to the prompts of `play`.
    pub(crate) fn prompted_vars(&self, play: &Play) -> Option<Arc<VarLayer>> {
        self.prompt_answers.get(&play.mark.to_string()).map(Arc::clone)
    }

    fn prompt_for_var(&self, prompt: &VarsPrompt, play_vars: &Vars) -> Result<Var, Failure> {
        let bad_input =
            |reason: String| Failure::new(ExitCode::BadInput, format!("{}: {reason}", prompt.mark));
        let engine = &self.context.engine;
        let text = |value: &Json| {
            let evaluated =
                engine.evaluate(value, play_vars).map_err(|error| bad_input(error.to_string()));
            evaluated.map(|evaluated| plain_text(&evaluated.value))
        };
        let default = prompt.default.as_ref().map(text).transpose()?;
        let question = prompt.question.as_deref().unwrap_or(&prompt.name);
        let mut question = text(&json!(question))?;
        if let Some(default) = &default {
            question = format!("{question} [{default}]");
        }
        let input = self.read_answer(prompt, &question);
        let is_typed = input.as_ref().is_some_and(|input| !input.is_empty());
        if input.is_none() && default.is_none() {
            if prompt.encrypt.is_some() {
                return Err(bad_input(format!(
                    "no value was given for the prompt `{}`, whose answer is to be hashed \
                         (`encrypt`)",
                    prompt.name
                )));
            }
            self.context.warn(format!(
                "cannot prompt for `{name}`: there is no terminal; set it with -e {name}=…",
                name = prompt.name
            ));
        }
        let answer = input.filter(|_| is_typed || default.is_none());
        let answer = answer.or(default).unwrap_or_else(|| NO_ANSWER.to_owned());
        if let Some((method, salt)) = &prompt.encrypt {
            let size = keywords::eval_keyword(engine, prompt.salt_size.as_ref(), 0, play_vars);
            let size = size.map_err(|error| bad_input(error.to_string()))?;
            let salt = salt.clone().or_else(|| (size > 0).then(|| random_salt(size)));
            let vars = Vars::new()
                .with_outside(self.fleet.outside.clone())
                .with(layer(&Map::from_iter([
                    ("method".to_owned(), json!(method)),
                    ("salt".to_owned(), json!(salt)),
                ])))
                .with(VarLayer::from([("answer".to_owned(), Var::Secret(Secret::new(answer)))]));
            let salt = if salt.is_some() { ", salt" } else { "" };
            let hash = &format!("{{{{ answer | password_hash(method{salt}) }}}}");
            let hashed =
                engine.render(hash, &vars).map_err(|error| bad_input(error.to_string()))?;
            return Ok(Var::Secret(Secret::new(hashed.text)));
        }
        Ok(match answer {
            answer if is_typed && prompt.private => Var::Secret(Secret::new(answer)),
            answer if prompt.is_unsafe => Var::Plain(answer.into()),
            answer => Var::Template(answer.into()),
        })
    }

    /// Reads the user's answer, twice if confirmation is required. Returns `None` if there is no
    /// user to prompt.
    fn read_answer(&self, prompt: &VarsPrompt, question: &str) -> Option<String> {
        loop {
            let input = self.context.prompt(question, !prompt.private)?;
            if !prompt.confirm {
                return Some(input);
            }
            // The user can end this loop by interrupting the run.
            if self.context.prompt(&format!("confirm {question}"), !prompt.private)? == input {
                return Some(input);
            }
            self.context.warn("the two entries do not match");
        }
    }
}
