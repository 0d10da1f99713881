//! Plans a job on its target host and executes the plan.

use std::time::Duration;

use k3sup_rs_ansible::modules;
use k3sup_rs_ansible::modules::{Input, ModulePlan, PlanError, Until, World, in_background};
use k3sup_rs_ansible::plan::{PlannedTask, affects, conditions, is_restricted_variable};
use k3sup_rs_ansible::playbook::Text;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::template::Var;
use k3sup_rs_cluster::protocol::{Change, Done, HostError, HostErrorKind};
use k3sup_rs_ssh::RemoteError;
use serde_json::{Value as Json, json};

use super::context::Context;
use super::event::{Event, Status};
use super::fetched::fetch;
use super::host::HostRun;
use super::job::{Item, Job, Keywords, Outcome, Stage};
use super::judge::{judge, known};
use super::pending;
use super::reconnect::{Made, done_before, left_of, not_again};
use super::wait::{node_service, pause, service_log, wait_for};

/// The maximum number of times that a module may request more observations before producing a plan.
const ASK_TIMES_MAX: usize = 8;

/// Plans every item of `job` that does not depend on what an earlier item changes.
pub(super) async fn plan_job(
    context: &Context<'_>,
    host: &mut HostRun,
    job: &mut Job,
    step: &TaskStep,
) {
    let mut earlier: Vec<Change> = Vec::new();
    for item in &mut job.items {
        let Stage::Ready(input) = &item.stage else { continue };
        let reads = (step.task.module.observe)(&input.args);
        let depends = reads.iter().any(|read| earlier.iter().any(|change| affects(change, read)));
        if depends && !context.options.check {
            continue;
        }
        if let Err(error) = plan_item(context, host, job.user.as_deref(), item, step).await {
            job.lost = Some(error);
            return;
        }
        if let Stage::Planned(_, planned) = &item.stage {
            earlier.extend(planned.plan.changes.iter().cloned());
        }
    }
}

async fn plan_item(
    context: &Context<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    item: &mut Item,
    step: &TaskStep,
) -> Result<(), RemoteError> {
    let Stage::Ready(input) = &item.stage else { return Ok(()) };
    let input = input.clone();
    let spec = step.task.module;
    if spec.name == "binary" && !host.fleet.needs_program {
        host.log_out();
        host.fleet.needs_program = true;
    }
    if matches!(spec.name, "setup" | "gather_facts") {
        host.gather(context, user).await?;
    }
    // A module that requests no observations needs no connection, regardless of the user.
    let asks =
        || matches!(modules::plan(spec, &input, &World::default()), Err(PlanError::Missing(_)));
    if !host.was_seen_by(user) && asks() {
        host.read(context, user, Vec::new()).await?;
    }
    for _ in 0..ASK_TIMES_MAX {
        let mut plan = match modules::plan(spec, &input, &host.world) {
            Ok(plan) => plan,
            Err(PlanError::Missing(reads)) => {
                host.read(context, user, reads).await?;
                continue;
            }
            Err(PlanError::Failed(why)) => {
                let reads = (spec.observe)(&input.args);
                let hit = |change| reads.iter().any(|read| affects(change, read));
                // In check mode, whatever an earlier task would have created does not exist.
                if host.predicted.iter().any(hit) {
                    let why = format!("known after earlier changes: {why}");
                    item.stage = Stage::Ended(Box::new(Outcome::new(Status::Unknown, why)));
                    return Ok(());
                }
                // Treat this as an ordinary result, to which `failed_when` and `until` apply.
                ModulePlan { failed: Some(why), ..ModulePlan::default() }
            }
        };
        limit(context, &item.said, &mut plan);
        let planned =
            PlannedTask::new(host.name(), &step.task.name, spec.name, item.label.clone(), plan);
        item.stage = Stage::Planned(input, Box::new(planned));
        return Ok(());
    }
    let why = "the module keeps requesting more observations";
    item.stage = Stage::Ended(Box::new(Outcome::failed(why)));
    Ok(())
}

/// Applies `async` and `timeout` to the commands of `plan`.
fn limit(context: &Context<'_>, said: &Keywords, plan: &mut ModulePlan) {
    if let (Some(seconds), [Change::Run(command)]) = (said.background, plan.changes.as_mut_slice())
    {
        let id = context.next_job();
        in_background(command, &id, seconds);
        plan.say_started(&id);
    } else if let Some(seconds) = said.timeout {
        for change in &mut plan.changes {
            if let Change::Run(command) = change {
                command.timeout_ms = u64::from(seconds) * 1000;
            }
        }
    }
}

