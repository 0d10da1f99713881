//! Renders the encryption state of a cluster's Secrets.

use crate::ops::secrets_encrypt::EncryptionState;

/// Describes `state` and the next step. `inventory` is quoted for a shell.
pub(crate) fn text(state: &EncryptionState, inventory: &str) -> String {
    if state.enable != Some(true) {
        let begun = if state.enable.is_some() { " A key exists." } else { "" };
        return format!(
            "Secrets are stored as they are, not encrypted.{begun}\nTo encrypt them: \
                 k3sup-rs secrets-encrypt enable -i {inventory}"
        );
    }
    let key = format!("Secrets are encrypted: {}, stage {}", state.active_key, state.stage);
    if state.stage == "reencrypt_active" {
        return format!(
            "{key}\nK3s is re-encrypting Secrets: do not restart a server.\nTo wait for it and load the \
             new key everywhere: k3sup-rs secrets-encrypt rotate-keys -i {inventory}"
        );
    }
    if state.same_keys {
        return format!("{key}\nAll servers have the same keys.");
    }
    format!(
        "{key}\nThe servers have different keys: {}\nTo fix this: k3sup-rs \
             secrets-encrypt rotate-keys -i {inventory}",
        state.difference
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_k3s_says_is_told_with_what_to_do() {
        let told = |json: &str| text(&serde_json::from_str(json).unwrap(), "i.yaml");
        assert!(told("{\"stage\":\"\",\"activekey\":\"\"}").contains("enable -i i.yaml"));
        assert!(told("{\"stage\":\"start\",\"enable\":false}").contains("A key exists."));
        let on =
            "{\"stage\":\"reencrypt_finished\",\"activekey\":\"AES-CBC aescbckey\",\"enable\":true";
        assert!(told(&format!("{on},\"hashmatch\":true}}")).ends_with("the same keys."));
        let active = told("{\"stage\":\"reencrypt_active\",\"enable\":true}");
        assert!(active.contains("do not restart a server"), "{active}");
        let differ = told(&format!("{on},\"hasherror\":\"hash does not match on s2\"}}"));
        assert!(differ.contains("s2") && differ.contains("rotate-keys -i i.yaml"), "{differ}");
    }
}
