//! Compares the inventory with what was last applied, shows the plan, and stops at a slip.

use std::collections::BTreeSet;
use std::sync::Arc;

use k3sup_rs_ansible::playbook::Playbook;
use k3sup_rs_cluster::change_plan::{ChangePlan, SettingChange, list};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_inventory::variables::{describe_setting, read_inputs};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::operator::owner;
use k3sup_rs_template::Var;
use serde_json::json;

use super::applied::{AppliedRecord, Difference, DigestKey, Input, SlipSearch, Target, mistake};
use super::forecast::{Forecast, expiring_snapshots, forecast};
use super::git::Commit;
use super::history::format_time;
use super::observation::{Depth, Observation, observe};
use super::recording::now_unix_s;
use super::spec::SettingsPolicy;
use super::{Envelope, Review, agent_settings, fingerprint, project};
use crate::cluster_variables::complete_cluster_variables;
use crate::node::settings_of;
use crate::observe::ClusterRun as _;
use crate::phases::repair::gets_release;
use crate::rules;
use crate::rules::Intent;
use crate::transaction::{canary, drains};
use crate::workloads::prepare_workloads;
use crate::{Phase, Run};

/// Reviews the inventory. With the `playbook` that applies it, the plan also has nodes and objects.
pub(super) async fn review(
    run: &mut Run<'_>,
    envelope: &Envelope,
    playbook: Option<&Playbook>,
) -> Result<(), Failure> {
    if let SettingsPolicy::RecordOne(_) = envelope.spec.settings {
        read_templates(run, envelope).await;
        let key = envelope.state.lock().digest_key.clone();
        let inputs = capture(run, &envelope.inventory, &key);
        envelope.state.lock().inputs = Some(inputs);
    }
    if !envelope.spec.settings.compares() {
        return Ok(());
    }
    let (previous, key, installed) = {
        let state = envelope.state.lock();
        (state.history.applied.clone(), state.digest_key.clone(), state.observed.installed.clone())
    };
    let Forecast {
        mut plan,
        losses,
        shared_setting_hosts,
        lost_storage,
        applications,
        live_digests,
        uploads,
        ..
    } = if let Some(playbook) = playbook {
        forecast(run, playbook, &installed).await
    } else {
        read_templates(run, envelope).await;
        Forecast::default()
    };
    let mut current = AppliedRecord {
        commit: Commit::of(&run.fleet.directory),
        ..capture(run, &envelope.inventory, &key)
    };
    let losses = losses.into_iter().filter(|_| previous.is_none()).collect();
    let previous = previous.unwrap_or_default();
    keep_drain_settings(run, &mut current, &previous);
    // Without a record, nothing tells which inputs of a running cluster are new.
    let is_comparable = installed.is_empty() || !previous.hosts.is_empty();
    let target = (playbook.is_some() && is_comparable).then(|| target(run, installed.is_empty()));
    let difference = Difference::new(&previous, &current);
    plan.settings = difference.settings(run.fleet.distribution);
    plan.omit_explained_drift();
    if let Some(applications) = &applications {
        super::goal::stale_addresses::plan(run, applications, &mut plan);
    }
    add_effects(run, &mut plan);
    let lost_retention = [add_expiry(run, &mut plan).await, add_s3_expiry(run, &mut plan)];
    if playbook.is_some() {
        warn_about_rendered_settings(run, envelope, &plan, previous.hosts.is_empty());
    }
    mark_kernel_settings(run, &plan);
    let agent_restarts =
        playbook.map_or(Ok(()), |_| agent_settings::plan_restarts(run, envelope, &mut plan));
    if !plan.is_empty() {
        run.context.sinks.lock().report.plan(&plan);
    }
    if let Some(reviewer) = &envelope.reviewer {
        let fingerprint = fingerprint::of(run, envelope, &live_digests, &uploads)?;
        let operations = envelope.state.lock().history.operations.clone();
        let commit = current.commit.as_ref().map(ToString::to_string);
        reviewer(Review { plan: plan.clone(), fingerprint, commit, operations })?;
    }
    let mut slips = find_slips(run, &difference, losses, plan.is_destructive, target);
    slips.extend(lost_retention.into_iter().flatten());
    // A slip may be the cause of what the rules would find.
    rules::enforce(run, summary(slips, &previous))?;
    if playbook.is_some() {
        let intent = Intent {
            is_new: installed.is_empty(),
            applications: applications.clone(),
            ..Intent::applying(run, &plan)
        };
        rules::require(run, &intent, &[rules::INVENTORY, rules::START_FILES, rules::RESTARTS])
            .await?;
    }
    rules::enforce(run, stranded_files(&lost_storage))?;
    let (nodes, others): (Vec<_>, Vec<_>) =
        plan.objects.values().flatten().partition(|object| object.starts_with("Node "));
    if !nodes.is_empty() {
        crate::transaction::check_metadata(run, !others.is_empty()).await?;
    }
    run.policy.transactions.edits_objects = !others.is_empty();
    agent_restarts?;
    run.policy.transactions.judges_last =
        !plan.objects.is_empty() && !plan.nodes.contains_key("restart");
    if playbook.is_some() {
        crate::phases::quorum::check_rollout(run, &plan.nodes)?;
        check_drains(run, plan.nodes.get("restart").map_or(&[], Vec::as_slice)).await?;
    }
    if let Some(restarting) = plan.nodes.get("restart") {
        let workloads = applications.as_ref().map_or(&[][..], |it| &it.workloads);
        canary::rank_agents(run, restarting, workloads);
    }
    crate::phases::shared_settings::plan(run, &shared_setting_hosts)?;
    rules::enforce(run, older_checkout(&run.fleet.directory, &previous, &current, &plan))?;
    let mut state = envelope.state.lock();
    (state.inputs, state.plan) = (Some(current), plan);
    state.forecast_applications = applications;
    Ok(())
}

