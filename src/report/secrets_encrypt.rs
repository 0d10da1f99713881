//! Renders the encryption state of a cluster's Secrets.

use k3sup_rs_ops::secrets_encrypt::EncryptionReport;

/// Describes `report` and the next step. `inventory` is quoted for a shell.
pub(crate) fn text(report: &EncryptionReport, inventory: &str) -> String {
    let state = &report.state;
    let command = |name: &str| format!("k3sup-rs secrets-encrypt {name} -i {inventory}");
    if state.enable != Some(true) {
        let key_note = if state.enable.is_some() { " A key exists." } else { "" };
        return format!(
            "Secrets are stored as they are, not encrypted.{key_note}\nTo encrypt them: {}",
            command("enable")
        );
    }
    let key = format!("{}, stage {}", state.active_key, state.stage);
    let summary = match report.plain_secrets {
        Some(0) => format!("Secrets are encrypted: {key}"),
        Some(count) => format!("New Secrets get the key {key}\nStored in plain text: {count}"),
        None => format!("New Secrets get the key {key}\nThe stored ones could not be inspected."),
    };
    if let Some(error) = &report.reencryption_error {
        return format!(
            "{summary}\nK3s has given up the re-encryption: {error}\nDo not restart a server. To complete \
             it, see \"Failed key rotations on K3s\" in docs/reference/credentials.md."
        );
    }
    let advice = match state.stage.as_str() {
        "partly_encrypted" => format!("To encrypt them: {}", command("enable")),
        "reencrypt_active" => format!(
            "K3s is re-encrypting Secrets: do not restart a server.\nTo wait for it and load the \
             new key everywhere: {}",
            command("rotate-keys")
        ),
        "rotating" => {
            format!("A key rotation is unfinished.\nTo complete it: {}", command("rotate-keys"))
        }
        _ if state.same_keys => "All servers have the same keys.".to_owned(),
        _ => format!(
            "The servers have different keys: {}\nTo fix this: {}",
            state.difference,
            command("rotate-keys")
        ),
    };
    format!("{summary}\n{advice}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENABLED: &str =
        "{\"stage\":\"reencrypt_finished\",\"activekey\":\"AES-CBC aescbckey\",\"enable\":true";

    fn render(json: &str, plain_secrets: Option<usize>) -> String {
        let mut report = EncryptionReport::default();
        (report.state, report.plain_secrets) = (serde_json::from_str(json).unwrap(), plain_secrets);
        text(&report, "i.yaml")
    }

    #[test]
    fn each_state_suggests_the_next_step() {
        let render = |json: &str| render(json, Some(0));
        assert!(render("{\"stage\":\"\",\"activekey\":\"\"}").contains("enable -i i.yaml"));
        assert!(render("{\"stage\":\"start\",\"enable\":false}").contains("A key exists."));
        assert!(render(&format!("{ENABLED},\"hashmatch\":true}}")).ends_with("the same keys."));
        let active = render("{\"stage\":\"reencrypt_active\",\"enable\":true}");
        assert!(active.contains("do not restart a server"), "{active}");
        let differ = render(&format!("{ENABLED},\"hasherror\":\"hash does not match on s2\"}}"));
        assert!(differ.contains("s2") && differ.contains("rotate-keys -i i.yaml"), "{differ}");
    }

    #[test]
    fn a_failed_reencryption_is_not_called_running() {
        let mut report = EncryptionReport::default();
        report.state =
            serde_json::from_str(r#"{"stage":"reencrypt_active","enable":true}"#).unwrap();
        report.reencryption_error = Some("denied".to_owned());
        assert!(text(&report, "i.yaml").contains("has given up the re-encryption: denied"));
    }

    #[test]
    fn secrets_are_called_encrypted_only_if_no_stored_one_is_plain() {
        let json = format!("{ENABLED},\"hashmatch\":true}}");
        let says_so = |plain| render(&json, plain).contains("Secrets are encrypted");
        assert_eq!([Some(0), Some(2), None].map(says_so), [true, false, false]);
    }
}
