//! The variable `cluster_users`.

use std::collections::BTreeSet;

use k3sup_rs_kube::access::{User, objects};
use k3sup_rs_protocol::{ApiBody, Manifest};
use k3sup_rs_template::{Engine, Vars};

use super::variables::list;

/// Returns the entries of all `servers`.
pub fn cluster_users(engine: &Engine, servers: &[&Vars]) -> Result<Vec<User>, String> {
    let mut users = BTreeSet::new();
    for vars in servers {
        users.extend(list::<User>(engine, vars, "cluster_users")?.0);
    }
    match users.iter().find_map(|user| Some((&user.name, user.problem()?))) {
        Some((name, problem)) => Err(format!("`cluster_users`: {name}: {problem}")),
        None => Ok(users.into_iter().collect()),
    }
}

pub(super) fn manifests(engine: &Engine, servers: &[&Vars]) -> Result<Vec<Manifest>, String> {
    let manifest = |object: &serde_json::Value| Manifest {
        origin: "`cluster_users`".to_owned(),
        object: ApiBody(object.to_string()),
        is_secret: false,
    };
    Ok(objects(&cluster_users(engine, servers)?).iter().map(manifest).collect())
}
