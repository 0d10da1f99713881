//! One host of a run: its sessions, what is known of it, and how far it is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value as Json};

use super::begin::LOCALHOST;
use super::context::Context;
use super::event::HostRecap;
use super::fleet::FleetHost;
use super::learned::Gathered;
use super::notes::Notes;
use super::reconnect::{Locking, Made};
use k3sup_rs_cluster::layout::Distribution;
use k3sup_rs_ansible::modules::World;
use k3sup_rs_ansible::plan::{affects, is_cheap, is_of_files, moves_by_itself};
use k3sup_rs_ansible::playbook::Layer;
use k3sup_rs_ansible::playbook::program::Flow;
use k3sup_rs_cluster::protocol::{Change, Done, Facts, HostError, Observed, Read};
use k3sup_rs_ssh::{RemoteError, Session};
use k3sup_rs_ansible::template::Var;

/// In the place of a user: the session of an earlier login that has the run's notes.
const KEEPER: &str = "";

/// A host while the run goes on.
pub(super) struct HostRun {
    pub(super) fleet: FleetHost,
    /// What is provisioned on it.
    pub(super) distribution: Distribution,
    sessions: BTreeMap<Option<String>, Box<dyn Session>>,
    /// The operators' lock as each session took it.
    locks: BTreeMap<Option<String>, Change>,
    /// How often a link was cut.
    cuts: u32,
    /// What was seen.
    pub(super) world: World,
    /// Reads whose answers became stale: the next request takes them again.
    stale: BTreeSet<Stale>,
    /// Registered results and `set_fact`.
    pub(super) known: Arc<Layer>,
    pub(super) flow: Flow,
    /// It failed or was lost: it takes no part any more.
    pub(super) out: bool,
    /// Why it was lost.
    pub(super) lost_why: Option<String>,
    /// What helps against that.
    pub(super) lost_hint: Option<String>,
    /// The step that goes on failed on it.
    pub(super) failed_now: bool,
    /// It ends because others failed.
    pub(super) stopped: bool,
    /// `meta: end_host` or `end_play`: nothing more in this play.
    pub(super) ended_play: bool,
    /// It is looked at only: a server outside `--limit`.
    pub(super) witness: bool,
    /// A play that it is in says `become: true`: it is looked at as root, too.
    pub(super) becomes: bool,
    /// Some task becomes root there.
    pub(super) has_root: bool,
    /// The playbook is a user's own, and the host is no server, of which all must be known beforehand.
    pub(super) is_played: bool,
    /// Why it was not reached when the run began. That counts when a task needs it.
    pub(super) away: Option<RemoteError>,
    /// The user that `world` was read as: another one may see other things.
    seen_by: Option<String>,
    /// Login and user of the session that has the run's notes, once tasks have another login.
    keeper: Option<(FleetHost, Option<String>)>,
    pub(super) notes: Notes,
    /// Its facts as they were last gathered.
    pub(super) gathered: Gathered,
    /// Names that tasks notified, in this play.
    pub(super) notified: Vec<String>,
    /// Numbers of the handlers that it is due to run.
    pub(super) due: BTreeSet<usize>,
    /// Which play it is in, where others may have handlers of the same names.
    pub(super) play: Option<String>,
    /// It is the control machine, which the inventory does not have.
    pub(super) implicit: bool,
    /// All facts as variables, once it was looked at.
    pub(super) found: Option<Arc<Layer>>,
    /// Facts that modules found, beside those that it says of itself.
    pub(super) found_by_modules: Map<String, Json>,
    /// The same as variables. As in Ansible, they win over the inventory's but not over the play's.
    pub(super) module_facts: Arc<Layer>,
    /// Names of handlers that this host is owed: their marks are on it.
    pub(super) owed: BTreeSet<String>,
    /// What was changed since its twins were told.
    pub(super) changes: Vec<Change>,
    /// In a check: changes that would have been made.
    pub(super) predicted: Vec<Change>,
    pub(super) recap: HostRecap,
}

