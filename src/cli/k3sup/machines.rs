//! Reads the lists of machines that `plan` takes.

use std::path::Path;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::{self, Node, SourceDiagnostic, SourcePosition, did_you_mean};
use k3sup_rs_ops::inventory_source::failure;

use crate::cli::output;

const KEYS: [&str; 2] = ["hostname", "ip"];

const EXAMPLE: &str = r#"write a list such as [{"hostname": "node-1", "ip": "192.168.0.101"}]"#;

/// The longest part of a name between dots.
const LABEL_CHARS_MAX: usize = 63;

/// A machine in a list.
pub(super) struct Machine {
    /// The node's name.
    pub(super) name: Field,
    /// The address to connect to.
    pub(super) address: Field,
}

/// A value and its position.
pub(super) struct Field {
    pub(super) text: String,
    position: SourcePosition,
}

/// Reads the machines in the file at `path`.
pub(super) fn read(path: &Path) -> Result<Vec<Machine>, Failure> {
    let name = path.display().to_string();
    let bytes = std::fs::read(path).map_err(|error| {
        Failure::new(ExitCode::BadInput, format!("cannot read {name}: {error}"))
    })?;
    let document = yaml::parse_bytes(&name, &bytes).map_err(|errors| failure(&errors))?;
    let root = document.root();
    let machines = root
        .as_seq()
        .ok_or_else(|| root.finding("expected a list of machines").hint(EXAMPLE))
        .and_then(|items| items.iter().map(machine).collect());
    machines.map_err(|error| failure(&[error]))
}

fn machine(node: &Node) -> Result<Machine, SourceDiagnostic> {
    for entry in node.expect_map("a machine").map_err(|error| error.hint(EXAMPLE))? {
        if !KEYS.contains(&&*entry.key) {
            let mut warning = entry.key_mark.finding(format!("`{}` is ignored", entry.key));
            if let Some(meant) = did_you_mean(&entry.key.to_lowercase(), KEYS) {
                warning = warning.hint(format!("did you mean `{meant}`?"));
            }
            output::error(&format!("warning: {}", yaml::report(&[warning])));
        }
    }
    let field = |key: &str| match node.get(key).filter(|value| !value.is_null()) {
        None => Ok(None),
        Some(value) => match value.as_str() {
            Some("") => Ok(None),
            Some(text) => Ok(Some(Field { text: text.to_owned(), position: value.mark.clone() })),
            None => Err(value.finding(format!("`{key}` must be a string"))),
        },
    };
    let address = field("ip")?.ok_or_else(|| node.finding("`ip` is missing").hint(EXAMPLE))?;
    let derived = || Field { text: node_name(&address.text), position: address.position.clone() };
    Ok(Machine { name: field("hostname")?.unwrap_or_else(derived), address })
}

/// Refuses invalid and repeated names and addresses.
pub(super) fn check(machines: &[Machine]) -> Result<(), Failure> {
    let mut errors = Vec::new();
    for (index, Machine { name, address }) in machines.iter().enumerate() {
        let valid_name = node_name(&name.text);
        if valid_name != name.text {
            let message = format!(
                "`{}` is not a valid node name: use lower-case letters, digits, `-` and `.`",
                name.text
            );
            errors.push(name.position.finding(message).hint(format!("write `{valid_name}`")));
        }
        let is_address_char =
            |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if address.text.parse::<std::net::IpAddr>().is_err()
            && !address.text.chars().all(is_address_char)
        {
            let message = format!("`{}` is not an IP address or a host name", address.text);
            errors.push(address.position.finding(message));
        }
        let earlier = || machines.iter().take(index);
        let repeated = [
            ("name", name, earlier().map(|it| &it.name).find(|it| it.text == name.text)),
            (
                "address",
                address,
                earlier().map(|it| &it.address).find(|it| it.text == address.text),
            ),
        ];
        for (kind, Field { text, position }, first) in repeated {
            errors.extend(first.map(|first| {
                position
                    .finding(format!("the {kind} `{text}` is already used at {}", first.position))
                    .hint(format!("each machine needs its own {kind}"))
            }));
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(failure(&errors)) }
}

/// Returns the valid node name that is closest to `text`.
pub(super) fn node_name(text: &str) -> String {
    let label = |label: &str| {
        let letters = label.chars().take(LABEL_CHARS_MAX).map(|letter| {
            if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '-' }
        });
        letters.collect::<String>().trim_matches('-').to_owned()
    };
    let labels: Vec<String> = text.split('.').map(label).filter(|it| !it.is_empty()).collect();
    if labels.is_empty() { "default".to_owned() } else { labels.join(".") }
}
