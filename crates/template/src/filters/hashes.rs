//! Filters for hashing and for `ansible-vault` encryption.

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault;
use md5::Md5;
use minijinja::value::Value;
use minijinja::{Environment, Error};
use sha1::{Digest, Sha1};
use sha2::{Sha224, Sha256, Sha384, Sha512};

use super::{FilterArgs, add_filter, invalid, string_of, text_of};
use crate::scope::{current_scope, lookup_context};

/// The default namespace of Ansible's `to_uuid`.
const NAMESPACE: &str = "361E6D51-FAEC-444A-9079-341386DA8E2E";

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "hash", |value, args| {
        let kind = args.text("hashtype")?;
        hash(&text_of(value)?, kind.as_deref().unwrap_or("sha1")).map(Value::from)
    });
    add_filter(env, "md5", |value, _| hash(&text_of(value)?, "md5").map(Value::from));
    add_filter(env, "sha1", |value, _| hash(&text_of(value)?, "sha1").map(Value::from));
    add_filter(env, "checksum", |value, _| hash(&text_of(value)?, "sha1").map(Value::from));
    add_filter(env, "to_uuid", to_uuid);
    add_filter(env, "vault", vault_encrypt);
    add_filter(env, "unvault", vault_decrypt);
}

/// Returns the hex-encoded hash of `text`.
fn hash(text: &str, kind: &str) -> Result<String, Error> {
    Ok(match kind.to_ascii_lowercase().as_str() {
        "md5" => hex::encode(Md5::digest(text)),
        "sha1" => hex::encode(Sha1::digest(text)),
        "sha224" => hex::encode(Sha224::digest(text)),
        "sha256" => hex::encode(Sha256::digest(text)),
        "sha384" => hex::encode(Sha384::digest(text)),
        "sha512" => hex::encode(Sha512::digest(text)),
        other => {
            let supported = "md5, sha1, sha224, sha256, sha384, sha512";
            return Err(invalid(format!(
                "unsupported hash type `{other}`; use one of {supported}"
            )));
        }
    })
}

/// Returns a version 5 UUID, which is deterministic for a given text.
fn to_uuid(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let namespace = args.text("namespace")?.unwrap_or_else(|| NAMESPACE.to_owned());
    let namespace = hex::decode(namespace.replace('-', ""))
        .ok()
        .filter(|bytes| bytes.len() == 16)
        .ok_or_else(|| invalid("`namespace` is not a UUID"))?;
    let mut bytes = Sha1::new().chain_update(namespace).chain_update(text_of(value)?).finalize();
    for (index, mask, version) in [(6, 0x0f, 0x50), (8, 0x3f, 0x80)] {
        if let Some(byte) = bytes.get_mut(index) {
            *byte = *byte & mask | version;
        }
    }
    let digits = hex::encode(bytes);
    let parts =
        [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| digits.get(part).unwrap_or_default());
    Ok(Value::from(parts.join("-")))
}

fn vault_encrypt(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let plain = Secret::new(string_of(value)?);
    let password = Secret::new(args.required_text("secret")?);
    let salt = args.text("salt")?;
    let label = args.text("vault_id")?;
    if args.flag("wrap_object", false)? {
        return Err(invalid("`wrap_object` of the `vault` filter is not supported"));
    }
    let label = label.or(args.text("vaultid")?).unwrap_or_else(|| "filter_default".to_owned());
    let label = Some(label).filter(|label| !matches!(label.as_str(), "" | "default"));
    let salt = if let Some(salt) = salt {
        salt.into_bytes()
    } else {
        let mut salt = vec![0; 32];
        lookup_context()?.random(&mut salt).map_err(invalid)?;
        salt
    };
    Ok(Value::from(vault::seal(&plain, &password, &salt, label.as_deref())))
}

fn vault_decrypt(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = text_of(value)?;
    let password = Secret::new(args.required_text("secret")?);
    // There is only one password to try, so its label makes no difference.
    args.text("vault_id")?;
    args.text("vaultid")?;
    if !vault::is_encrypted(text.as_bytes()) {
        return Ok(value.clone());
    }
    let mut keys = vault::Vault::default();
    keys.add("default", password);
    let plain = keys.open(&text).map_err(|error| invalid(error.to_string()))?;
    current_scope()?.state.mark_secret();
    Ok(Value::from(plain.expose()))
}