/// A read in an order, so that requests are the same each time.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stale(String, Read);

impl PartialOrd for Stale {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Stale {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.cmp(&other.0)
    }
}

impl HostRun {
    pub(super) fn new(fleet: FleetHost, distribution: Distribution, witness: bool) -> Self {
        let recap = HostRecap { host: fleet.name.clone(), ..HostRecap::default() };
        Self {
            fleet,
            distribution,
            sessions: BTreeMap::new(),
            locks: BTreeMap::new(),
            cuts: 0,
            world: World::default(),
            stale: BTreeSet::new(),
            known: Arc::default(),
            flow: Flow::default(),
            out: false,
            lost_why: None,
            lost_hint: None,
            failed_now: false,
            stopped: false,
            ended_play: false,
            witness,
            notified: Vec::new(),
            due: BTreeSet::new(),
            play: None,
            implicit: false,
            found: None,
            found_by_modules: Map::new(),
            module_facts: Arc::default(),
            becomes: false,
            owed: BTreeSet::new(),
            has_root: false,
            is_played: false,
            away: None,
            seen_by: None,
            keeper: None,
            notes: Notes::default(),
            gathered: Gathered::default(),
            changes: Vec::new(),
            predicted: Vec::new(),
            recap,
        }
    }

    /// The control machine, for an inventory that does not have it.
    pub(super) fn implicit(distribution: Distribution) -> Self {
        let mut fleet = FleetHost::new(LOCALHOST);
        fleet.vars.set("ansible_connection", Var::Plain("local".into()));
        Self { implicit: true, is_played: true, ..Self::new(fleet, distribution, false) }
    }

    pub(super) fn name(&self) -> &str {
        &self.fleet.name
    }