/// Executes the planned items and plans the remaining ones, item by item.
pub(super) async fn carry_out(
    context: &Context<'_>,
    host: &mut HostRun,
    job: &mut Job,
    step: &TaskStep,
) {
    let break_when = step.task.loop_.as_ref().map_or(&[][..], |it| &it.break_when);
    let waits = |item: &Item| item.said.retries > 0 || item.said.pause > 0;
    let asks_for = |name: &String| step.inherited.when.iter().any(|it| it.text.contains(name));
    let looks_back = step.task.register.as_ref().is_some_and(asks_for);
    let alone = looks_back
        || !step.task.until.is_empty()
        || !break_when.is_empty()
        || job.items.iter().any(waits);
    let mut next = 0;
    while next < job.items.len() && job.lost.is_none() {
        let together = if alone { 1 } else { together(&job.items, next) };
        let user = job.user.clone();
        let Some(items) = job.items.get_mut(next..next + together) else { return };
        let result = match items {
            [item] => {
                if item.number > 0 {
                    pause(context, Duration::from_secs(item.said.pause.into())).await;
                }
                one(context, host, user.as_deref(), item, step, None).await
            }
            items => several(context, host, user.as_deref(), items, step).await,
        };
        if let Err(error) = result {
            job.lost = Some(error);
        }
        next += together;
        if let Some(item @ Item { stage: Stage::Ended(outcome), .. }) = job.items.get(next - 1)
            && !break_when.is_empty()
            && hold(context, step, item, outcome, break_when)
        {
            job.items.truncate(next);
        }
        if looks_back && let Some([before, item]) = job.items.get_mut(next - 1..=next) {
            ask_again(context, step, before, item);
        }
    }
}

/// Skips `item` if its `when` is false now that `register` holds the result of the item `before` it.
fn ask_again(context: &Context<'_>, step: &TaskStep, before: &Item, item: &mut Item) {
    let Stage::Ended(outcome) = &before.stage else { return };
    let vars = known(step, &item.vars, outcome);
    if let Ok(Some(condition)) = conditions(&context.engine, &step.inherited.when, &vars) {
        item.stage = Stage::Ended(Box::new(Outcome::skipped(condition)));
    }
}

/// Returns how many items from `start` can be sent in one request: those that are planned, make a
/// change and wait for nothing.
fn together(items: &[Item], start: usize) -> usize {
    let simple = |item: &&Item| match &item.stage {
        Stage::Planned(_, planned) => planned.changes() && planned.wait.is_none(),
        _ => false,
    };
    items.iter().skip(start).take_while(simple).count().max(1)
}

async fn several(
    context: &Context<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    items: &mut [Item],
    step: &TaskStep,
) -> Result<(), RemoteError> {
    let notify: Vec<String> = items.iter().flat_map(|item| item.said.notify.clone()).collect();
    let mut changes = pending::owe(context, host, user, &notify, false).await?;
    let mut rest = vec![changes.len()];
    for item in items.iter() {
        if let Stage::Planned(_, planned) = &item.stage {
            changes.extend(planned.plan.changes.iter().cloned());
        }
        rest.push(changes.len());
    }
    let Made::Answers(answers) = host.change(context, user, changes).await? else {
        for item in items {
            let Stage::Planned(input, planned) = &item.stage else { continue };
            let before = planned.clone();
            item.stage = Stage::Ready(input.clone());
            one(context, host, user, item, step, Some(before)).await?;
        }
        return Ok(());
    };
    for (number, item) in items.iter_mut().enumerate() {
        let from = rest.get(number).copied().unwrap_or_default();
        let to = rest.get(number + 1).copied().unwrap_or_default();
        let own = answers.get(from.min(answers.len())..to.min(answers.len())).unwrap_or_default();
        let first_error = answers.iter().take(from).any(Result::is_err);
        if first_error {
            // This item was not attempted, so it gets its own request.
            one(context, host, user, item, step, None).await?;
            continue;
        }
        let Stage::Planned(input, planned) = &item.stage else { continue };
        let outcome = settle(context, step, item, input, planned, Ok(own));
        item.stage = Stage::Ended(Box::new(outcome));
    }
    Ok(())
}

