//! Chooses the token of a playbook run, and keeps the control node's copy up to date.

use std::cell::OnceCell;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_safeguards::token::{TokenPolicy, TokenState, TokenSurvey};
use k3sup_rs_template::sops::CIPHERTEXT_PREFIX;

use super::{TokenStore, generate, parse, repair_remedy, unfinished_rotation};
use crate::distribution;
use crate::playbook_run::Purpose;

/// The tokens that the control node has for a cluster.
pub(crate) struct LocalTokens {
    /// The inventory's token. If there is one, no copy of it is stored.
    configured: Option<Secret>,
    pub(crate) store: TokenStore,
    /// Whether nothing may be stored, as in check mode.
    is_read_only: bool,
}

impl LocalTokens {
    pub(crate) fn new(inventory: &Inventory, is_read_only: bool) -> Result<Self, Failure> {
        if inventory.token.as_ref().is_some_and(|it| it.expose().starts_with(CIPHERTEXT_PREFIX)) {
            return Err(Failure::new(ExitCode::BadInput, "`token` is SOPS ciphertext")
                .hint("keep it in an encrypted file of variables, or read its file with the lookup `community.sops.sops`"));
        }
        let store = TokenStore::of(&inventory.cluster_name)?;
        Ok(Self { configured: inventory.token.clone(), store, is_read_only })
    }

    pub(crate) fn configured(&self) -> Result<Option<Token>, Failure> {
        self.configured.as_ref().map(parse).transpose()
    }

    /// Returns the inventory's token and all stored ones.
    pub(crate) fn all(&self) -> Result<Vec<Token>, Failure> {
        Ok(self.configured()?.into_iter().chain(self.store.all()?).collect())
    }

    pub(super) fn passwords(&self) -> Result<Vec<Secret>, Failure> {
        Ok(self.all()?.into_iter().map(|token| token.password).collect())
    }

    /// Returns the new token of a rotation that this control node has yet to finish. A rotation is
    /// obsolete once the cluster has neither its old nor its new token.
    pub(super) fn unfinished(&self, survey: &TokenSurvey) -> Result<Option<Token>, Failure> {
        let old = self.store.current()?;
        let is_relevant = |new: &Token| match &survey.state {
            TokenState::NoCluster => false,
            TokenState::Known(actual) => {
                survey.is_on_a_server(&new.password)
                    || old.iter().chain([new]).any(|token| token.password == actual.password)
            }
            _ => true,
        };
        Ok(self.store.pending()?.filter(|new| self.configured.is_none() && is_relevant(new)))
    }

    /// Returns whether a rotation is unfinished, whichever control node has started it.
    pub(super) fn is_rotating(
        &self,
        survey: &TokenSurvey,
        rotation_restarts: bool,
    ) -> Result<bool, Failure> {
        Ok(self.unfinished(survey)?.is_some() || (rotation_restarts && !survey.outdated.is_empty()))
    }

    /// Stores the cluster's token, if it is known and no rotation is under way.
    pub(super) fn update(&self, survey: &TokenSurvey, warn: &dyn Fn(&str)) -> Result<(), Failure> {
        match survey.token() {
            Some(token) if self.unfinished(survey)?.is_none() => self.replace(token, warn),
            _ => Ok(()),
        }
    }

    /// Stores `token` as the cluster's, and reports the token that it replaces.
    pub(crate) fn replace(&self, token: &Token, warn: &dyn Fn(&str)) -> Result<(), Failure> {
        const STALE: &str = "the token stored on this machine is not the cluster's";
        if self.configured.is_some() {
            return Ok(());
        }
        if self.is_read_only {
            if self.store.current()?.is_some_and(|stored| stored.password != token.password) {
                warn(&format!("{STALE}, and is not used"));
            }
            return Ok(());
        }
        if self.store.pending()?.is_some() {
            warn("dropped an unfinished token rotation, because the cluster has changed since");
            self.store.clear_pending()?;
        }
        if let Some(path) = self.store.set_current(token)? {
            let path = path.display();
            warn(&format!("{STALE}: it was replaced, and is kept for older snapshots in {path}"));
        }
        Ok(())
    }

    /// Keeps the servers' tokens except `known`, before the servers lose them.
    pub(super) fn keep_all(
        &self,
        survey: &TokenSurvey,
        known: Option<&Token>,
    ) -> Result<(), Failure> {
        for token in &survey.on_servers {
            if !self.is_read_only && known.is_none_or(|known| known.password != token.password) {
                self.store.keep(token)?;
            }
        }
        Ok(())
    }
}

