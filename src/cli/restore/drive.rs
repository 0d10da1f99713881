//! Carries out what is left, looking again after each step. Servers do steps of one kind side by side.

use serde_json::json;

use super::super::output::{self, Format};
use super::super::playbook::{self, Finished, Purpose, RunArgs};
use super::super::up;
use super::hosts::{Server, Servers};
use super::source::Chosen;
use super::{Verb, token};
use crate::cluster::fence::{FENCE, Fence, Operation, RESTORED, Stage, aside};
use crate::cluster::restore::{self, Intent, Seen, Step};
use crate::error::{ExitCode, Failure};
use crate::ops::operation::ActiveOperation as Work;
use crate::pki::Token;
use crate::protocol::{Change, CommandSpec, Done, ServiceAction};
use crate::run::reach::fleet;
use crate::run::{RunSummary, inspect};
use crate::secret::Secret;

/// How long a service may take to start or stop.
const SERVICE_MS: u64 = 180_000;

/// How long K3s may take to start: longer than its API server does on a slow machine.
const K3S_START_MS: u64 = 600_000;

/// How long a reset may take: it reads and writes the whole state.
pub(super) const RESET_MS: u64 = 30 * 60 * 1000;

/// Far more looks than any restore takes: one that turns in circles ends.
const LOOKS_MAX: usize = 1000;

/// One restore on its way.
pub(super) struct Drive<'a> {
    pub(super) verb: &'a Verb<'a>,
    pub(super) intent: &'a Intent,
    /// The fence of all servers, closed.
    pub(super) fence: Fence,
    /// The token that the cluster has in the end.
    pub(super) token: Token,
}

