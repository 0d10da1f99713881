//! Reads the cluster's token from its servers, as part of a run's initial observation.
//!
//! A token file can be outdated, for example on a server that missed a rotation. Unless all files
//! agree with the caller, a running server is asked which token it accepts.

mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::playbook::Playbook;
use k3sup_rs_cluster::decisions::credentials::agents_share_token;
use k3sup_rs_cluster::k3s::token::short_hash;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::problem::{Check, Problem, Severity};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;
use k3sup_rs_protocol::layout::{Layout, Role, external_installation};
use k3sup_rs_protocol::view::DiskView;
use k3sup_rs_protocol::{Read, ReadResult};
use k3sup_rs_runner::Job;
use k3sup_rs_runner::event::EventSink;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;
use serde_json::json;
use survey::{ServerReply, ServerTokens, differs, tokens_of};
pub use survey::{TokenState, TokenSurvey};

use crate::cluster::ClusterState;
use crate::distribution::node_reads;
use crate::observe::ClusterRun as _;
use crate::phases::has_phase;
use crate::policy::new_run;
use crate::{Phase, Run, SurveyPurpose};

/// The longest token file, in bytes.
const FILE_BYTES_MAX: u64 = 4096;

/// The maximum number of tokens to try, because a server delays each rejection twice as long.
const ATTEMPTS_MAX: usize = 6;

/// Chooses the token of a run, after the servers were observed and before anything is changed.
pub trait TokenPolicy {
    /// Returns the passwords that the caller knows, the most likely first.
    fn known(&self) -> Result<Vec<Secret>, Failure>;

    /// Returns the password for the run. `is_used` says whether the run requires one.
    fn choose(
        &self,
        survey: &TokenSurvey,
        is_used: bool,
        warn: &dyn Fn(&str),
    ) -> Result<Secret, Failure>;
}

/// Reads the tokens on the servers of `job`. `known` is as in [`TokenPolicy::known`].
pub fn survey<'a>(
    job: Job<'a>,
    known: &'a [Secret],
    sink: &'a mut dyn EventSink,
) -> LocalBoxFuture<'a, Result<TokenSurvey, Failure>> {
    Box::pin(async move {
        let mut run = new_run(job, sink)?;
        run.hosts.retain(HostRun::is_server);
        run.gather(&Playbook { file: String::new(), plays: Vec::new() }).await?;
        Ok(survey_tokens(&mut run, known).await)
    })
}

/// Returns the reads of a node's token files.
pub(crate) fn reads(layout: &Layout) -> [Read; 2] {
    [file_read(&stored_path(layout)), file_read(&layout.token_file)]
}

fn stored_path(layout: &Layout) -> String {
    format!("{}/server/token", layout.data_dir)
}

fn file_read(path: &str) -> Read {
    Read::File { path: path.to_owned(), bytes_max: FILE_BYTES_MAX }
}

fn token_in(host: &HostRun, path: &str) -> Option<Token> {
    let ReadResult::File(Some(content)) = host.host_state.peek(&file_read(path))? else {
        return None;
    };
    Token::parse(std::str::from_utf8(content).ok()?).ok()
}

/// Makes `password` the run's token, and derives the agents' default from it.
pub(crate) fn use_token(run: &mut Run<'_>, password: Secret) {
    let agent_secret =
        (!password.is_empty()).then(|| run.provisioner().derive_agent_secret(&password));
    for secret in agent_secret.iter().chain([&password]) {
        run.context.masker.add_token(secret);
    }
    run.cluster.agent_secret = agent_secret;
    run.cluster.set_secret(password);
}

/// Masks the tokens that a task could print although the run does not use the cluster's state.
pub(crate) fn mask_tokens(run: &Run<'_>) -> Result<(), Failure> {
    if run.server_count == 0 || has_phase(run, Phase::ObserveCluster) {
        return Ok(());
    }
    let mut passwords = run.policy.tokens.map_or(Ok(Vec::new()), TokenPolicy::known)?;
    for host in &run.hosts {
        let Some(location) = run.cluster.locations.get(host.name()) else { continue };
        for path in [&stored_path(&location.layout), &location.layout.token_file] {
            passwords.extend(token_in(host, path).map(|token| token.password));
        }
    }
    for password in &passwords {
        run.context.masker.add_token(password);
    }
    Ok(())
}