/// The token policy of one playbook run.
pub(crate) struct RunToken {
    local: LocalTokens,
    purpose: Purpose,
    /// Whether a node reads its token only at startup, and fails to start with a wrong one.
    rotation_restarts: bool,
    /// Whether the run only takes a node out of the cluster, and starts none.
    pub(crate) only_removes: bool,
    /// The token of a cluster that the run creates.
    new_token: OnceCell<Token>,
}

impl RunToken {
    pub(crate) fn new(local: LocalTokens, inventory: &Inventory, purpose: Purpose) -> Self {
        let rotation_restarts =
            distribution::describe(inventory.distribution).token_rotation_restarts;
        Self { local, purpose, rotation_restarts, only_removes: false, new_token: OnceCell::new() }
    }

    /// Stores the token of a new cluster. A run that is refused stores none, and after one that is
    /// interrupted, the next run finds the token on the servers.
    pub(crate) fn finish(&self, warn: &dyn Fn(&str)) -> Result<(), Failure> {
        self.new_token.get().map_or(Ok(()), |token| self.local.replace(token, warn))
    }

    /// Refuses to change a cluster while nodes could be left with a token that it rejects.
    fn check_consistent(&self, survey: &TokenSurvey) -> Result<(), Failure> {
        // A rotation cannot be finished while a server that is lost for good is a member.
        if self.only_removes {
            return self.local.configured.iter().try_for_each(|it| survey.check_configured(it));
        }
        let is_unfinished = self.local.is_rotating(survey, self.rotation_restarts)?;
        // The rotation needs these servers, and their repair endangers no working node.
        let is_repair = self.purpose == Purpose::Up && survey.targets_only_silent;
        if is_unfinished && !is_repair {
            return Err(repair_remedy(survey)
                .into_iter()
                .fold(unfinished_rotation(), Problem::or)
                .into());
        }
        if let Some(configured) = &self.local.configured {
            survey.check_configured(configured)?;
        }
        if self.rotation_restarts && self.purpose != Purpose::Up && !survey.misconfigured.is_empty()
        {
            let servers = survey.misconfigured.join(", ");
            let message = format!("{servers} could not start again: the token file is wrong");
            return Err(Problem::new(message, Remedy::up().which("repairs it").then_again()).into());
        }
        Ok(())
    }

    /// Returns the token for servers without data. The stored one may be another cluster's, so it is
    /// reused only for data that is not visible here: an external datastore's or a user's playbook's.
    fn for_new_cluster(&self, survey: &TokenSurvey) -> Result<Token, Failure> {
        let may_have_data = survey.has_external_datastore || self.purpose == Purpose::Own;
        let stored = self.local.store.current()?.filter(|_| may_have_data);
        // A server may be starting with the token of an interrupted run.
        let token = stored.or(survey.on_servers.first().cloned()).map_or_else(generate, Ok)?;
        Ok(self.new_token.get_or_init(|| token).clone())
    }
}

impl TokenPolicy for RunToken {
    fn known(&self) -> Result<Vec<Secret>, Failure> {
        self.local.passwords()
    }

    fn choose(
        &self,
        survey: &TokenSurvey,
        is_used: bool,
        warn: &dyn Fn(&str),
    ) -> Result<Secret, Failure> {
        let is_used = is_used || self.purpose == Purpose::Up;
        let is_own = self.purpose == Purpose::Own;
        let configured = self.local.configured()?;
        self.local.update(survey, warn)?;
        if matches!(self.purpose, Purpose::Reset { .. }) {
            self.local.keep_all(survey, configured.as_ref())?;
        } else if is_used || !is_own {
            self.check_consistent(survey)?;
        }
        let token = match &survey.state {
            TokenState::Known(token) => Some(token.clone()),
            TokenState::Rejected if is_used => return Err(unknown_token(survey)),
            _ if configured.is_some() => configured,
            TokenState::NoCluster if is_used || is_own => Some(self.for_new_cluster(survey)?),
            // A user's playbook may lack the privileges to read the servers' files.
            TokenState::Unknown(reason) if is_own => self.local.store.current()?.inspect(|_| {
                if is_used {
                    warn(&unconfirmed(reason));
                }
            }),
            _ => None,
        };
        match token {
            Some(token) => Ok(token.password),
            None if is_used => Err(unknown_token(survey)),
            None => Ok(Secret::default()),
        }
    }
}

pub(super) fn unconfirmed(reason: &str) -> String {
    format!("using this machine's copy of the token, which may be outdated: {reason}")
}

