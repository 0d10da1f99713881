//! The filters `k3sup.NAME`, which give playbooks the functions of [`k3sup_rs_cluster::decisions`].
//! They only convert arguments.

use std::path::Path;

use k3sup_rs_cluster::decisions::{configuration, credentials, encryption, membership, versions};
use k3sup_rs_core::fs::fstab;
use k3sup_rs_core::fs::mounts::Mounts;
use minijinja::value::{Kwargs, Rest, Value};
use minijinja::{Environment, Error};
use serde::de::DeserializeOwned;

use super::super::json::to_json;
use super::{
    Filter, FilterArgs, attribute_of, call_checked, invalid, items_of, parse_boolean, text_of,
};

const DECISIONS: &[(&str, Filter)] = &[
    ("has_quorum_without", |voters, args| {
        let (leaving, ready) =
            (names(&args.required("leaving")?)?, names(&args.required("ready")?)?);
        Ok(membership::has_quorum_without(&names(voters)?, &leaving, &ready).into())
    }),
    ("remaining_server", |candidates, args| {
        let leaving = names(&args.required("leaving")?)?;
        Ok(membership::remaining_server(&names(candidates)?, &leaving).into())
    }),
    ("k3s_supports", |version, args| {
        let feature = args.required_text("feature")?;
        let is_supported = versions::k3s_supports(&text_of(version)?, &feature);
        is_supported.map(Value::from).ok_or_else(|| invalid(format!("unknown feature `{feature}`")))
    }),
    ("selinux_release", |major, _| Ok(versions::selinux_release(parse(major)?).into())),
    ("holds_token", |file, args| {
        Ok(credentials::holds_token(&parse(file)?, &args.required_text("token")?).into())
    }),
    ("token_secret", |token, _| Ok(credentials::token_secret(&text_of(token)?).into())),
    ("needs_server_token", |response, args| {
        let has_agent_token = args.required("has_agent_token")?.is_true();
        let status = attribute_of(response, "status").as_i64();
        Ok(credentials::needs_server_token(status, has_agent_token).into())
    }),
    (
        "agents_share_token",
        |flags, _| Ok(credentials::agents_share_token(&booleans(flags)?).into()),
    ),
    ("missing_mount", |path, args| {
        let (table, mounts) = (args.required_text("fstab")?, args.required_text("mounts")?);
        let mounts = Mounts::parse(mounts.as_bytes());
        let point = fstab::missing_mount(&table, &mounts, Path::new(&text_of(path)?))
            .map_err(|error| invalid(error.to_string()))?;
        Ok(point.map_or_default(|it| it.display().to_string()).into())
    }),
    ("is_passwd_modified", |passwd, args| {
        let ipsec_psk = parse(&args.required("ipsec_psk")?)?;
        Ok(credentials::is_passwd_modified(&parse(passwd)?, &ipsec_psk).into())
    }),
    ("is_rewritten_since", |now, args| {
        Ok(credentials::is_rewritten_since(&parse(now)?, &parse(&args.required("before")?)?).into())
    }),
    ("encrypts_secrets", |config, args| {
        let setting = |settings: &Value| {
            Some(attribute_of(settings, "secrets-encryption")).filter(|it| !it.is_undefined())
        };
        let installed = setting(&args.required("installed")?).as_ref().map(booleans).transpose()?;
        let configured = setting(config).as_ref().map(boolean);
        Ok(encryption::encrypts_secrets(configured, &installed.unwrap_or_default()).into())
    }),
    ("key_server", |servers, _| Ok(encryption::key_server(&parse::<Vec<_>>(servers)?).into())),
    ("keys_in_sync", |servers, _| Ok(encryption::keys_in_sync(&parse::<Vec<_>>(servers)?).into())),
    ("encryption_setup", |servers, _| {
        Ok(encryption::encryption_setup(&parse::<Vec<_>>(servers)?).into())
    }),
    ("encryption_state", |status, args| {
        let status = match status.as_str() {
            // The output of a command that failed gives the state `diverged`.
            Some(output) => {
                serde_json::from_str(output).and_then(serde_json::from_value).unwrap_or_default()
            }
            None => parse(status)?,
        };
        Ok(encryption::encryption_state(&status, args.flag("files_in_sync", true)?).into())
    }),
    ("is_rotation_abandoned", |status, args| {
        let is_hash_recorded = args.required("is_hash_recorded")?.is_true();
        Ok(encryption::is_rotation_abandoned(&parse(status)?, is_hash_recorded).into())
    }),
    ("differs_only_in_labels", |current, args| {
        let wanted = args.required_text("wanted")?;
        Ok(configuration::differs_only_in_labels(&text_of(current)?, &wanted).into())
    }),
    ("staggered", |schedule, args| {
        let (servers, server) = (names(&args.required("servers")?)?, args.required_text("server")?);
        Ok(configuration::staggered(&text_of(schedule)?, &servers, &server).into())
    }),
];

pub(super) fn register(env: &mut Environment<'static>) {
    for (name, filter) in DECISIONS {
        env.add_filter(
            format!("k3sup.{name}"),
            move |input: Value, rest: Rest<Value>, named: Kwargs| {
                call_checked(*filter, &input, FilterArgs::new(rest.0, named))
            },
        );
    }
}

fn parse<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
    serde_json::from_value(to_json(value)?).map_err(|error| invalid(error.to_string()))
}

fn names(list: &Value) -> Result<Vec<String>, Error> {
    parse(list)
}

fn boolean(value: &Value) -> bool {
    parse_boolean(&value.to_string()) == Some(true)
}

fn booleans(list: &Value) -> Result<Vec<bool>, Error> {
    Ok(items_of(list)?.iter().map(boolean).collect())
}

#[cfg(test)]
mod tests {
    use crate::{Engine, Vars};

    #[test]
    fn arguments_are_converted_as_playbooks_pass_them() {
        let holds = |condition: &str| Engine::new().condition(condition, &Vars::new());
        for condition in [
            "['a', 'b', 'c'] | k3sup.has_quorum_without(['a'], ready=['b', 'c'])",
            "['a'] | k3sup.remaining_server(['a']) is none",
            "'41' | int | k3sup.selinux_release == 8",
            "{'status': 404} | k3sup.needs_server_token(false)",
            "not {'skipped': true} | k3sup.needs_server_token(false)",
            "{} | k3sup.encrypts_secrets({'secrets-encryption': ['false', 'true']})",
            "{'secrets-encryption': true} | k3sup.encrypts_secrets({})",
            r#"'{"enable": true, "hashmatch": true}' | k3sup.encryption_state == 'encrypted'"#,
            "'connection refused' | k3sup.encryption_state == 'diverged'",
        ] {
            assert_eq!(holds(condition), Ok(true), "{condition}");
        }
        assert!(holds("['ab'] | k3sup.remaining_server('ab') is none").is_err());
        assert!(holds("[{'name': 'a'}] | k3sup.keys_in_sync").is_err());
    }
}
