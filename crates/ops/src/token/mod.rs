//! Shows and rotates the token with which nodes join a cluster.

mod archive;
mod policy;
mod store;

use std::path::{Path, PathBuf};

pub(crate) use archive::{UNKNOWN_ARCHIVE, archive_path, archived};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::{Token, files, token};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::http::basic;
use k3sup_rs_safeguards::token::{TokenState, TokenSurvey};
pub(crate) use policy::{LocalTokens, RunToken};
pub(crate) use store::TokenStore;

use crate::distribution::Descriptor;
use crate::observer::Discard;
use crate::operation::{Expectation, Operation, OperationRequest, OperationSpec};
use crate::playbook_run::PlaybookRun;
use crate::preflight::read_only_job;
use crate::{Context, cluster_state, distribution, server};

/// The playbook that gives all nodes the new token.
pub(crate) const PLAYBOOK: &str = "token-rotate.yml";

const UNCHANGED: &str = "the token is unchanged: repair these hosts as `k3sup-rs doctor` advises, \
    or remove them, and rotate again";

/// The result of a token rotation.
#[derive(Debug, Default)]
pub struct TokenRotation {
    /// The file that keeps the previous token, unless the inventory holds the token.
    pub old_token_file: Option<PathBuf>,
}

/// Replaces the cluster's token with `new_token`, the inventory's token, or a generated one.
pub async fn rotate(
    context: &Context,
    new_token: Option<Secret>,
) -> Result<TokenRotation, Failure> {
    context.refuse_selection("a node that keeps the old token could not start again")?;
    let inventory = context.inventory()?;
    if inventory.token.is_some() && new_token.is_some() {
        let message = "the token is set in the inventory, so the new token must be set there too";
        return Err(Failure::new(ExitCode::BadInput, message)
            .hint("change `token` in the inventory and omit --new-token-file"));
    }
    OperationRequest::new(context, OperationSpec::ROTATE_TOKEN, &inventory)
        .run(async |operation| replace_token(operation, inventory, new_token).await)
        .await
}

async fn replace_token(
    operation: &Operation<'_>,
    inventory: Inventory,
    new_token: Option<Secret>,
) -> Result<TokenRotation, Failure> {
    let context = operation.context;
    let distribution = distribution::select(inventory.distribution);
    distribution.check_token_rotation(context, &inventory, new_token.as_ref()).await?;
    let survey = refresh(context, &inventory).await?;
    let local = LocalTokens::new(&inventory, context.options.check)?;
    let next = next_token(&local, &survey, new_token.as_ref())?;
    let playbook = |token| PlaybookRun::of(OperationSpec::ROTATE_TOKEN, PLAYBOOK).with_token(token);
    let is_consistent = survey.outdated.is_empty() && survey.misconfigured.is_empty();
    // `up` repairs damaged files, but an unfinished rotation blocks `up`.
    if is_consistent && !survey.is_on_a_server(&next.password) && local.store.pending()?.is_none() {
        operation.check_restarts()?;
    }
    if context.options.check {
        playbook(next.text()).run_to_success(context).await?;
        return Ok(TokenRotation::default());
    }
    let cluster = &inventory.cluster_name;
    let restarts = distribution.descriptor().token_rotation_restarts;
    let restart = if restarts { ", and all nodes are restarted" } else { "" };
    let source = if inventory.token.is_some() { " with the one in the inventory" } else { "" };
    let question = format!(
        "Replace the token of cluster {cluster}{source}? The old one stops working{restart}"
    );
    operation.begin_unchecked(&question).await?;
    if let Some(old) =
        survey.token().into_iter().chain(&survey.on_servers).find(|it| it.password != next.password)
    {
        operation.expect(rejection_of(old, distribution.descriptor()));
    }
    local.keep_all(&survey, Some(&next))?;
    if let Some(current) = survey.token()
        && restarts
        && !survey.is_on_a_server(&next.password)
    {
        if is_consistent {
            restart_silent_servers(context, &inventory, &survey, current).await?;
        } else {
            // A server accepts a new token only if it was started with the current one.
            context
                .warning("warning: an earlier token rotation is unfinished, and is finished first");
            playbook(current.text()).run_to_success(context).await?;
        }
    }
    if inventory.token.is_some() {
        playbook(next.text()).run_to_success(context).await?;
        return Ok(TokenRotation::default());
    }
    // The token is stored before any host is changed, so that it survives an interrupted run.
    let is_resumed = local.store.pending()?.is_some();
    local.store.set_pending(&next)?;
    match playbook(next.text()).run_to_success(context).await {
        Ok(_) => {}
        Err(failure) if failure.code == ExitCode::Interrupted => return Err(failure),
        // The lock precedes all changes. Its holder may be the run that began this rotation.
        Err(failure) if failure.code == ExitCode::Locked => {
            if !is_resumed {
                local.store.clear_pending()?;
            }
            return Err(failure);
        }
        Err(failure) => {
            return Err(end_without_failed_hosts(context, &inventory, &next, failure).await?);
        }
    }
    let old_token_file = local.store.set_current(&next)?;
    local.store.clear_pending()?;
    Ok(TokenRotation { old_token_file })
}

