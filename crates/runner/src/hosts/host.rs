//! The per-host state of a run: sessions, observed state and progress.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use k3sup_rs_ansible::modules::{HostState, ModulePlan};
use k3sup_rs_ansible::plan::{affects, is_cheap, is_volatile, reads_files};
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::playbook::program::{HostFlow, TaskStep};
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_protocol::{Change, ChangeResult, Facts, HostError, Read, ReadResult};
use k3sup_rs_ssh::{RemoteError, Session};
use k3sup_rs_template::Var;
use serde_json::{Map, Value as Json};

use super::fleet::FleetHost;
use super::invalidation::altered_by;
use super::quick_change::path_of_quick_change;
use super::reconnect::{ChangeOutcome, LockEffect};
use super::run_files::HostRunFiles;
use super::stale_reads::StaleReads;
use crate::context::RunContext;
use crate::event::HostRecap;
use crate::execution::job::Job;
use crate::execution::play_setup::LOCALHOST;
use crate::variables::host_facts::GatheredFacts;

/// The pseudo-user that identifies the session of an earlier login, which holds the run's lock and
/// markers.
const LOCK_SESSION: &str = "";

/// The state of a host during a run.
pub struct HostRun {
    /// The inventory's entry.
    pub fleet: FleetHost,
    /// The distribution to provision on the host.
    pub distribution: Distribution,
    sessions: BTreeMap<Option<String>, Box<dyn Session>>,
    /// The request with which each session acquired the operation lock.
    locks: BTreeMap<Option<String>, Change>,
    /// The number of times that a connection was lost.
    disconnects: u32,
    /// The observed state of the host.
    pub host_state: HostState,
    pub(super) stale: StaleReads,
    /// Whether the current task may have had effects on any host, apart from its `changes`.
    pub(super) has_unknown_effects: bool,
    /// The variables from `include_vars`.
    pub(crate) included_vars: Arc<VarLayer>,
    /// The variables from `register` and `set_fact`.
    pub registered_vars: Arc<VarLayer>,
    /// The host's way through the blocks of the play.
    pub flow: HostFlow,
    /// Whether the host has failed or was lost, and no longer takes part.
    pub is_out: bool,
    /// The reason that the host was lost.
    pub lost_reason: Option<String>,
    /// A suggested fix for the loss.
    pub lost_hint: Option<String>,
    /// Whether the lost host answers, but no session can be opened on it.
    pub refuses_login: bool,
    /// Whether the current step failed on this host.
    pub failed_current_step: bool,
    /// Whether the host was stopped because other hosts failed.
    pub stopped: bool,
    /// Whether `meta: end_host` or `end_play` ended this play for the host.
    pub ended_play: bool,
    /// Whether the host is only observed, because it is a server outside `--limit` or that no play
    /// has targeted.
    pub observe_only: bool,
    /// Whether one of the host's plays has `become: true`, in which case it is also observed as
    /// root.
    pub becomes: bool,
    /// Whether any task becomes root on this host.
    pub(crate) has_root: bool,
    /// Whether the host is contacted, and may fail, only once a user's playbook needs it. For a
    /// server, this ends when it is observed.
    pub connects_lazily: bool,
    /// The error from trying to reach the host at the start of the run. It is reported once a task
    /// needs the host.
    pub connect_error: Option<RemoteError>,
    /// The user as whom `host_state` was read. Another user may see different things.
    observed_as: Option<String>,
    /// The login and user of the session that holds the run's lock and markers, once tasks use a
    /// different login.
    lock_login: Option<(FleetHost, Option<String>)>,
    /// The lock and the markers on the host.
    pub run_files: HostRunFiles,
    /// What the hooks keep about the host.
    pub extensions: http::Extensions,
    /// The name and the message of the last task that has failed.
    pub last_failure: Option<(String, String)>,
    /// The most recently gathered facts.
    pub(crate) gathered: GatheredFacts,
    /// The handler names that tasks have notified in this play.
    pub(crate) notified: Vec<String>,
    /// The indices of the handlers that are due to run.
    pub(crate) due_handlers: BTreeSet<usize>,
    /// The current play, if other plays may have handlers with the same names.
    pub play: Option<String>,
    /// Whether the host is the implicit control node, which is not in the inventory.
    pub(crate) implicit: bool,
    /// All facts as variables, once the host has been observed.
    pub(crate) fact_vars: Option<Arc<VarLayer>>,
    /// The facts returned by modules, in addition to the gathered ones.
    pub(crate) module_fact_values: Map<String, Json>,
    /// The module facts as variables. As in Ansible, they override the inventory's variables but
    /// not the play's.
    pub(crate) module_facts: Arc<VarLayer>,
    /// The names of pending handlers, whose markers are on the host.
    pub pending_handlers: BTreeSet<String>,
    /// The changes made since other hosts on the same machine were last notified.
    pub changes: Vec<Change>,
    /// The changes that would have been made, in check mode.
    pub(crate) predicted: Vec<Change>,
    /// The results of background jobs that finished at once, by their IDs.
    pub(crate) finished_jobs: BTreeMap<String, ModulePlan>,
    /// The jobs that were sent with an earlier task, and wait for the turn of their own.
    pub(crate) jobs_ahead: VecDeque<(Arc<TaskStep>, Job)>,
    /// The warnings that have been shown.
    warnings: BTreeSet<String>,
    /// The counts of its tasks.
    pub recap: HostRecap,
}