/// Runs one item with all of its retries. `cut` is the plan that was in flight when the connection
/// was lost.
async fn one(
    context: &Context<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    item: &mut Item,
    step: &TaskStep,
    mut cut: Option<Box<PlannedTask>>,
) -> Result<(), RemoteError> {
    let mut left = item.said.retries;
    loop {
        plan_item(context, host, user, item, step).await?;
        let Stage::Planned(input, planned) = &item.stage else { return Ok(()) };
        let (input, mut planned) = (input.clone(), planned.clone());
        if let Some(before) = &cut {
            planned = left_of(before, planned);
            if let Some(outcome) = not_again(before, &planned) {
                item.stage = Stage::Ended(Box::new(outcome));
                return Ok(());
            }
        }
        let mut outcome = if planned.changes() {
            let mut changes =
                pending::owe(context, host, user, &item.said.notify, cut.is_some()).await?;
            let marks = changes.len();
            changes.extend(planned.plan.changes.iter().cloned());
            let Made::Answers(answers) = host.change(context, user, changes).await? else {
                cut = Some(planned);
                item.stage = Stage::Ready(input);
                continue;
            };
            let own = answers.get(marks.min(answers.len())..).unwrap_or_default();
            let early = answers.iter().take(marks).find_map(|answer| answer.as_ref().err());
            let answers = early.map_or(Ok(own), Err);
            let failed = answers.err().or(own.iter().find_map(|answer| answer.as_ref().err()));
            let service = failed.is_some_and(|error| error.kind == HostErrorKind::Service);
            let mut outcome = settle(context, step, item, &input, &planned, answers);
            if service && let Some(name) = service_of(&planned) {
                outcome.hint = service_log(context, host, user, name).await.or(outcome.hint);
            }
            outcome
        } else {
            let outcome = settle(context, step, item, &input, &planned, Ok(&[]));
            if cut.is_some() { done_before(outcome, step) } else { outcome }
        };
        let before = cut.take();
        let wait =
            planned.wait.as_ref().or(before.as_ref().and_then(|before| before.wait.as_ref()));
        if let Some(wait) = wait.filter(|_| outcome.status != Status::Failed) {
            let waited = wait_for(context, host, user, wait).await?;
            outcome.result.extend(waited.said);
            outcome.result.insert("elapsed".to_owned(), waited.seconds.into());
            if let Err(why) = waited.ended {
                let message = format!("waited for {}: {why}", wait.what);
                outcome.status = Status::Failed;
                outcome.message = Some(wait.message.clone().unwrap_or(message.clone()));
                let said = wait.message.clone().unwrap_or(message);
                outcome.result.insert("msg".to_owned(), said.into());
                if wait.until == Until::Ready {
                    let name = node_service(host);
                    outcome.hint = service_log(context, host, user, &name).await;
                }
            }
            outcome = judge(context, step, &item.vars, outcome);
        }
        for file in &planned.plan.fetched {
            let root = planned.plan.mirror_root.as_deref();
            match fetch(context, host, user, file, root, &step.task.place).await? {
                Ok(said) => {
                    if said.get("changed") == Some(&Json::Bool(true)) {
                        outcome.status = Status::Changed;
                    }
                    outcome.result.extend(said);
                }
                Err(why) => {
                    outcome.status = Status::Failed;
                    outcome.result.insert("msg".to_owned(), why.as_str().into());
                    outcome.message = Some(why);
                }
            }
            outcome = judge(context, step, &item.vars, outcome);
        }
        if item.said.retries > 0 {
            let attempts = item.said.retries - left + 1;
            outcome.result.insert("attempts".to_owned(), attempts.into());
        }
        let again = try_again(context, step, item, &outcome);
        if left == 0 || !again || context.is_interrupted() {
            if again && !step.task.until.is_empty() && outcome.status != Status::Failed {
                outcome.status = Status::Failed;
                outcome.message = Some("`until` is still not true".to_owned());
            }
            if again && item.said.retries > 0 {
                // Match the attempt count that Ansible reports when it gives up.
                outcome.result.insert("attempts".to_owned(), item.said.retries.into());
                outcome.result.insert("failed".to_owned(), true.into());
            }
            item.stage = Stage::Ended(Box::new(outcome));
            return Ok(());
        }
        let (host_name, task) = (host.name().to_owned(), step.task.name.clone());
        context.emit(&Event::Retry { host: host_name, task, left });
        left -= 1;
        tokio::time::sleep(Duration::from_secs(item.said.delay_seconds.into())).await;
        host.forget_reads(&(step.task.module.observe)(&input.args));
        host.forget_files();
        item.stage = Stage::Ready(input);
    }
}