/// Lets the run's policy choose the token. Without one, the job's token stays.
pub(crate) async fn choose_token(run: &mut Run<'_>, is_used: bool) -> Result<(), Failure> {
    if run.server_count == 0 {
        return Ok(());
    }
    let is_confirmed = if let Some(policy) = run.policy.tokens {
        let survey = survey_tokens(run, &policy.known()?).await;
        if survey.state == TokenState::NoCluster
            && !survey.has_external_datastore
            && has_phase(run, Phase::CheckBootstrap)
        {
            refuse_to_replace_a_lost_cluster(run)?;
        }
        let password = policy.choose(&survey, is_used, &|text| run.context.warn(text))?;
        let is_confirmed = survey.token().is_some_and(|token| token.password == password);
        use_token(run, password);
        is_confirmed
    } else {
        // A restore knows the token of the data that it has put in place.
        let password = run.cluster.secret().clone();
        run.context.options.past_fence
            && !stale_token_files(run).is_empty()
            && ask_server(run, &[password]).await != ServerReply::AllRejected
    };
    if is_confirmed {
        let files = Var::Plain(json!(stale_token_files(run)));
        Arc::make_mut(&mut run.special_vars).insert("k3sup_stale_token_files".to_owned(), files);
    }
    Ok(())
}

/// Refuses to create a cluster while agents have the token of another, whose pods they would lose.
/// A token without a CA hash may have been written before any cluster existed.
fn refuse_to_replace_a_lost_cluster(run: &Run<'_>) -> Result<(), Failure> {
    let has_joined = |host: &&HostRun| {
        host.fleet.role == Some(Role::Agent)
            && configured_token(run, host).is_some_and(|token| token.ca_hash.is_some())
    };
    let agents: Vec<&str> = run.hosts.iter().filter(has_joined).map(HostRun::name).collect();
    if agents.is_empty() {
        return Ok(());
    }
    let message =
        format!("no server has data, but these agents belong to a cluster: {}", agents.join(", "));
    let check = "check that the inventory has the right servers, and that their disks are mounted";
    let restore = Remedy::run("restore latest")
        .to("bring a lost cluster back")
        .or_if("its snapshots are lost too, name a bundle instead of `latest`");
    Err(Problem::new(message, Remedy::manual(check).then_again())
        .or(restore)
        .or(Remedy::run("reset").then_again().to("start with an empty one"))
        .nothing_changed()
        .into())
}

/// Returns the problems with the job's token and the servers' token files.
pub(crate) async fn token_findings(run: &mut Run<'_>, purpose: SurveyPurpose) -> Vec<Problem> {
    let survey = survey_tokens(run, &[]).await;
    let finding = |severity, message: String, remedy: Remedy| {
        Problem::failure(Check::Data, "wrong token", message).rated(severity).advise(remedy)
    };
    let mut findings = Vec::new();
    for token in &survey.on_servers {
        run.context.masker.add_token(&token.password);
    }
    if let Err(failure) = survey.check_configured(&run.fleet.token) {
        let remedy = Remedy::manual(survey::CORRECT_THE_TOKEN);
        findings.push(finding(Severity::Bad, failure.message, remedy));
    }
    for host in &run.hosts {
        let name = host.name().to_owned();
        if survey.outdated.contains(&name)
            || survey.misconfigured.contains(&name)
            || has_wrong_agent_token(run, host, &survey)
        {
            let message = format!("the token on {name} is not the cluster's");
            findings.push(match purpose {
                // `up` repairs the file, so it is no obstacle.
                SurveyPurpose::Preflight => finding(Severity::Warning, message, Remedy::up()),
                SurveyPurpose::Doctor => finding(Severity::Bad, message, Remedy::up()).on(&name),
            });
        } else if purpose == SurveyPurpose::Doctor && lacks_separate_agent_token(run, host) {
            // Only a warning, because the inventory may be ahead of the cluster.
            let message = format!("the token on {name} is not the inventory's `agent_token`");
            findings.push(finding(Severity::Warning, message, Remedy::up()).on(&name));
        } else if purpose == SurveyPurpose::Doctor && has_server_token(run, host, &survey) {
            let separate = if run.cluster.has_underived_agent_token {
                Remedy::manual("set `agent_token` in the inventory to a new secret")
            } else {
                Remedy::default()
            };
            let remedy = separate.then(Remedy::up()).then(Remedy::run("token rotate"));
            let message =
                format!("{name} has the servers' token, with which it could join as a server");
            findings.push(
                finding(Severity::Warning, message, remedy).with_value("servers' token").on(&name),
            );
        }
    }
    findings
}

/// Returns whether `host` is an agent with the servers' token. An adopted one may have it in any file.
fn has_server_token(run: &Run<'_>, host: &HostRun, survey: &TokenSurvey) -> bool {
    let tokens = configured_token(run, host).zip(survey.token());
    let is_installed = host.facts().is_some_and(|facts| !facts.k3s.is_empty());
    host.fleet.role == Some(Role::Agent)
        && tokens.map_or_else(
            || is_installed && k3s_agents_share_token(run),
            |(own, cluster)| own.password == cluster.password,
        )
}