impl HostRun {
    pub(crate) fn new(fleet: FleetHost, distribution: Distribution, observe_only: bool) -> Self {
        let recap = HostRecap { host: fleet.name.clone(), ..HostRecap::default() };
        Self {
            fleet,
            distribution,
            sessions: BTreeMap::new(),
            locks: BTreeMap::new(),
            disconnects: 0,
            host_state: HostState::default(),
            stale: StaleReads::default(),
            has_unknown_effects: false,
            included_vars: Arc::default(),
            registered_vars: Arc::default(),
            flow: HostFlow::default(),
            is_out: false,
            lost_reason: None,
            lost_hint: None,
            refuses_login: false,
            failed_current_step: false,
            stopped: false,
            ended_play: false,
            observe_only,
            notified: Vec::new(),
            due_handlers: BTreeSet::new(),
            play: None,
            implicit: false,
            fact_vars: None,
            module_fact_values: Map::new(),
            module_facts: Arc::default(),
            becomes: false,
            pending_handlers: BTreeSet::new(),
            has_root: false,
            connects_lazily: false,
            connect_error: None,
            observed_as: None,
            lock_login: None,
            run_files: HostRunFiles::default(),
            extensions: http::Extensions::new(),
            last_failure: None,
            gathered: GatheredFacts::default(),
            changes: Vec::new(),
            predicted: Vec::new(),
            finished_jobs: BTreeMap::new(),
            jobs_ahead: VecDeque::new(),
            warnings: BTreeSet::new(),
            recap,
        }
    }

    /// Creates the implicit control node host, for an inventory that does not list it.
    pub(crate) fn implicit(distribution: Distribution) -> Self {
        let mut fleet = FleetHost::new(LOCALHOST);
        fleet.vars.set("ansible_connection", Var::Plain("local".into()));
        Self { implicit: true, connects_lazily: true, ..Self::new(fleet, distribution, false) }
    }

    /// Returns the name in the inventory.
    pub fn name(&self) -> &str {
        &self.fleet.name
    }

    /// Returns whether the host is in the group `servers`.
    pub fn is_server(&self) -> bool {
        self.fleet.role == Some(Role::Server)
    }

    /// Shows `warning`, unless it has been shown for this host.
    pub fn warn_once(&mut self, context: &RunContext<'_>, warning: &str) {
        if self.warnings.insert(warning.to_owned()) {
            context.warn(format!("{}: {warning}", self.name()));
        }
    }

