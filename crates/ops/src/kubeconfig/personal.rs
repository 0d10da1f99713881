//! Issues the credentials of the inventory's `cluster_users`, and reports those that expire.

use std::time::{Duration, SystemTime};

use k3sup_rs_cluster::checks::workloads::unreadable;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_kube::Client;
use k3sup_rs_kube::access::{self, User};
use k3sup_rs_safeguards::cluster_users;
use k3sup_rs_template::Engine;
use serde_json::json;

use super::{Kubeconfig, KubeconfigRequest, get};
use crate::failures::bad_input;
use crate::{Context, kubernetes, units};

/// How long before its end `doctor` reports a credential, unless that is more than a quarter of its life.
const NOTICE: Duration = Duration::from_hours(14 * 24);

fn users(inventory: &Inventory) -> Result<Vec<User>, Failure> {
    let servers: Vec<_> = inventory.servers().map(|host| &host.vars).collect();
    cluster_users(&Engine::new(), &servers).map_err(bad_input)
}

/// Returns a kubeconfig with a new credential of the user `name`, and the time at which that expires.
/// `replaces` revokes the user's earlier credentials.
pub async fn issue(
    context: &Context,
    request: &KubeconfigRequest,
    name: &str,
    replaces: bool,
) -> Result<(Kubeconfig, String), Failure> {
    let (context, name) = (&context.without_silent_servers(), name.to_lowercase());
    let inventory = context.inventory()?;
    let users = users(&inventory)?;
    let lifetime = access::lifetime(&users, &name).ok_or_else(|| {
        bad_input(format!("{name} is not in `cluster_users`")).hint(
            Remedy::manual("correct the name, or add that user with a role").then(Remedy::up()),
        )
    })?;
    let default_name = || format!("{name}@{}", inventory.cluster_name);
    let context_name = Some(request.context_name.clone().unwrap_or_else(default_name));
    let mut config = get(context, &KubeconfigRequest { context_name, ..request.clone() }).await?;

    let client = kubernetes::connect(&inventory, &context.connector(&inventory)?).await?;
    let token = access::issue(&client, &name, lifetime, replaces).await.map_err(|error| {
        Failure::new(ExitCode::HostFailed, format!("cannot issue a credential for {name}: {error}"))
    })?;
    let token = token.ok_or_else(|| {
        bad_input(format!("the cluster has no account for {name}"))
            .hint(Remedy::up().when("this checkout is current").then_again())
    })?;
    let mut entries = users.iter().filter(|user| user.name == name);
    let namespace = entries.find_map(User::first_namespace).unwrap_or("default");
    let entry = &config.context_name;
    let user = json!([{ "name": entry, "user": { "token": token.token.expose() } }]);
    let used = json!({ "cluster": entry, "user": entry, "namespace": namespace });
    // A new document cannot inherit the administrator's key.
    config.document = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": config.document.get("clusters"),
        "users": user,
        "contexts": [{ "name": entry, "context": used }],
        "current-context": entry,
    });
    Ok((config, token.expires))
}

/// Returns the findings of `doctor` about the users whose newest credential ends soon.
pub(crate) async fn examine(inventory: &Inventory, client: &Client) -> Vec<Problem> {
    let users = match users(inventory) {
        Ok(users) if users.is_empty() => return Vec::new(),
        Ok(users) => users,
        Err(failure) => return vec![unreadable(Check::Certificates, &failure.message)],
    };
    let finding = |(name, end): (String, SystemTime)| {
        expiry_warning(&name, access::lifetime(&users, &name)?, end, SystemTime::now())
    };
    match access::expiries(client).await {
        Ok(expiries) => expiries.into_iter().filter_map(finding).collect(),
        Err(error) => vec![unreadable(Check::Certificates, &error.to_string())],
    }
}

fn expiry_warning(
    name: &str,
    lifetime: Duration,
    end: SystemTime,
    now: SystemTime,
) -> Option<Problem> {
    let state = match end.duration_since(now) {
        Ok(left) if left > NOTICE.min(lifetime / 4) => return None,
        Ok(left) => format!("expires in {}", units::age(left.as_secs())),
        Err(_) => "has expired".to_owned(),
    };
    let renew = Remedy::run(&format!("kubeconfig --user {name}")).which("issues a new one");
    let problem = Problem::warning(
        Check::Certificates,
        "expiring credential",
        format!("the credential of {name} {state}"),
    );
    Some(problem.with_impact("the API refuses an expired credential").advise(renew))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_is_reported_near_its_end_but_not_when_it_is_new() {
        let (now, days) = (SystemTime::now(), |count: u64| Duration::from_hours(24 * count));
        let message =
            |lifetime, end| expiry_warning("ana", days(lifetime), end, now).map(|it| it.message);
        assert_eq!(message(90, now + days(15)), None);
        assert_eq!(message(90, now + days(13)).unwrap(), "the credential of ana expires in 13d");
        assert_eq!(message(7, now + days(7)), None);
        assert_eq!(message(7, now - days(1)).unwrap(), "the credential of ana has expired");
    }
}