/// Options such as `--drain-timeout` arrive as extra variables, but hold for one command only.
fn keep_drain_settings(run: &Run<'_>, current: &mut AppliedRecord, previous: &AppliedRecord) {
    let is_drain_setting = |name: &&String| {
        name.starts_with("drain") && describe_setting(name, run.fleet.distribution).is_some()
    };
    for name in run.fleet.extra.keys().filter(is_drain_setting) {
        current.take_setting(previous, name);
    }
}

/// host-settings.yml announces the kernel settings that the plan does not show.
fn mark_kernel_settings(run: &mut Run<'_>, plan: &ChangePlan) {
    if plan.settings.iter().any(|it| it.name.starts_with("sysctl.") || it.name == "kernel_modules")
    {
        let vars = Arc::make_mut(&mut run.special_vars);
        vars.insert("k3sup_plans_kernel".to_owned(), Var::Plain(true.into()));
    }
}

/// Warns of the settings that only `render` uses, if they or any hosts are new.
fn warn_about_rendered_settings(
    run: &Run<'_>,
    envelope: &Envelope,
    plan: &ChangePlan,
    is_first: bool,
) {
    let nodes = envelope.inventory.hosts.iter().filter(|host| host.role.is_some());
    let names: BTreeSet<&String> = nodes.flat_map(|host| host.marks.keys()).collect();
    let is_reported = |name: &&String| {
        let is_changed = || plan.settings.iter().any(|it| it.name == **name);
        (is_first || !plan.new_hosts().is_empty() || is_changed())
            && command_of(run, name) == Some("render")
            && !project::reads_variable(&run.fleet.directory, name)
    };
    let names: Vec<_> = names.into_iter().filter(is_reported).map(|it| format!("`{it}`")).collect();
    if !names.is_empty() {
        run.context.warn(format!(
            "`up` does not apply {}, which only the output of `k3sup-rs render` has",
            list(&names)
        ));
    }
}