    /// Returns whether any session is open.
    pub fn is_connected(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// Returns the host's facts, if they have been read.
    pub fn facts(&self) -> Option<&Facts> {
        match self.host_state.peek(&Read::Facts) {
            Some(ReadResult::Facts(facts)) => Some(facts),
            _ => None,
        }
    }

    /// Returns the directory that acts as `/` on a lab host (a simulated host on the control node),
    /// or an empty string for a real host or before facts are known.
    pub fn lab_root(&self) -> &str {
        self.facts().and_then(|facts| facts.lab_root.as_deref()).unwrap_or_default()
    }

    /// Returns the user that tasks run as, or `None` for the login user. The inventory's setting
    /// takes precedence.
    pub fn user(&self, keyword: Option<bool>, user: Option<&str>) -> Option<String> {
        let becomes = self.fleet.become_.or(keyword).unwrap_or(false);
        becomes.then(|| user.unwrap_or(&self.fleet.become_user).to_owned())
    }

    /// Returns the user as whom the host is observed outside its tasks.
    pub fn observing_user(&self) -> Option<String> {
        self.user(Some(self.becomes), None)
    }

    /// Returns the user who writes the run's own files, namely the lock and handler markers. This
    /// is root if any task becomes root.
    pub fn writing_user(&self) -> Option<String> {
        match self.lock_login {
            Some(_) => Some(LOCK_SESSION.to_owned()),
            None => self.user(Some(self.becomes || self.has_root), None),
        }
    }

    /// Uses these connection variables from now on.
    pub(crate) fn log_in(&mut self, login: VarLayer) {
        if login != self.fleet.login {
            self.log_out();
            self.fleet.login = login;
        }
    }

    /// Closes the sessions so that the next task logs in again. The session that holds the lock
    /// stays open, because the next login may not be allowed to release it.
    pub(crate) fn log_out(&mut self) {
        let (writer, lock_session_key) = (self.writing_user(), Some(LOCK_SESSION.to_owned()));
        let (session, lock) = (self.sessions.remove(&writer), self.locks.remove(&writer));
        let login = self.lock_login.take().unwrap_or_else(|| (self.fleet.clone(), writer));
        self.close_sessions();
        if let Some(session) = session {
            self.sessions.insert(lock_session_key.clone(), session);
            self.locks.extend(lock.map(|lock| (lock_session_key.clone(), lock)));
            self.lock_login = Some(login);
        }
        self.invalidate_where(|read| *read != Read::Facts);
        (self.connect_error, self.observed_as, self.gathered.is_fresh) =
            (None, lock_session_key, false);
    }

    /// Returns whether the observed state was read as `user`.
    pub(crate) fn was_observed_as(&self, user: Option<&str>) -> bool {
        self.observed_as.as_deref() == user
    }

    /// Returns the session of `user`, which is opened if necessary.
    pub async fn session(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
    ) -> Result<&mut Box<dyn Session>, RemoteError> {
        let key = user.map(str::to_owned);
        if !self.sessions.contains_key(&key) {
            // A refused escalation says nothing about other users.
            let is_same_user = key == self.observing_user();
            let applies =
                |it: &RemoteError| is_same_user || !matches!(it, RemoteError::Become { .. });
            if let Some(error) = self.connect_error.take().filter(applies) {
                return Err(error);
            }
            let (login, user) = match &self.lock_login {
                Some((login, writer)) if user == Some(LOCK_SESSION) => (login, writer.as_deref()),
                _ => (&self.fleet, user),
            };
            let session = context.connector.connect(login, user).await?;
            self.sessions.insert(key.clone(), session);
        }
        self.sessions.get_mut(&key).ok_or_else(|| RemoteError::Unreachable {
            message: "the session to the host was closed".to_owned(),
            hint: None,
        })
    }

    /// Performs `reads` and stale reads in one round trip. The hooks of a built-in playbook rely on all of those.
    pub async fn read(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
        reads: Vec<Read>,
    ) -> Result<(), RemoteError> {
        let umask = Read::LoginUmask;
        if !self.was_observed_as(user) {
            self.observed_as = user.map(str::to_owned);
            self.invalidate_files();
            self.invalidate_where(|read| *read == Read::Facts || *read == umask);
        }
        let stale = match self.play {
            Some(_) => self.stale.take_next(&reads),
            None => self.stale.take_all(),
        };
        let (mut pending_reads, mut seen) = ([reads, stale].concat(), HashSet::new());
        pending_reads.retain(|read| !self.host_state.has(read) && seen.insert(read.clone()));
        if pending_reads.is_empty() {
            return Ok(());
        }
        // Any task that creates a file needs this, and would otherwise spend a round trip on it.
        let is_known = self.host_state.has(&umask) || pending_reads.contains(&umask);
        if !context.conventions.has_own_defaults && !is_known {
            pending_reads.push(umask);
        }
        let responses = match self.session(context, user).await?.read(pending_reads.clone()).await {
            Err(error @ RemoteError::Unreachable { .. }) => {
                self.reconnect(context, user, &error).await?;
                self.session(context, user).await?.read(pending_reads.clone()).await?
            }
            responses => responses?,
        };
        if responses.len() != pending_reads.len() {
            return Err(RemoteError::Unreachable {
                message: "the host returned the wrong number of results".to_owned(),
                hint: None,
            });
        }
        for (read, response) in pending_reads.into_iter().zip(responses) {
            self.stale.refresh(&read);
            self.record_observation(read, response);
        }
        Ok(())
    }

    /// Closes the session of `user`.
    pub fn close_session(&mut self, user: Option<&str>) {
        if let Some(session) = self.sessions.remove(&user.map(str::to_owned)) {
            self.recap.round_trips += session.round_trips();
        }
    }

    /// Ends the sessions of the unprivileged users that `args` mention, except that of
    /// `current_user`. An account cannot be deleted or renamed while it has a process.
    pub(crate) async fn end_sessions_of_users_in(
        &mut self,
        args: &Map<String, Json>,
        current_user: Option<&str>,
    ) {
        let is_mentioned = |user: &str| args.values().any(|it| it.to_string().contains(user));
        let is_dispensable = |key: &&Option<String>| {
            key.as_deref() != current_user
                && !self.locks.contains_key(*key)
                && key.as_deref().is_some_and(|user| {
                    ![LOCK_SESSION, "root"].contains(&user) && is_mentioned(user)
                })
        };
        let keys: Vec<Option<String>> =
            self.sessions.keys().filter(is_dispensable).cloned().collect();
        for key in keys {
            if let Some(session) = self.sessions.get_mut(&key) {
                session.close().await;
            }
            self.close_session(key.as_deref());
        }
    }

    /// Closes all sessions, for example because the machine is rebooting.
    pub(crate) fn close_sessions(&mut self) {
        self.lock_login = None;
        self.locks.remove(&Some(LOCK_SESSION.to_owned()));
        let users: Vec<Option<String>> = self.sessions.keys().cloned().collect();
        for user in &users {
            self.close_session(user.as_deref());
        }
    }

    /// Records a lost connection and returns the total so far.
    pub(crate) fn count_disconnect(&mut self) -> u32 {
        self.disconnects += 1;
        self.disconnects
    }

    /// Returns the change that reacquires the lock that the session of `user` held.
    pub fn lock_of(&self, user: Option<&str>) -> Option<Change> {
        self.locks.get(&user.map(str::to_owned)).cloned()
    }

    /// Performs one read without caching the result.
    pub async fn read_uncached(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
        read: Read,
    ) -> Result<Result<ReadResult, HostError>, RemoteError> {
        let mut responses = self.read_all_uncached(context, user, vec![read]).await?;
        responses.pop().ok_or_else(|| RemoteError::Unreachable {
            message: "the host returned no result".to_owned(),
            hint: None,
        })
    }

    /// Performs reads in one round trip without caching them. Returns one result for each, in
    /// order.
    pub async fn read_all_uncached(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
        reads: Vec<Read>,
    ) -> Result<Vec<Result<ReadResult, HostError>>, RemoteError> {
        match self.session(context, user).await?.read(reads.clone()).await {
            Err(error @ RemoteError::Unreachable { .. }) => {
                self.reconnect(context, user, &error).await?;
                self.session(context, user).await?.read(reads).await
            }
            responses => responses,
        }
    }

    /// Applies `changes` in one round trip and invalidates the observations that they affect.
    /// Conditions have no results of their own: one that is not met fails the change after it.
    pub async fn change(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
        changes: Vec<Change>,
    ) -> Result<ChangeOutcome, RemoteError> {
        let is_effective: Vec<bool> =
            changes.iter().map(|it| !matches!(it, Change::Require(_))).collect();
        let effective: Vec<Change> =
            changes.iter().filter(|it| !matches!(it, Change::Require(_))).cloned().collect();
        // Invalidate before sending, because a lost connection leaves it unknown what was changed.
        self.invalidate(&effective);
        self.gathered.is_fresh = false;
        let lock = effective.iter().rev().find_map(LockEffect::from_change);
        let reads = self.reads_to_repeat_after(&effective, user);
        self.changes.extend(effective);
        let session = self.session(context, user).await?;
        let responses = if reads.is_empty() {
            session.change(changes).await
        } else {
            session.change_then_read(changes, reads.clone()).await.map(|(responses, observed)| {
                for (read, response) in reads.into_iter().zip(observed) {
                    self.stale.refresh(&read);
                    self.record_observation(read, response);
                }
                responses
            })
        };
        match responses {
            Err(error @ RemoteError::Unreachable { .. }) => {
                self.reconnect(context, user, &error).await?;
                Ok(ChangeOutcome::Reconnected)
            }
            Err(error) => Err(error),
            Ok(mut responses) => {
                let mut is_effective = is_effective.into_iter();
                responses.retain(|result| is_effective.next() != Some(false) || result.is_err());
                if matches!(responses.last(), Some(Err(error)) if error.is_conflict()) {
                    self.invalidate_files();
                    self.record_unknown_effects();
                }
                match lock {
                    Some(LockEffect::Acquires(lock)) if responses.iter().all(Result::is_ok) => {
                        self.locks.insert(user.map(str::to_owned), lock);
                    }
                    Some(_) => drop(self.locks.remove(&user.map(str::to_owned))),
                    None => {}
                }
                Ok(ChangeOutcome::Results(responses))
            }
        }
    }

    /// Returns the stale reads of files that accompany `changes` in a user's playbook, so that the
    /// next task needs no round trip to be planned. Any other change, such as a command, may have
    /// effects that last longer than its request.
    fn reads_to_repeat_after(&self, changes: &[Change], user: Option<&str>) -> Vec<Read> {
        let is_quick = |change| path_of_quick_change(change).is_some();
        if self.play.is_none() || !self.was_observed_as(user) || !changes.iter().all(is_quick) {
            return Vec::new();
        }
        self.stale.next_files().into_iter().filter(|read| !self.host_state.has(read)).collect()
    }

    /// Applies idempotent `changes`, retrying if the connection is lost.
    pub async fn apply_idempotent(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
        changes: Vec<Change>,
    ) -> Result<Vec<Result<ChangeResult, HostError>>, RemoteError> {
        loop {
            // The loop terminates, because a host is abandoned after too many lost connections.
            if let ChangeOutcome::Results(responses) =
                self.change(context, user, changes.clone()).await?
            {
                return Ok(responses);
            }
        }
    }

    /// Invalidates the observations that `changes` affect, so that the next request rereads them.
    pub(crate) fn invalidate(&mut self, changes: &[Change]) {
        if self.play.is_some() {
            let is_stale = altered_by(changes, &self.host_state);
            self.invalidate_where(is_stale);
        } else {
            self.invalidate_where(|read| changes.iter().any(|change| affects(change, read)));
        }
    }

    /// Invalidates the observations that change on their own while a node starts.
    pub(crate) fn invalidate_volatile(&mut self) {
        self.invalidate_where(is_volatile);
    }

    /// Invalidates the observations that something outside this run may have changed.
    pub(crate) fn invalidate_files(&mut self) {
        self.invalidate_where(|read| reads_files(read) || matches!(read, Read::Command(_)));
    }

    /// Recovers from a possible reboot, after which observations are stale and the lock is gone.
    pub(crate) async fn recover_after_reboot(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
    ) -> Result<(), RemoteError> {
        let mut users: Vec<Option<String>> = self.locks.keys().cloned().collect();
        if !users.iter().any(|existing| existing.as_deref() == user) {
            users.push(user.map(str::to_owned));
        }
        for user in users {
            self.resynchronize(context, user.as_deref()).await?;
        }
        Ok(())
    }

    /// Invalidates the observations that `is_stale` selects.
    pub(super) fn invalidate_where(&mut self, is_stale: impl Fn(&Read) -> bool) {
        let stale = &mut self.stale;
        self.host_state.forget(|read| {
            let is_stale = is_stale(read);
            if is_stale && is_cheap(read) {
                stale.insert(read);
            }
            is_stale
        });
    }

    /// Invalidates `reads` so that they are repeated.
    pub fn invalidate_reads(&mut self, reads: &[Read]) {
        self.host_state.forget(|read| reads.contains(read));
    }

    /// Marks the host as lost.
    pub fn mark_lost(&mut self) {
        self.flow.leave();
        self.failed_current_step = true;
        self.recap.unreachable += u32::from(self.lost_reason.is_none());
        self.is_out = true;
        let trips = self.round_trips();
        self.recap.round_trips += trips;
        self.sessions.clear();
    }

    /// Hands the sessions with the inventory's own login to the connector.
    pub(crate) fn give_back_sessions(&mut self, context: &RunContext<'_>) {
        if self.fleet.login.is_empty() {
            for (user, session) in std::mem::take(&mut self.sessions) {
                context.connector.give_back(&self.fleet.name, user, session);
            }
        }
    }

    /// Returns the total round trips of the open sessions.
    pub fn round_trips(&self) -> u64 {
        self.sessions.values().map(|session| session.round_trips()).sum()
    }
}