fn rejection_of(old: &Token, descriptor: &Descriptor) -> Expectation {
    let header = basic(token::SERVER_USER, &old.password);
    Expectation::Rejection {
        path: descriptor.token_check_path,
        ca_file: descriptor.server_ca_file,
        authorization: Secret::new(header.to_str().unwrap_or_default()),
    }
}

/// Shows that every server can start while the token is unchanged. Afterwards, one that cannot would
/// keep the others from restarting with the new token.
async fn restart_silent_servers(
    context: &Context,
    inventory: &Inventory,
    survey: &TokenSurvey,
    current: &Token,
) -> Result<(), Failure> {
    if survey.silent.is_empty() {
        return Ok(());
    }
    let result = if survey.silent.len() == inventory.servers().count() {
        server::wait_for_active(context, inventory, &context.connector(inventory)?).await.map(drop)
    } else {
        let context = context.with_options(|options| options.limit = Some(survey.silent.join(",")));
        let restart = PlaybookRun::of(OperationSpec::RESTART, "restart.yml");
        restart.with_token(current.text()).run_to_success(&context).await.map(drop)
    };
    result.map_err(|failure| failure.hint(UNCHANGED))
}

/// Returns the advice for the servers that keep a rotation from finishing.
fn repair_remedy(survey: &TokenSurvey) -> Option<Remedy> {
    let servers = survey.silent.join(",");
    (!servers.is_empty()).then(|| {
        Remedy::run(&format!("up --limit {servers}"))
            .then(Remedy::run("token rotate"))
            .when(&format!("{servers} cannot start"))
    })
}

/// Ends a rotation that hosts have missed, and adds its outcome to `failure`. An unfinished one
/// would block the `up`, `remove` or `replace` that those very hosts need.
async fn end_without_failed_hosts(
    context: &Context,
    inventory: &Inventory,
    next: &Token,
    mut failure: Failure,
) -> Result<Failure, Failure> {
    let survey = survey(context, inventory).await?;
    let Some(actual) = survey.token() else { return Ok(failure) };
    // Nodes that read their token only at startup have yet to be restarted.
    if distribution::describe(inventory.distribution).token_rotation_restarts
        && (actual.password == next.password
            || survey.is_on_a_server(&next.password)
            || survey.silent.len() == inventory.servers().count())
    {
        failure.hints.extend(repair_remedy(&survey).map(String::from));
        return Ok(failure);
    }
    let store = TokenStore::of(&inventory.cluster_name)?;
    store.set_current(actual)?;
    store.clear_pending()?;
    Ok(Failure::new(failure.code, failure.message).hint(if actual.password == next.password {
        "the cluster has the new token: run `k3sup-rs snapshot save`, and then `k3sup-rs up` to \
         update the hosts that missed it, or `k3sup-rs remove` for one that is gone"
    } else {
        UNCHANGED
    }))
}

/// Returns the token of an unfinished rotation, the requested one, the inventory's, or a new one.
fn next_token(
    local: &LocalTokens,
    survey: &TokenSurvey,
    requested: Option<&Secret>,
) -> Result<Token, Failure> {
    match (local.unfinished(survey)?, requested.map(parse).transpose()?) {
        (Some(pending), Some(requested)) if pending.password != requested.password => {
            let remedy = Remedy::run("token rotate").to("finish that rotation first").then_again();
            Err(Problem::new("a rotation to another token is unfinished", remedy).into())
        }
        (pending, requested) => {
            pending.or(requested).or(local.configured()?).map_or_else(generate, Ok)
        }
    }
}

/// Returns whether the cluster is known to be in the middle of a rotation.
pub(crate) async fn is_rotating(context: &Context, inventory: &Inventory) -> bool {
    let Ok(survey) = Box::pin(survey(context, inventory)).await else { return false };
    let restarts = distribution::describe(inventory.distribution).token_rotation_restarts;
    let local = LocalTokens::new(inventory, true);
    local.and_then(|it| it.is_rotating(&survey, restarts)).unwrap_or(false)
}

pub(crate) fn unfinished_rotation() -> Problem {
    let message = "a token rotation is unfinished: some hosts may already have the new token";
    let rotate = || Remedy::run("token rotate");
    let remove = Remedy::manual(
        "first take it out with the command `remove`, and delete it from the inventory",
    );
    Problem::new(message, rotate().to("finish it").then_again())
        .or(remove.then(rotate()).when("a host is gone for good"))
}