/// Returns whether to retry: `until` is not yet true or, if there is no `until`, the attempt
/// failed.
fn try_again(context: &Context<'_>, step: &TaskStep, item: &Item, outcome: &Outcome) -> bool {
    if step.task.until.is_empty() {
        return outcome.status == Status::Failed;
    }
    !hold(context, step, item, outcome, &step.task.until)
}

/// Returns whether all `conditions` are true after `outcome`.
fn hold(
    context: &Context<'_>,
    step: &TaskStep,
    item: &Item,
    outcome: &Outcome,
    conditions: &[Text],
) -> bool {
    let vars = known(step, &item.vars, outcome);
    conditions.iter().all(|text| context.engine.condition(&text.text, &vars).unwrap_or(false))
}

/// Derives an item's outcome from the results of its plan's changes.
fn settle(
    context: &Context<'_>,
    step: &TaskStep,
    item: &Item,
    input: &Input,
    planned: &PlannedTask,
    answers: Result<&[Result<Done, HostError>], &HostError>,
) -> Outcome {
    let mut outcome = outcome_of(planned, planned.counts());
    let refused = match answers {
        Err(error) => Some(error),
        Ok(answers) => answers.iter().find_map(|answer| answer.as_ref().err()),
    };
    if let Some(error) = refused {
        outcome.status = Status::Failed;
        outcome.message = Some(error.message.clone());
        outcome.hint.clone_from(&error.hint);
        outcome.result.insert("changed".to_owned(), false.into());
        outcome.result.insert("msg".to_owned(), error.message.as_str().into());
        if matches!(step.task.module.name, "command" | "shell") {
            outcome.result.extend(not_started(error));
        }
    } else if let Ok(answers) = answers {
        let done: Vec<Done> = answers.iter().flatten().cloned().collect();
        if let Some(Done::Kept(path)) = done.iter().find(|done| matches!(done, Done::Kept(_))) {
            let key = if step.task.module.name == "lineinfile" { "backup" } else { "backup_file" };
            outcome.result.insert(key.to_owned(), path.as_str().into());
        }
        if item.said.background.is_none() || planned.plan.result.get("ansible_job_id").is_none() {
            let before = outcome.result.remove("changed");
            (step.task.module.conclude)(input, &mut outcome.result, &done);
            // The module's own `changed` value takes precedence, if it sets one.
            match outcome.result.get("changed").and_then(Json::as_bool) {
                Some(true) => outcome.status = Status::Changed,
                Some(false) => outcome.status = Status::Ok,
                None => outcome.result.extend(before.map(|before| ("changed".to_owned(), before))),
            }
        }
        if outcome.result.get("failed") == Some(&Json::Bool(true)) {
            outcome.status = Status::Failed;
            outcome.message = Some(failure(&outcome));
        }
    }
    outcome.facts = match facts(input, planned) {
        Some(facts) => facts,
        None => found_facts(&outcome),
    };
    judge(context, step, &item.vars, outcome)
}

/// Returns Ansible's result fields for a program that cannot be started. Playbooks check `rc` to
/// see whether a program is installed.
fn not_started(error: &HostError) -> [(String, Json); 5] {
    let errno = if error.kind == HostErrorKind::Permission { 13 } else { 2 };
    let (text, lines) = (json!(""), json!([]));
    [
        ("rc", &json!(errno)),
        ("stdout", &text),
        ("stderr", &text),
        ("stdout_lines", &lines),
        ("stderr_lines", &lines),
    ]
    .map(|(key, value)| (key.to_owned(), value.clone()))
}

/// Derives an outcome from the plan alone.
pub(super) fn outcome_of(planned: &PlannedTask, changed: bool) -> Outcome {
    let plan = &planned.plan;
    let changed = changed || plan.result.get("changed") == Some(&Json::Bool(true));
    let mut outcome = Outcome {
        status: if changed { Status::Changed } else { Status::Ok },
        result: plan.result.clone(),
        reasons: plan.reasons.clone(),
        ..Outcome::default()
    };
    outcome.result.insert("changed".to_owned(), changed.into());
    let diffs: Vec<String> =
        plan.diffs.iter().map(k3sup_rs_ansible::modules::Diff::unified).collect();
    outcome.diff = (!diffs.is_empty()).then(|| diffs.concat());
    if let Some(why) = &plan.failed {
        outcome.status = Status::Failed;
        outcome.message = Some(why.clone());
        outcome.result.entry("msg").or_insert_with(|| why.as_str().into());
    } else if let Some(why) = &plan.skipped {
        outcome.status = Status::Skipped;
        outcome.message = Some(why.clone());
    } else if plan.speaks {
        outcome.message = Some(spoken(&plan.result));
    }
    outcome
}