/// Returns the error for a cluster whose servers do not reveal its token.
pub(super) fn unknown_token(survey: &TokenSurvey) -> Failure {
    let pass = Remedy::manual("pass the token as -e @FILE with `token: …` in it").then_again();
    let (reason, first, second) = match &survey.state {
        TokenState::Unknown(reason) => {
            let start = Remedy::manual("make sure that a server runs and can be read as root");
            (reason.as_str(), start.then_again(), pass.to("do without a server"))
        }
        _ => (
            "the cluster accepts no token that is on its servers or on this machine",
            pass,
            Remedy::run("token rotate").then_again().when("it is lost"),
        ),
    };
    Problem::new(format!("cannot determine the cluster's token: {reason}"), first).or(second).into()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn policy(purpose: Purpose, files: &[(&str, &str)]) -> (TempDir, RunToken) {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let store = TokenStore { directory: dir.path().to_owned() };
        let local = LocalTokens { configured: None, store, is_read_only: false };
        (
            dir,
            RunToken {
                only_removes: false,
                local,
                purpose,
                rotation_restarts: true,
                new_token: OnceCell::new(),
            },
        )
    }

    fn cluster_with(password: &str) -> TokenSurvey {
        let mut survey = TokenSurvey::default();
        survey.on_servers.push(Token::parse(password).unwrap());
        survey.state = TokenState::Known(survey.on_servers[0].clone());
        survey
    }

    /// Returns the chosen password, or the error message.
    fn run(policy: &RunToken, survey: &TokenSurvey) -> String {
        let chosen = policy.choose(survey, false, &|_| {});
        policy.finish(&|_| {}).unwrap();
        chosen.map_or_else(|failure| failure.message, |password| password.expose().to_owned())
    }

    fn stored(policy: &RunToken) -> Vec<String> {
        let tokens = policy.local.store.all().unwrap();
        tokens.iter().map(|token| token.password.expose().to_owned()).collect()
    }

    #[test]
    fn a_stale_or_damaged_token_is_replaced_and_kept() {
        for (text, files) in [("", 1), ("actual\n", 1), ("stale", 2), ("not a token", 2)] {
            let (dir, policy) = policy(Purpose::Up, &[("token", text)]);
            assert_eq!(run(&policy, &cluster_with("actual")), "actual");
            assert_eq!(stored(&policy)[0], "actual");
            assert_eq!(dir.path().read_dir().unwrap().count(), files, "{text}");
        }
    }

    #[test]
    fn a_token_is_generated_only_for_a_new_cluster() {
        let mut survey = TokenSurvey::default();
        let (_dir, restart) = policy(Purpose::Tend, &[]);
        assert_eq!((run(&restart, &survey).len(), stored(&restart).len()), (0, 0));
        let (_dir, up) = policy(Purpose::Up, &[("token", "other")]);
        for state in [TokenState::Unknown("s1 is down".to_owned()), TokenState::Rejected] {
            survey.state = state;
            assert!(run(&up, &survey).starts_with("cannot determine the cluster's token"));
            assert_eq!(stored(&up), ["other"]);
        }
        let new = run(&up, &TokenSurvey::default());
        assert_eq!(stored(&up), [new.as_str(), "other"]);
    }

    #[test]
    fn an_interrupted_run_and_an_external_datastore_keep_their_token() {
        let mut survey = cluster_with("written");
        survey.state = TokenState::NoCluster;
        assert_eq!(run(&policy(Purpose::Up, &[("token", "stored")]).1, &survey), "written");
        survey.has_external_datastore = true;
        assert_eq!(run(&policy(Purpose::Up, &[("token", "stored")]).1, &survey), "stored");
    }

    #[test]
    fn a_pending_token_blocks_until_the_cluster_has_another() {
        let (_dir, up) = policy(Purpose::Up, &[("token", "old"), ("token.next", "new")]);
        for actual in ["old", "new"] {
            assert!(run(&up, &cluster_with(actual)).contains("rotation is unfinished"));
        }
        assert_eq!(run(&up, &cluster_with("newer")), "newer");
        assert_eq!((up.local.store.pending().unwrap(), stored(&up).len()), (None, 3));
    }

    #[test]
    fn a_reset_keeps_the_token_that_the_inventory_lacks() {
        let (_dir, mut reset) = policy(Purpose::Reset { whole: true }, &[]);
        reset.local.configured = Some(Secret::new("wrong"));
        run(&reset, &cluster_with("actual"));
        assert_eq!(stored(&reset), ["actual"]);
    }
}