    /// Whether there is a connection.
    pub(super) fn is_connected(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// The machine's facts, once they were read.
    pub(super) fn facts(&self) -> Option<&Facts> {
        match self.world.peek(&Read::Facts) {
            Some(Observed::Facts(facts)) => Some(facts),
            _ => None,
        }
    }

    /// The lab host's directory; empty on real hosts and before facts are known.
    pub(super) fn root(&self) -> &str {
        self.facts().and_then(|facts| facts.lab_root.as_deref()).unwrap_or_default()
    }

    /// The user that tasks run as: `None` is the login user. The inventory's word counts first.
    pub(super) fn user(&self, keyword: Option<bool>, user: Option<&str>) -> Option<String> {
        let becomes = self.fleet.become_.or(keyword).unwrap_or(false);
        becomes.then(|| user.unwrap_or(&self.fleet.become_user).to_owned())
    }

    /// As whom the host is looked at beside its tasks.
    pub(super) fn looks_as(&self) -> Option<String> {
        self.user(Some(self.becomes), None)
    }

    /// As whom the run's own things are written there: the lock, and marks of handlers. They are root's wherever any
    /// task becomes root.
    pub(super) fn writes_as(&self) -> Option<String> {
        match self.keeper {
            Some(_) => Some(KEEPER.to_owned()),
            None => self.user(Some(self.becomes || self.has_root), None),
        }
    }

    /// It is reached with these connection variables from now on.
    pub(super) fn log_in(&mut self, login: Layer) {
        if login != self.fleet.login {
            self.log_out();
            self.fleet.login = login;
        }
    }

    /// The next task logs in anew. The session with the lock stays: the next login may not be allowed to
    /// give it back.
    pub(super) fn log_out(&mut self) {
        let (writer, keeper) = (self.writes_as(), Some(KEEPER.to_owned()));
        let (session, lock) = (self.sessions.remove(&writer), self.locks.remove(&writer));
        let login = self.keeper.take().unwrap_or_else(|| (self.fleet.clone(), writer));
        self.leave_sessions();
        if let Some(session) = session {
            self.sessions.insert(keeper.clone(), session);
            self.locks.extend(lock.map(|lock| (keeper.clone(), lock)));
            self.keeper = Some(login);
        }
        self.forget_where(|read| *read != Read::Facts);
        (self.away, self.seen_by, self.gathered.is_fresh) = (None, keeper, false);
    }

    /// Whether what is known of it is what `user` sees.
    pub(super) fn was_seen_by(&self, user: Option<&str>) -> bool {
        self.seen_by.as_deref() == user
    }

    pub(super) async fn session(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
    ) -> Result<&mut Box<dyn Session>, RemoteError> {
        let key = user.map(str::to_owned);
        if !self.sessions.contains_key(&key) {
            if let Some(error) = self.away.take() {
                return Err(error);
            }
            let (login, user) = match &self.keeper {
                Some((login, writer)) if user == Some(KEEPER) => (login, writer.as_deref()),
                _ => (&self.fleet, user),
            };
            let session = context.connector.connect(login, user).await?;
            self.sessions.insert(key.clone(), session);
        }
        self.sessions.get_mut(&key).ok_or_else(|| RemoteError::Unreachable {
            message: "the session is gone".to_owned(),
            hint: None,
        })
    }

    /// Takes `reads` and all that became stale, in one round trip.
    pub(super) async fn read(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
        reads: Vec<Read>,
    ) -> Result<(), RemoteError> {
        if !self.was_seen_by(user) {
            self.seen_by = user.map(str::to_owned);
            self.forget_files();
            self.forget_where(|read| *read == Read::Facts);
        }
        let mut wanted: Vec<Read> = Vec::new();
        let stale = std::mem::take(&mut self.stale).into_iter().map(|stale| stale.1);
        for read in reads.into_iter().chain(stale) {
            if !self.world.has(&read) && !wanted.contains(&read) {
                wanted.push(read);
            }
        }
        if wanted.is_empty() {
            return Ok(());
        }
        let answers = match self.session(context, user).await?.read(wanted.clone()).await {
            Err(error @ RemoteError::Unreachable { .. }) => {
                self.reconnect(context, user, &error).await?;
                self.session(context, user).await?.read(wanted.clone()).await?
            }
            answers => answers?,
        };
        if answers.len() != wanted.len() {
            return Err(RemoteError::Unreachable {
                message: "the host did not answer all that was asked".to_owned(),
                hint: None,
            });
        }
        for (read, answer) in wanted.into_iter().zip(answers) {
            self.see(read, answer);
        }
        Ok(())
    }

    /// The session of `user` is gone.
    pub(super) fn leave_session(&mut self, user: Option<&str>) {
        if let Some(session) = self.sessions.remove(&user.map(str::to_owned)) {
            self.recap.round_trips += session.round_trips();
        }
    }

    /// All sessions are gone: the machine starts anew.
    pub(super) fn leave_sessions(&mut self) {
        self.keeper = None;
        self.locks.remove(&Some(KEEPER.to_owned()));
        let users: Vec<Option<String>> = self.sessions.keys().cloned().collect();
        for user in &users {
            self.leave_session(user.as_deref());
        }
    }

    /// How often a link was cut, counted.
    pub(super) fn count_cut(&mut self) -> u32 {
        self.cuts += 1;
        self.cuts
    }

    /// What takes the lock again that the session of `user` had.
    pub(super) fn lock_of(&self, user: Option<&str>) -> Option<Change> {
        self.locks.get(&user.map(str::to_owned)).cloned()
    }

    /// One look that is not kept.
    pub(super) async fn look(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
        read: Read,
    ) -> Result<Result<Observed, HostError>, RemoteError> {
        let mut answers = self.looks(context, user, vec![read]).await?;
        answers.pop().ok_or_else(|| RemoteError::Unreachable {
            message: "the host did not answer".to_owned(),
            hint: None,
        })
    }

    /// Looks that are not kept, in one round trip; one answer for each, in order.
    pub(super) async fn looks(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
        reads: Vec<Read>,
    ) -> Result<Vec<Result<Observed, HostError>>, RemoteError> {
        match self.session(context, user).await?.read(reads.clone()).await {
            Err(error @ RemoteError::Unreachable { .. }) => {
                self.reconnect(context, user, &error).await?;
                self.session(context, user).await?.read(reads).await
            }
            answers => answers,
        }
    }

    /// Makes `changes` in one round trip, and forgets what they make stale.
    pub(super) async fn change(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
        changes: Vec<Change>,
    ) -> Result<Made, RemoteError> {
        // Before the request: after a lost connection nothing is known of what was changed.
        self.forget(&changes);
        self.gathered.is_fresh = false;
        self.changes.extend(changes.iter().cloned());
        let lock = changes.iter().rev().find_map(Locking::of);
        match self.session(context, user).await?.change(changes).await {
            Err(error @ RemoteError::Unreachable { .. }) => {
                self.reconnect(context, user, &error).await?;
                Ok(Made::Cut)
            }
            Err(error) => Err(error),
            Ok(answers) => {
                match lock {
                    Some(Locking::Takes(lock)) if answers.iter().all(Result::is_ok) => {
                        self.locks.insert(user.map(str::to_owned), lock);
                    }
                    Some(_) => drop(self.locks.remove(&user.map(str::to_owned))),
                    None => {}
                }
                Ok(Made::Answers(answers))
            }
        }
    }

    /// Makes `changes` that come to the same when they are made twice.
    pub(super) async fn insist(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
        changes: Vec<Change>,
    ) -> Result<Vec<Result<Done, HostError>>, RemoteError> {
        loop {
            // Ends: a host is given up when its link is cut too often.
            if let Made::Answers(answers) = self.change(context, user, changes.clone()).await? {
                return Ok(answers);
            }
        }
    }

    /// Forgets what `changes` make stale, to be read again with the next request.
    pub(super) fn forget(&mut self, changes: &[Change]) {
        self.forget_where(|read| changes.iter().any(|change| affects(change, read)));
    }

    /// Forgets what moves by itself while a node comes up.
    pub(super) fn forget_moving(&mut self) {
        self.forget_where(moves_by_itself);
    }

    /// Forgets what others than this run may have changed there.
    pub(super) fn forget_files(&mut self) {
        self.forget_where(|read| is_of_files(read) || matches!(read, Read::Command(_)));
    }

    /// The machine may have started anew: what was seen of it is old, and its lock is gone.
    pub(super) async fn came_back(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
    ) -> Result<(), RemoteError> {
        let mut users: Vec<Option<String>> = self.locks.keys().cloned().collect();
        if !users.iter().any(|known| known.as_deref() == user) {
            users.push(user.map(str::to_owned));
        }
        for user in users {
            self.look_anew(context, user.as_deref()).await?;
        }
        Ok(())
    }

    fn forget_where(&mut self, is_stale: impl Fn(&Read) -> bool) {
        let stale = &mut self.stale;
        self.world.forget(|read| {
            let is_stale = is_stale(read);
            if is_stale && is_cheap(read) {
                stale.insert(Stale(format!("{read:?}"), read.clone()));
            }
            is_stale
        });
    }

    /// Forgets `reads`, to look again.
    pub(super) fn forget_reads(&mut self, reads: &[Read]) {
        self.world.forget(|read| reads.contains(read));
    }

    /// The host was lost.
    pub(super) fn lose(&mut self) {
        self.flow.leave();
        self.failed_now = true;
        self.out = true;
        self.recap.unreachable = 1;
        let trips = self.round_trips();
        self.recap.round_trips += trips;
        self.sessions.clear();
    }

    /// Round trips of the open sessions.
    pub(super) fn round_trips(&self) -> u64 {
        self.sessions.values().map(|session| session.round_trips()).sum()
    }
}