/// Returns whether `host` is an agent whose token differs from the inventory's `agent_token`.
fn lacks_separate_agent_token(run: &Run<'_>, host: &HostRun) -> bool {
    let rendered = run.context.engine.render("{{ agent_token }}", &host.fleet.vars).ok();
    let wanted = rendered.and_then(|rendered| Token::parse(&rendered.text).ok());
    let tokens = wanted.zip(configured_token(run, host));
    host.fleet.role == Some(Role::Agent)
        && tokens.is_some_and(|(wanted, own)| wanted.password != own.password)
}

/// Returns whether `host` is an agent whose token is neither the servers' nor derived from it.
/// A separate agent token is not known here.
fn has_wrong_agent_token(run: &Run<'_>, host: &HostRun, survey: &TokenSurvey) -> bool {
    let (Some(own), Some(cluster)) = (configured_token(run, host), survey.token()) else {
        return false;
    };
    let derived = (!run.cluster.has_underived_agent_token)
        .then(|| run.provisioner().derive_agent_secret(&cluster.password));
    host.fleet.role == Some(Role::Agent)
        && own.password != cluster.password
        && derived.map_or_else(|| k3s_agents_share_token(run), |derived| own.password != derived)
        && run.hosts.iter().all(|host| host.fleet.vars.get("agent_token").is_none())
}

/// Returns whether the K3s servers are known to have no separate agent token.
fn k3s_agents_share_token(run: &Run<'_>) -> bool {
    let servers = run.hosts.iter().filter(|host| host.is_server());
    let installations = servers.filter_map(|host| host.facts()?.k3s.first());
    let has_agent_token = installations.map(K3sInstallation::has_agent_token);
    agents_share_token(&has_agent_token.collect::<Vec<_>>())
}

async fn survey_tokens(run: &mut Run<'_>, known: &[Secret]) -> TokenSurvey {
    let servers = server_tokens(run);
    let mut passwords: Vec<_> = tokens_of(&servers).into_iter().map(|it| it.password).collect();
    for password in known {
        if !passwords.contains(password) {
            passwords.push(password.clone());
        }
    }
    let is_unanimous = passwords.len() == 1
        && !known.is_empty()
        && servers.iter().any(|server| server.stored.is_some());
    let is_readable = servers.iter().any(|server| server.is_inspected);
    let reply = if is_readable && !is_unanimous {
        ask_server(run, &passwords).await
    } else {
        ServerReply::Unavailable
    };
    let has_external_datastore = run.cluster.has_external_datastore;
    let is_silent = |it: &&HostRun| it.is_server() && run.cluster.view(it).is_none();
    let silent = run.hosts.iter().filter(|it| !it.is_out).filter(is_silent);
    let silent = silent.map(|it| it.name().to_owned()).collect();
    let targets_only_silent = run.hosts.iter().all(|it| it.observe_only || is_silent(&it));
    TokenSurvey {
        silent,
        targets_only_silent,
        has_external_datastore,
        ..TokenSurvey::new(&servers, reply)
    }
}

fn disk_of<'a>(cluster: &ClusterState, host: &'a HostRun) -> Option<&'a DiskView> {
    match host.host_state.peek(&cluster.locations.get(host.name())?.disk_read())? {
        ReadResult::Disk(disk) => disk.as_ref(),
        _ => None,
    }
}

/// Returns the running member that is most likely to have the cluster's current state.
fn best_informed_server<'r>(run: &'r Run<'_>) -> Option<&'r HostRun> {
    let has_data = |host: &&HostRun| disk_of(&run.cluster, host).is_some_and(|disk| !disk.removed);
    let members = run.hosts.iter().filter(|host| host.is_server()).filter(has_data);
    let views = members.filter_map(|host| Some((host, run.cluster.view(host)?)));
    let best = views.rev().max_by_key(|(_, it)| (it.members.len() > 1, it.leader_id.is_some()));
    best.map(|(host, _)| host)
}

