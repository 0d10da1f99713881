//! Filters for hashing and for `ansible-vault` encryption.

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault;
use md5::Md5;
use minijinja::value::Value;
use minijinja::{Environment, Error};
use sha1::{Digest, Sha1};
use sha2::{Sha224, Sha256, Sha384, Sha512};

use super::{FilterArgs, add_filter, invalid, text_of};
use crate::template::scope::{current_scope, lookup_context};

/// The default namespace of Ansible's `to_uuid`.
const NAMESPACE: &str = "361E6D51-FAEC-444A-9079-341386DA8E2E";

/// The alphabet of password hashes.
const CRYPT_ALPHABET: &[u8; 64] =
    b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The number of rounds that a password hash implies when it has no `rounds=` field.
const IMPLICIT_ROUNDS: u32 = 5_000;

/// The default bcrypt cost.
const BCRYPT_COST_DEFAULT: u32 = 12;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "hash", |value, args| {
        let kind = args.text("hashtype")?;
        hash(&text_of(value)?, kind.as_deref().unwrap_or("sha1")).map(Value::from)
    });
    add_filter(env, "md5", |value, _| hash(&text_of(value)?, "md5").map(Value::from));
    add_filter(env, "sha1", |value, _| hash(&text_of(value)?, "sha1").map(Value::from));
    add_filter(env, "checksum", |value, _| hash(&text_of(value)?, "sha1").map(Value::from));
    add_filter(env, "to_uuid", to_uuid);
    add_filter(env, "password_hash", password_hash);
    add_filter(env, "vault", vault_encrypt);
    add_filter(env, "unvault", vault_decrypt);
}

/// Returns the hex-encoded hash of `text`.
fn hash(text: &str, kind: &str) -> Result<String, Error> {
    Ok(match kind {
        "md5" => hex::encode(Md5::digest(text)),
        "sha1" => hex::encode(Sha1::digest(text)),
        "sha224" => hex::encode(Sha224::digest(text)),
        "sha256" => hex::encode(Sha256::digest(text)),
        "sha384" => hex::encode(Sha384::digest(text)),
        "sha512" => hex::encode(Sha512::digest(text)),
        other => {
            let supported = "md5, sha1, sha224, sha256, sha384, sha512";
            return Err(invalid(format!("unknown hash `{other}`; use one of {supported}")));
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

/// Hashes a password in the `/etc/shadow` format.
fn password_hash(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let password = text_of(value)?;
    let kind = args.text("hashtype")?.unwrap_or_else(|| "sha512".to_owned());
    let salt = args.text("salt")?;
    let size = args.integer("salt_size")?.and_then(|size| usize::try_from(size).ok()).unwrap_or(16);
    let rounds = args.integer("rounds")?.and_then(|rounds| u32::try_from(rounds).ok());
    args.text("ident")?;
    if matches!(kind.as_str(), "blowfish" | "bcrypt") {
        return bcrypt_hash(&password, salt.as_deref(), rounds).map(Value::from);
    }
    let salt = match salt {
        Some(salt) => salt,
        None => random_salt(size.min(16))?,
    };
    if salt.len() > 16 || !salt.bytes().all(|byte| CRYPT_ALPHABET.contains(&byte)) {
        return Err(invalid("a salt must consist of at most 16 letters, digits, dots and slashes"));
    }
    crypt(&password, &kind, &salt, rounds).map(Value::from)
}

fn bcrypt_hash(password: &str, salt: Option<&str>, cost: Option<u32>) -> Result<String, Error> {
    if salt.is_some() {
        return Err(invalid("a custom salt is supported only for sha512 and sha256"));
    }
    let mut salt = [0; 16];
    lookup_context()?.random(&mut salt).map_err(invalid)?;
    let parts = bcrypt::hash_with_salt(password, cost.unwrap_or(BCRYPT_COST_DEFAULT), salt);
    parts
        .map(|parts| parts.format_for_version(bcrypt::Version::TwoB))
        .map_err(|error| invalid(error.to_string()))
}

/// Returns a random string from the password hash alphabet.
pub(in crate::template) fn random_salt(length: usize) -> Result<String, Error> {
    let mut bytes = vec![0; length];
    lookup_context()?.random(&mut bytes).map_err(invalid)?;
    let letter =
        |byte: u8| CRYPT_ALPHABET.get(usize::from(byte % 64)).copied().map_or('.', char::from);
    Ok(bytes.into_iter().map(letter).collect())
}

pub(in crate::template) fn crypt(
    password: &str,
    kind: &str,
    salt: &str,
    rounds: Option<u32>,
) -> Result<String, Error> {
    let default_rounds = if kind.starts_with("sha512") { 656_000 } else { 535_000 };
    let rounds = rounds.unwrap_or(default_rounds);
    let params = sha_crypt::Params::new(rounds)
        .map_err(|_| invalid("`rounds` must be from 1000 to 999999999"))?;
    let (password, bytes) = (password.as_bytes(), salt.as_bytes());
    let (id, digits) = match kind {
        "sha512" | "sha512_crypt" => {
            let hash = sha_crypt::sha512_crypt(password, bytes, params);
            // Byte triples whose indexes advance by 22, followed by the last byte.
            (
                6,
                encode_crypt_base64(&hash, 21, |n| {
                    [n * 22 % 63, (n * 22 + 21) % 63, (n * 22 + 42) % 63]
                }),
            )
        }
        "sha256" | "sha256_crypt" => {
            let hash = sha_crypt::sha256_crypt(password, bytes, params);
            (
                5,
                encode_crypt_base64(&hash, 10, |n| {
                    [n * 21 % 30, (n * 21 + 10) % 30, (n * 21 + 20) % 30]
                }),
            )
        }
        other => {
            return Err(invalid(format!("unknown password hash `{other}`; use sha512 or sha256")));
        }
    };
    let rounds_field =
        if rounds == IMPLICIT_ROUNDS { String::new() } else { format!("rounds={rounds}$") };
    Ok(format!("${id}${rounds_field}{salt}${digits}"))
}

/// Encodes a hash in the crypt alphabet: groups of three bytes at the indexes from `order`, then
/// the remaining bytes.
fn encode_crypt_base64(hash: &[u8], groups: usize, order: impl Fn(usize) -> [usize; 3]) -> String {
    let byte = |index: usize| hash.get(index).copied().map_or(0, u32::from);
    let mut out = String::new();
    let mut put = |mut bits: u32, letters: usize| {
        for _ in 0..letters {
            out.extend(CRYPT_ALPHABET.get((bits & 63) as usize).copied().map(char::from));
            bits >>= 6;
        }
    };
    for [a, b, c] in (0..groups).map(order) {
        put(byte(a) << 16 | byte(b) << 8 | byte(c), 4);
    }
    match hash.len() {
        32 => put(byte(31) << 8 | byte(30), 3),
        _ => put(byte(63), 2),
    }
    out
}

fn vault_encrypt(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let plain = Secret::new(text_of(value)?);
    let password = Secret::new(args.required_text("secret")?);
    let salt = args.text("salt")?;
    let label = args.text("vault_id")?.filter(|label| label != "filter_default");
    args.flag("wrap_object", false)?;
    args.text("vaultid")?;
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