/// Formats the output of `debug`: a string as it is, and anything else as JSON.
fn spoken(result: &serde_json::Map<String, Json>) -> String {
    match result.iter().next() {
        Some((key, Json::String(text))) if key == "msg" => text.clone(),
        Some((key, value)) if key == "msg" => format!("{value:#}"),
        Some((key, value)) => format!("{key}: {value:#}"),
        None => String::new(),
    }
}

fn facts(input: &Input, planned: &PlannedTask) -> Option<std::collections::BTreeMap<String, Var>> {
    if planned.plan.facts.is_empty() {
        return None;
    }
    let var = |(key, value): (&String, &Json)| {
        (key.clone(), Var::data(value.clone(), input.secrets.contains(key)))
    };
    let allowed = planned.plan.facts.iter().filter(|(name, _)| !is_restricted_variable(name));
    Some(allowed.map(var).collect())
}

/// Returns the facts in a module's result.
fn found_facts(outcome: &Outcome) -> std::collections::BTreeMap<String, Var> {
    let facts = outcome.result.get("ansible_facts").and_then(Json::as_object);
    let var = |(name, value): (&String, &Json)| (name.clone(), Var::Plain(value.clone()));
    facts.into_iter().flatten().filter(|(name, _)| !is_restricted_variable(name)).map(var).collect()
}

fn failure(outcome: &Outcome) -> String {
    let text = |key: &str| outcome.result.get(key).and_then(Json::as_str).unwrap_or_default();
    let said = [text("stderr"), text("stdout")].into_iter().find(|text| !text.trim().is_empty());
    match said {
        Some(said) => format!("{}: {}", text("msg"), said.trim()),
        None => text("msg").to_owned(),
    }
}

/// Predicts an item's outcome from its plan in check mode, without sending anything.
pub(super) fn foretell(
    context: &Context<'_>,
    host: &mut HostRun,
    item: &mut Item,
    step: &TaskStep,
) {
    let Stage::Planned(input, planned) = &item.stage else { return };
    let mut outcome = outcome_of(planned, planned.counts());
    let runs = planned.plan.changes.iter().any(|change| matches!(change, Change::Run(_)));
    let undecided = step.task.changed_when.is_some() || step.task.failed_when.is_some();
    let is_command = matches!(step.task.module.name, "command" | "shell" | "raw" | "script");
    let is_bound = ["creates", "removes"].iter().any(|key| input.args.contains_key(*key));
    if !context.options.check && is_command && !is_bound {
        outcome.status = Status::Skipped;
    } else if !context.options.check && planned.changes() {
        // Only this task is in check mode. Later tasks really run and may use its result.
        outcome = judge(context, step, &item.vars, outcome);
    } else if planned.changes() {
        outcome.message = Some(format!("would {}", planned.actions.join(", ")));
        outcome.unknown = runs;
        if runs && undecided {
            outcome.status = Status::Unknown;
        } else {
            host.predicted.extend(planned.plan.changes.iter().cloned());
        }
    } else if let Some(wait) = &planned.wait {
        outcome.status = Status::Unknown;
        outcome.message = Some(format!("would wait for {}", wait.what));
    } else {
        outcome = judge(context, step, &item.vars, outcome);
    }
    let changed = outcome.status == Status::Changed;
    outcome.result.insert("changed".to_owned(), changed.into());
    outcome.result.insert("failed".to_owned(), json!(outcome.status == Status::Failed));
    if let Some(facts) = facts(input, planned) {
        outcome.facts = facts;
    }
    item.stage = Stage::Ended(Box::new(outcome));
}

/// Returns the service that a plan acts on.
fn service_of(planned: &PlannedTask) -> Option<&str> {
    planned.plan.changes.iter().find_map(|change| match change {
        Change::Service { name, .. } => Some(name.as_str()),
        _ => None,
    })
}