/// Returns the command that uses the setting `name`, if `up` does not.
fn command_of(run: &Run<'_>, name: &str) -> Option<&'static str> {
    describe_setting(name, run.fleet.distribution)?.command
}

/// Returns the settings in which `inventory` differs from the one that was last applied to the observed hosts.
pub(crate) fn changed_settings(run: &Run<'_>, inventory: &Inventory) -> Vec<SettingChange> {
    let (history, key) = Observation::of(run).history();
    let Some((previous, key)) = history.applied.zip(key) else { return Vec::new() };
    Difference::new(&previous, &capture(run, inventory, &key)).settings(run.fleet.distribution)
}

/// Returns the slips that `inventory` would have for a new cluster, and apart from them the lookups that find
/// nothing, because the environment of a validation may lack their values on purpose.
pub(crate) fn slips_without_hosts(
    run: &Run<'_>,
    inventory: &Inventory,
) -> (Vec<String>, Vec<String>) {
    let (previous, mut current) =
        (AppliedRecord::default(), capture(run, inventory, &DigestKey::default()));
    let empty_lookups = current.take_empty_lookups();
    let difference = Difference::new(&previous, &current);
    let slips = find_slips(run, &difference, Vec::new(), false, Some(target(run, true)));
    let describe =
        |slip: &Problem| format!("{}; if it is intended, add --accept-inventory", slip.message);
    (slips.iter().map(describe).collect(), empty_lookups)
}

/// Refuses a plan whose drains cannot complete. Of the `restarting` nodes, those with a new release are drained.
async fn check_drains(run: &mut Run<'_>, restarting: &[String]) -> Result<(), Failure> {
    let is_drained =
        |host: &HostRun| restarting.iter().any(|it| it == host.name()) && gets_release(run, host);
    let hosts = run.hosts.iter().enumerate().filter(|(_, host)| is_drained(host));
    let indices: Vec<usize> = hosts.map(|(index, _)| index).collect();
    drains::find_obstacles(run, &indices).await?;
    drains::refuse_obstacles(run)
}

/// Returns the refusal of a slip if there is one, because it may be why a phase has ended with
/// `failure`: without its file of variables, a run may look for the wrong release.
pub(super) async fn find_cause(
    run: &mut Run<'_>,
    envelope: &Envelope,
    failure: Failure,
) -> Failure {
    let is_reviewed = envelope.spec.settings.compares() && !envelope.accepts(Risk::Slip);
    if !is_reviewed || failure.code == ExitCode::Interrupted {
        return failure;
    }
    let (mut history, mut key, is_identified) = {
        let state = envelope.state.lock();
        (state.history.clone(), Some(state.digest_key.clone()), !state.observed.records.is_empty())
    };
    if !is_identified {
        observe(run, Depth::Files).await;
        (history, key) = Observation::of(run).history();
    }
    let Some((previous, key)) = history.applied.zip(key) else { return failure };
    let slips = find_slips(
        run,
        &Difference::new(&previous, &capture(run, &envelope.inventory, &key)),
        Vec::new(),
        false,
        None,
    );
    let Some(problem) = summary(slips, &previous) else { return failure };
    let mut refusal = Failure::from(problem.map_message(|text| run.context.masker.mask(text)));
    refusal.hints.push(format!("as it is, the run would also fail: {}", failure.message));
    refusal.hints.retain(|hint| !failure.hints.contains(hint));
    refusal.hints.extend(failure.hints);
    refusal
}

/// Evaluates what the command's playbooks will, to learn which variables and lookups are used. The
/// playbooks report any errors and warnings themselves.
async fn read_templates(run: &mut Run<'_>, envelope: &Envelope) {
    run.context.is_muted.set(true);
    if complete_cluster_variables(run).is_ok()
        && envelope.spec.needs.contains(&Phase::ReadWorkloads)
        && run.prepare_distribution().await.is_ok()
    {
        drop(run.cluster.plan_bootstrap(&run.hosts));
        drop(prepare_workloads(run).await);
    }
    run.context.is_muted.set(false);
}

pub(super) fn capture(run: &Run<'_>, inventory: &Inventory, key: &DigestKey) -> AppliedRecord {
    let mut hosts = run.hosts_with_vars();
    hosts.retain(|(host, _)| host.role.is_some() && host.facts.is_some() && !host.is_read_only);
    let hosts = hosts.into_iter().map(|(host, vars)| (host.name, vars)).collect();
    let inputs = read_inputs(&run.context.engine, inventory, &hosts).into_iter();
    AppliedRecord {
        by: owner(),
        unix_s: now_unix_s(),
        commit: None,
        hosts: hosts.into_keys().map(str::to_owned).collect(),
        inputs: inputs
            .map(|it| Input::new(it, key, |text| run.context.masker.mask(text)))
            .collect(),
    }
}

/// Adds the snapshots that a new retention deletes. Returns a slip if nobody has chosen that number.
async fn add_expiry(run: &mut Run<'_>, plan: &mut ChangePlan) -> Option<Problem> {
    let names = ["snapshot.retention", "config.etcd-snapshot-retention"];
    let is_retention = |change: &SettingChange| names.contains(&change.name.as_str());
    let is_chosen = plan.settings.iter().any(|it| is_retention(it) && it.after.is_some());
    let change = plan.settings.iter_mut().find(|it| is_retention(it))?;
    let effect = match expiring_snapshots(run).await {
        0 => return None,
        1 => "deletes 1 snapshot".to_owned(),
        count => format!("deletes {count} snapshots"),
    };
    let slip = expire(change, effect);
    (!is_chosen).then_some(slip)
}

/// Like [`add_expiry`], for S3.
fn add_s3_expiry(run: &Run<'_>, plan: &mut ChangePlan) -> Option<Problem> {
    let names = ["snapshot.s3.retention", "config.etcd-s3-retention"];
    let is_retention = |change: &SettingChange| names.contains(&change.name.as_str());
    let is_chosen = plan.settings.iter().any(|it| is_retention(it) && it.after.is_some());
    let change = plan.settings.iter_mut().find(|it| is_retention(it) && it.before.is_some())?;
    let server = run.hosts.iter().find(|host| host.is_server())?;
    let settings =
        Some(settings_of(server)).filter(|settings| !settings.snapshot_s3().is_null())?;
    let kept = settings.etcd_s3_retention().or_else(|| settings.s3_retention());
    let kept = kept.or_else(|| settings.snapshot_retention())?;
    let is_lower = kept < change.before.as_ref()?.parse().ok()?;
    let effect = format!("deletes all but {kept} snapshots of each server from S3");
    is_lower.then(|| expire(change, effect)).filter(|_| !is_chosen)
}

/// Gives a retention its `effect`, and returns the slip that its removal would be.
fn expire(change: &mut SettingChange, effect: String) -> Problem {
    let message = format!("`{}` is gone, and the value that applies now {effect}", change.name);
    change.effect = Some(effect);
    mistake(message, "set the number of snapshots to keep")
}

fn add_effects(run: &Run<'_>, plan: &mut ChangePlan) {
    for change in &mut plan.settings {
        change.effect = command_of(run, &change.name).map(|it| format!("for `k3sup-rs {it}`"));
    }
    let has_services = run.hosts.iter().any(|host| run.cluster.is_ready(host.name()));
    for change in
        plan.settings.iter_mut().filter(|it| it.name == "service_addresses" && has_services)
    {
        change.effect = Some("LoadBalancer Services at other addresses get new ones".to_owned());
    }
    let is_address = |name: &str| ["api_vip", "api_endpoint", "loadbalancer_vip"].contains(&name);
    for change in plan.settings.iter_mut().filter(|it| is_address(&it.name) && it.before.is_some())
    {
        change.effect =
            Some("afterwards, update your kubeconfig with `k3sup-rs kubeconfig`".to_owned());
    }
}

fn target(run: &Run<'_>, is_new: bool) -> Target {
    let is_blank = |var: &Var| {
        let (Var::Plain(value) | Var::Template(value)) = var else { return false };
        [json!(null), json!(""), json!([]), json!({})].contains(value)
    };
    let variables = run.fleet.hosts.iter().flat_map(|host| host.vars.iter());
    let blank = variables.filter(|(_, var)| is_blank(var)).map(|(name, _)| name.to_string());
    let idle_hosts = run.fleet.hosts.iter().filter(|host| host.role.is_none());
    Target {
        is_new,
        has_kubernetes: run.cluster.has_kubernetes(),
        blank_variables: blank.collect(),
        idle_groups: idle_hosts.flat_map(|host| host.groups.iter().cloned()).collect(),
    }
}

fn find_slips(
    run: &Run<'_>,
    difference: &Difference<'_>,
    unrecorded_losses: Vec<String>,
    is_destructive: bool,
    target: Option<Target>,
) -> BTreeSet<Problem> {
    let is_used_by_project = &|name: &str| project::reads_variable(&run.fleet.directory, name);
    SlipSearch {
        difference,
        distribution: run.fleet.distribution,
        is_used_by_project,
        unrecorded_losses,
        is_destructive,
        target,
    }
    .find()
}

/// Combines the `slips`, and names the run with which they were found.
fn summary(slips: BTreeSet<Problem>, previous: &AppliedRecord) -> Option<Problem> {
    let reference = if previous.hosts.is_empty() {
        String::new()
    } else {
        format!(", compared with what {} applied at {}", previous.by, format_time(previous.unix_s))
    };
    let heading = format!("the inventory seems to have a mistake{reference}");
    Some(Problem::merge(slips)?.headed(&heading).nothing_changed())
}

fn stranded_files(edits: &[String]) -> Option<Problem> {
    edits.first()?;
    let problem =
        Problem::new(edits.join("\n"), Remedy::manual("correct the manifests").then_again());
    let problem = problem.headed("an application would start without its files");
    Some(problem.accepted_as(Risk::StrandedData).nothing_changed())
}

fn older_checkout(
    directory: &str,
    previous: &AppliedRecord,
    current: &AppliedRecord,
    plan: &ChangePlan,
) -> Option<Problem> {
    let applied = previous.commit.as_ref().filter(|_| !plan.is_empty())?;
    let (subject, update) = match &current.commit {
        Some(commit) if !commit.is_older_than(applied, directory) => return None,
        Some(commit) => (
            format!("this checkout ({commit}) is"),
            "update the checkout, for example with `git pull`",
        ),
        None => (
            "this directory has no Git commit, so it may be".to_owned(),
            "change to a current checkout of the inventory",
        ),
    };
    let message = format!(
        "{subject} older than the commit {applied} that {} applied at {}, and reverts it: {}",
        previous.by,
        format_time(previous.unix_s),
        list(&plan.lines())
    );
    let problem = Problem::new(message, Remedy::manual(update).then_again());
    Some(problem.accepted_as(Risk::OlderCheckout).nothing_changed())
}