fn server_tokens(run: &Run<'_>) -> Vec<ServerTokens> {
    let reference = best_informed_server(run).and_then(|host| disk_of(&run.cluster, host));
    let observe = |host: &HostRun| {
        let name = host.name().to_owned();
        let Some(location) = run.cluster.locations.get(&name) else {
            return ServerTokens { name, ..ServerTokens::default() };
        };
        let path = stored_path(&location.layout);
        let reads = [location.disk_read(), file_read(&path)];
        let is_inspected = reads.iter().all(|read| host.host_state.peek(read).is_some());
        let stored = token_in(host, &path);
        // A server that is starting may have an empty view.
        let is_running = run
            .cluster
            .view(host)
            .is_some_and(|view| view.ready || !view.members.is_empty() || !view.nodes.is_empty());
        let is_member = match disk_of(&run.cluster, host) {
            Some(disk) => {
                !disk.removed && reference.is_none_or(|it| it.cluster_id == disk.cluster_id)
            }
            None => is_running || (run.cluster.has_external_datastore && stored.is_some()),
        };
        let configured = configured_token(run, host);
        ServerTokens { name, is_inspected, is_member, is_running, stored, configured }
    };
    run.hosts.iter().filter(|host| host.is_server()).map(observe).collect()
}

pub(crate) fn configured_token(run: &Run<'_>, host: &HostRun) -> Option<Token> {
    token_in(host, token_path(run, host)?)
}

/// Returns the node's token file, unless it is adopted and does not use that file.
fn token_path<'r>(run: &'r Run<'_>, host: &HostRun) -> Option<&'r str> {
    let path = &run.cluster.locations.get(host.name())?.layout.token_file;
    let adopted = external_installation(run.fleet.distribution, host.fleet.role?, host.facts()?);
    let is_used = adopted.is_none_or(|it| it.setting("token-file") == Some(path.as_str()));
    is_used.then_some(path.as_str())
}

/// Asks a running server which of `passwords` is the cluster's.
async fn ask_server(run: &mut Run<'_>, passwords: &[Secret]) -> ServerReply {
    let Some(name) = best_informed_server(run).map(|host| host.name().to_owned()) else {
        return ServerReply::Unavailable;
    };
    for password in passwords.iter().take(ATTEMPTS_MAX) {
        match accepts(run, &name, password).await {
            Some(true) => return ServerReply::Accepted(password.clone()),
            Some(false) => {}
            None => return ServerReply::Unavailable,
        }
    }
    ServerReply::AllRejected
}

async fn accepts(run: &mut Run<'_>, server: &str, password: &Secret) -> Option<bool> {
    let read = node_reads(run.cluster.locations.get(server)?).token_check(password)?;
    let host = run.hosts.iter_mut().find(|host| host.name() == server)?;
    let user = host.observing_user();
    // The read bypasses the host's state, which would repeat it after changes.
    let session = host.session(&run.context, user.as_deref()).await.ok()?;
    match session.read(vec![read]).await.ok()?.pop()?.ok()? {
        // Early releases of K3s encrypted their data with the empty token, and accept any.
        ReadResult::Text(hash) if hash == short_hash(&Secret::default()) => None,
        ReadResult::Text(hash) => Some(hash == short_hash(password)),
        ReadResult::Http(response) if matches!(response.status, 200 | 401) => {
            Some(response.status == 200)
        }
        _ => None,
    }
}

/// Returns, by host, the members' files that lack the run's token, and the agents'
/// files that have one of those wrong tokens.
fn stale_token_files(run: &Run<'_>) -> BTreeMap<String, Vec<String>> {
    let password = run.cluster.secret();
    let mut files = BTreeMap::<String, Vec<String>>::new();
    let mut wrong_passwords = Vec::new();
    for server in server_tokens(run).into_iter().filter(|server| server.is_member) {
        let Some(location) = run.cluster.locations.get(&server.name) else { continue };
        let mut add = |path| files.entry(server.name.clone()).or_default().push(path);
        let host = run.hosts.iter().find(|host| host.name() == server.name);
        let file =
            host.and_then(|it| it.host_state.peek(&file_read(&stored_path(&location.layout))));
        let is_damaged = server.stored.is_none() && matches!(file, Some(ReadResult::File(Some(_))));
        if is_damaged || differs(server.stored.as_ref(), password) {
            add(stored_path(&location.layout));
        }
        if server.configured.is_none() && host.is_some_and(|it| token_path(run, it).is_some()) {
            add(location.layout.token_file.clone());
        }
        if let Some(wrong) = server.configured.filter(|token| token.password != *password) {
            add(location.layout.token_file.clone());
            wrong_passwords.push(wrong.password);
        }
    }
    for agent in run.hosts.iter().filter(|host| host.fleet.role == Some(Role::Agent)) {
        if let Some(location) = run.cluster.locations.get(agent.name())
            && let Some(token) = configured_token(run, agent)
            && wrong_passwords.contains(&token.password)
        {
            files.insert(agent.name().to_owned(), vec![location.layout.token_file.clone()]);
        }
    }
    files
}