pub(crate) fn parse(text: &Secret) -> Result<Token, Failure> {
    Token::parse(text.expose())
        .map_err(|error| Failure::new(ExitCode::BadInput, format!("invalid token: {error}")))
}

pub(crate) fn generate() -> Result<Token, Failure> {
    let password = token::generate_password();
    parse(&password.map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?)
}

/// Reads the tokens on the servers.
pub(crate) async fn survey(
    context: &Context,
    inventory: &Inventory,
) -> Result<TokenSurvey, Failure> {
    let known = LocalTokens::new(inventory, true)?.passwords()?;
    let connector = context.connector(inventory)?;
    let job = read_only_job(inventory, None, &connector);
    k3sup_rs_safeguards::token::survey(job, &known, &mut Discard).await
}

/// Like [`survey`], and updates the control node's copy of the token.
pub(crate) async fn refresh(
    context: &Context,
    inventory: &Inventory,
) -> Result<TokenSurvey, Failure> {
    let survey = survey(context, inventory).await?;
    let warn = |message: &str| context.warning(&format!("warning: {message}"));
    LocalTokens::new(inventory, context.options.check)?.update(&survey, &warn)?;
    Ok(survey)
}

/// Reads the password of the token in the file at `path`.
pub fn read_password(path: &Path) -> Result<Secret, Failure> {
    let text =
        std::fs::read_to_string(path).map_err(|error| cluster_state::io_failure(path, &error))?;
    let token = Token::parse(text.trim_prefix('\u{feff}')).map_err(|error| {
        Failure::new(ExitCode::BadInput, format!("{}: {error}", path.display()))
    })?;
    Ok(token.password)
}

/// Returns the token that the servers have, in its full form, and updates the control node's copy.
/// If no server has one, returns the inventory's token or that copy, with a warning.
pub async fn current(context: &Context, inventory: &Inventory) -> Result<Token, Failure> {
    let context = &context.without_silent_servers();
    let survey = refresh(context, inventory).await?;
    let reason = match &survey.state {
        TokenState::Known(token) => {
            if let Some(Err(failure)) =
                inventory.token.as_ref().map(|it| survey.check_configured(it))
            {
                context.warning(&format!("warning: {}, and is not used", failure.message));
            }
            return Ok(token.clone());
        }
        TokenState::NoCluster => "no server belongs to a cluster",
        TokenState::Unknown(reason) if known(inventory)?.is_some() => reason,
        _ => return Err(policy::unknown_token(&survey)),
    };
    let token = known(inventory)?.ok_or_else(|| no_token(inventory))?;
    context.warning(&format!("warning: {}", policy::unconfirmed(reason)));
    // A new cluster will have another CA.
    let ca_hash = token.ca_hash.filter(|_| survey.state != TokenState::NoCluster);
    Ok(Token { ca_hash, ..token })
}

/// Returns the inventory's token or the control node's copy, in its full form if the CA is known.
/// Unlike [`current`], this contacts no server.
pub fn show(context: &Context) -> Result<Token, Failure> {
    let inventory = context.inventory()?;
    known(&inventory)?.ok_or_else(|| no_token(&inventory))
}

/// Like [`show`], but returns `None` if there is no token.
pub(crate) fn known(inventory: &Inventory) -> Result<Option<Token>, Failure> {
    let token = cluster_state::known_token(inventory)?.as_ref().map(parse).transpose()?;
    if !distribution::describe(inventory.distribution).joins_with_ca_hash {
        return Ok(token);
    }
    token.map(|token| with_ca_hash(token, &inventory.cluster_name)).transpose()
}

fn no_token(inventory: &Inventory) -> Failure {
    let message = format!("cluster {} has no token yet", inventory.cluster_name);
    Failure::new(ExitCode::Error, message)
        .hint("`k3sup-rs up` generates one, or pass your own: -e @FILE with `token: …` in it")
}

/// Returns `token` in its full form, prefixed with the CA hash, if the client bundle has the CA.
fn with_ca_hash(token: Token, cluster: &str) -> Result<Token, Failure> {
    let path = cluster_state::directory(cluster)?.join("ca.crt");
    let ca =
        files::read_private(&path).map_err(|error| cluster_state::io_failure(&path, &error))?;
    Ok(match (ca, &token.ca_hash) {
        (Some(ca), None) => {
            let signing_ca = token::split(&ca).first().copied().unwrap_or(&ca).to_owned();
            Token::full(&signing_ca, "server", token.password)
        }
        _ => token,
    })
}