impl Drive<'_> {
    /// Does everything that can fail and needs no stopped server: it copies the snapshot to the first server, checks
    /// the inventory's settings, and downloads the K3s that will be installed.
    pub(super) async fn get_ready(
        &mut self,
        servers: &mut Servers<'_>,
        seen: &[Seen],
        chosen: Option<&Chosen>,
    ) -> Result<(), Failure> {
        // The user's own playbooks may replace the one that brings the nodes up at the end.
        let hosts = fleet(&self.verb.inventory, Secret::default());
        inspect(&self.verb.args.library(Purpose::Up), up::PLAYBOOK, &hosts, None)?;
        let first = &self.intent.first;
        if let Some(chosen) = chosen {
            self.fence.path = servers.place(self.verb, first, chosen).await?;
        }
        if self.verb.is_k3s() && self.intent.operation != Operation::Rollback {
            let version = match chosen {
                Some(_) => self.version_for_empty_server(servers.get(first)?, seen).await?,
                None => None,
            };
            let args = self.part_with_version(self.all_taking_part(), version);
            // No task runs, and nothing is printed unless the run cannot start.
            let args = RunArgs {
                skip_tags: vec!["all".to_owned()],
                quiet: true,
                output: Format::Text,
                verbose: 0,
                ..args
            };
            self.play(servers, &args, "restore.yml", Purpose::Reset { whole: true }).await?;
            if chosen.is_some() {
                self.stage_snapshot(servers.get(first)?).await?;
            }
        }
        if self.fence.token_hash != self.fence.past_token_hash {
            let current = token::current(self.verb, servers, first).await?;
            let mut tokens = current.iter().chain([&self.token]);
            tokens.try_for_each(|token| token::archive(&self.verb.inventory, token))?;
        }
        Ok(())
    }

    /// Returns the host pattern that excludes the servers that are left out, if there are any.
    pub(super) fn all_taking_part(&self) -> Option<String> {
        let left_out = self.verb.leave_out;
        (!left_out.is_empty()).then(|| format!("all:!{}", left_out.join(":!")))
    }

    /// Runs a playbook, which takes the operators' lock itself. An unreachable agent or load balancer is no failure:
    /// it must not prevent a restore, or keep the servers fenced.
    pub(super) async fn play(
        &self,
        servers: &mut Servers<'_>,
        args: &RunArgs,
        playbook: &str,
        purpose: Purpose,
    ) -> Result<Finished, Failure> {
        // K3s gets the token without a CA hash, because the snapshot may have another CA.
        let token =
            if self.verb.is_k3s() { self.token.password.clone() } else { self.token.text() };
        servers.unlock().await;
        let finished =
            playbook::run_with_token(args, &mut servers.asked, playbook, purpose, token).await?;
        let mut unreachable = finished.summary.unreachable.clone();
        unreachable.retain(|name| self.intent.servers.contains(name));
        playbook::ended(&RunSummary { unreachable, ..finished.summary.clone() }, false)?;
        servers.lock(self.verb.name, self.verb.args.break_lock).await?;
        Ok(finished)
    }

    /// Returns the arguments of a run on the hosts in `limit` that installs this K3s version, if one is given.
    fn part_with_version(&self, limit: Option<String>, k3s: Option<String>) -> RunArgs {
        let mut args = self.verb.args.part(limit);
        // The version comes from a snapshot, and extra variables are templates.
        let named = |version| {
            let vars = json!({ "k3s_version": version, "k3s_channel": null });
            crate::template::with_templates_disabled(vars).to_string()
        };
        args.extra_vars.extend(k3s.map(named));
        args
    }

    /// Goes on until nothing is left.
    pub(super) async fn run(
        &self,
        servers: &mut Servers<'_>,
        work: &mut Work,
    ) -> Result<(), Failure> {
        let mut last: Option<Step> = None;
        for _ in 0..LOOKS_MAX {
            let seen =
                servers.look(Some(self.intent)).await.map_err(|failure| self.advise(failure))?;
            let steps = restore::next(self.intent, &seen)
                .map_err(|halt| self.advise(Verb::halted(&halt, true)))?;
            let Some(step) = steps.first().cloned() else { return Ok(()) };
            if last.as_ref() == Some(&step) {
                let message = format!("it did not help: {}", step.words(self.intent));
                return Err(self.advise(Failure::new(ExitCode::HostFailed, message)));
            }
            // No look between two stops: a server that has lost its quorum takes seconds to say so.
            let now = restore::together(&steps);
            now.iter().try_for_each(|step| self.tell(step))?;
            let done = self.steps(servers, &seen, now).await;
            let noted = now.iter().zip(done).map(|(step, done)| self.note(work, step, done));
            noted.fold(Ok(()), Result::and)?;
            last = Some(step);
        }
        Err(self.advise(Failure::new(ExitCode::Error, "it does not come to an end")))
    }

    /// Notes how a step ended; a failure says where it stands.
    fn note(&self, work: &mut Work, step: &Step, done: Result<(), Failure>) -> Result<(), Failure> {
        let words = step.words(self.intent);
        let noted = done.as_ref().map(|()| None).map_err(|failure| failure.message.clone());
        work.note(step.host().unwrap_or("all"), &words, noted);
        done.map_err(|failure| {
            let message = format!("{}\nwhile: {words}", failure.message);
            self.advise(Failure { message, ..failure })
        })
    }

    fn tell(&self, step: &Step) -> Result<(), Failure> {
        if self.verb.args.output == Format::Json {
            let line = serde_json::json!({ "event": "step", "step": step });
            return output::line(&line.to_string());
        }
        output::line(&format!("* {}", step.words(self.intent)))
    }

    /// Where it stands, and what to do.
    fn advise(&self, failure: Failure) -> Failure {
        let failure = failure.hint(
            "no server with old data can come back by itself meanwhile: those that are not done are \
             fenced",
        );
        if self.intent.operation == Operation::Rollback {
            return failure.hint("run `k3sup-rs restore --rollback` again to go on");
        }
        failure.hint(format!(
            "run `k3sup-rs {}` again to go on, or `k3sup-rs restore --rollback` to go back",
            if self.intent.operation == Operation::Recover {
                "recover"
            } else {
                "restore --resume"
            }
        ))
    }

    /// Does steps of one kind; gives how each ended.
    async fn steps(
        &self,
        servers: &mut Servers<'_>,
        seen: &[Seen],
        steps: &[Step],
    ) -> Vec<Result<(), Failure>> {
        let Some(kind) = steps.first() else { return Vec::new() };
        let names: Vec<&str> = steps.iter().filter_map(Step::host).collect();
        match kind {
            Step::Fence(_) => servers.each(&names, async |one| one.close(&self.fence).await).await,
            Step::Stop(_) => {
                servers.each(&names, async |one| one.service(ServiceAction::Stop).await).await
            }
            Step::Reset(name) => vec![self.reset(servers, seen, name).await],
            Step::SetAside(_) => servers.each(&names, async |one| self.set_aside(one).await).await,
            Step::BringBack(_) => {
                servers.each(&names, async |one| self.bring_back(one, seen).await).await
            }
            Step::Open(_) => {
                let first = servers.reached.iter().find(|server| server.name == self.intent.first);
                let url = first.map(|first| format!("https://{}", first.place.supervisor));
                servers.each(&names, async |one| self.open(one, url.as_deref()).await).await
            }
            Step::Start(_) => servers.each(&names, Server::start).await,
            Step::Join => vec![self.join(servers, seen).await],
            Step::Finish(_) => servers.each(&names, async |one| self.finish(one).await).await,
        }
    }

    /// Lets a server start again. `first_url` is where the other servers join the restored cluster.
    async fn open(&self, server: &mut Server, first_url: Option<&str>) -> Result<(), Failure> {
        let is_rollback = self.intent.operation == Operation::Rollback;
        // A rollback has nothing to undo in the configuration unless the reset was completed.
        if self.verb.is_k3s() && (!is_rollback || self.intent.cluster.is_some()) {
            let joins = first_url.filter(|_| !is_rollback && server.name != self.intent.first);
            server.configure_start(&self.token.password, joins).await?;
        }
        server.open(&Fence { stage: Stage::Open, ..self.fence.clone() }).await
    }

    async fn set_aside(&self, server: &mut Server) -> Result<(), Failure> {
        if self.verb.is_k3s() {
            server.forget_stamps().await?;
        }
        server.move_store(&aside(self.fence.stamp())).await
    }

    /// Makes this server the only member of a new cluster.
    async fn reset(
        &self,
        servers: &mut Servers<'_>,
        seen: &[Seen],
        name: &str,
    ) -> Result<(), Failure> {
        if self.verb.is_k3s() {
            return self.reset_k3s(servers, seen, name).await;
        }
        // One with data of its own has all else, too.
        if self.intent.operation != Operation::Recover {
            self.prepare(servers, name, None).await?;
        }
        let server = servers.get(name)?;
        server.command(self.reset_command(server)).await
    }

    /// Takes the fence away; what was done stays known.
    async fn finish(&self, server: &mut Server) -> Result<(), Failure> {
        let cluster = match (self.verb.is_k3s(), &server.view) {
            // K3s has no number that tells.
            (true, _) => self.intent.id.clone(),
            (false, view) => view.as_ref().map(|view| view.cluster_id.clone()).unwrap_or_default(),
        };
        let fence = Fence { stage: Stage::Open, cluster, ..self.fence.clone() };
        if self.intent.operation == Operation::Rollback {
            let remove = Change::Remove { path: server.data(RESTORED) };
            server.change(vec![remove]).await?;
        } else {
            server.fence(&fence, RESTORED).await?;
        }
        let mut changes =
            if self.verb.is_k3s() { self.remove_temporary_files(server) } else { Vec::new() };
        changes.push(Change::Remove { path: server.data(FENCE) });
        server.change(changes).await.map(drop)
    }

    /// A server that never was one gets binary, configuration and token. `k3s` is the version that it gets.
    pub(super) async fn prepare(
        &self,
        servers: &mut Servers<'_>,
        name: &str,
        k3s: Option<String>,
    ) -> Result<(), Failure> {
        let args = self.part_with_version(Some(name.to_owned()), k3s);
        let purpose = Purpose::Reset { whole: true };
        self.play(servers, &args, "restore.yml", purpose).await?;
        servers.get(name)?.refresh_facts().await
    }

    fn reset_command(&self, server: &Server) -> CommandSpec {
        let layout = &server.place.layout;
        let mut argv = vec![layout.binary.clone(), "server".to_owned()];
        let mut add = |flag: &str, value: &str| argv.extend([flag.to_owned(), value.to_owned()]);
        add("--config", &layout.config_file);
        // Whoever was to join another server before is the first now.
        add("--server", "");
        if self.intent.operation != Operation::Recover {
            add("--token-file", &layout.token_file);
        }
        if !self.fence.path.is_empty() {
            add("--cluster-reset-restore-path", &self.fence.path);
        }
        argv.push("--cluster-reset".to_owned());
        CommandSpec { argv, timeout_ms: RESET_MS, ..CommandSpec::default() }
    }

    async fn bring_back(&self, server: &mut Server, seen: &[Seen]) -> Result<(), Failure> {
        if self.verb.is_k3s() {
            return self.bring_back_k3s(server, seen).await;
        }
        let host = seen.iter().find(|host| host.name == server.name);
        if host.is_some_and(|host| host.disk.is_some()) {
            let now = super::target::now_unix_s();
            server.move_store(&format!("etcd-undone-{}-{now}", self.fence.stamp())).await?;
        }
        if host.is_some_and(|host| host.aside) {
            let from = server.data(&format!("server/db/{}", aside(self.fence.stamp())));
            let to = server.data("server/db/etcd");
            server.change(vec![Change::Move { from, to }]).await?;
        }
        Ok(())
    }
}

impl Server {
    async fn service(&mut self, action: ServiceAction) -> Result<(), Failure> {
        let name = self.place.layout.service.clone();
        let change = Change::Service { name, action, timeout_ms: self.patience_ms() };
        self.change(vec![change]).await.map(drop)
    }

    fn patience_ms(&self) -> u64 {
        if self.place.k3s.is_some() { K3S_START_MS } else { SERVICE_MS }
    }

    async fn start(&mut self) -> Result<(), Failure> {
        self.service(ServiceAction::Start).await?;
        let read = self.place.ready_read(self.patience_ms());
        match self.read(vec![read]).await?.pop() {
            Some(crate::protocol::Observed::Ready(Err(why))) => {
                Err(Failure::new(ExitCode::HostFailed, format!("{}: {why}", self.name)))
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn command(&mut self, command: CommandSpec) -> Result<(), Failure> {
        let done = self.change(vec![Change::Run(command)]).await?;
        let Some(Done::Output(output)) = done.into_iter().next() else { return Ok(()) };
        if output.status == 0 {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        let last: Vec<&str> = text.lines().rev().take(5).collect();
        let last: Vec<&str> = last.into_iter().rev().collect();
        Err(Failure::new(ExitCode::HostFailed, format!("{}: {}", self.name, last.join("\n"))))
    }

    /// Moves the store's directory aside under `name`.
    pub(super) async fn move_store(&mut self, name: &str) -> Result<(), Failure> {
        let from = self.data("server/db/etcd");
        let to = self.data(&format!("server/db/{name}"));
        self.change(vec![Change::Move { from, to }]).await.map(drop)
    }
}
