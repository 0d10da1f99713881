//! The table of Ansible's settings.

use std::sync::LazyLock;

/// The prefix of Ansible's environment variables.
pub(super) const VARIABLE_PREFIX: &str = "ANSIBLE_";

/// The text of the table.
pub(super) const TABLE: &str = include_str!("settings.txt");

/// All settings.
pub(super) static SETTINGS: LazyLock<Vec<SettingSpec>> =
    LazyLock::new(|| TABLE.lines().filter_map(parse_row).collect());

/// A row of the table.
pub(super) struct SettingSpec {
    pub(super) name: &'static str,
    pub(super) treatment: Treatment,
    /// The supported values. If there are none, `treatment` alone decides.
    pub(super) choices: Vec<&'static str>,
    pub(super) kind: Kind,
    /// The sections and keys in `ansible.cfg`.
    pub(super) keys: Vec<(&'static str, &'static str)>,
    /// The environment variables, without [`VARIABLE_PREFIX`].
    pub(super) variables: Vec<&'static str>,
    pub(super) default: &'static str,
}

/// The effect of changing a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    /// The setting is honoured.
    Used,
    /// The run is refused, because ignoring the setting could change the outcome on hosts.
    Fixed,
    /// A warning names the setting, which only tunes Ansible's own machinery or output.
    Ignored,
}

/// The type of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bool,
    /// A number that is not negative.
    Integer,
    Text,
    /// The name of a plugin, with or without its collection.
    Plugin,
    /// Comma-separated items.
    List,
    Path,
    /// Paths with this separator.
    Paths(char),
}

/// Returns the setting `name`.
pub(super) fn find(name: &str) -> Option<&'static SettingSpec> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

fn parse_row(line: &'static str) -> Option<SettingSpec> {
    let mut rest = Some(line).filter(|line| !line.starts_with('#'))?;
    let [name, treatment, kind, keys, variables] = [(); 5].map(|()| {
        let (column, after) = rest.split_once(' ').unwrap_or((rest, ""));
        rest = after.trim_start();
        column
    });
    let items = |text: &'static str| text.split(',').filter(|item| !matches!(*item, "" | "-"));
    let (treatment, choices) = treatment.split_once('=').unwrap_or((treatment, ""));
    Some(SettingSpec {
        name,
        treatment: match treatment {
            "used" => Treatment::Used,
            "fixed" => Treatment::Fixed,
            "ignored" => Treatment::Ignored,
            _ => return None,
        },
        choices: items(choices).collect(),
        kind: match kind {
            "bool" => Kind::Bool,
            "int" => Kind::Integer,
            "text" => Kind::Text,
            "plugin" => Kind::Plugin,
            "list" => Kind::List,
            "path" => Kind::Path,
            "path:" => Kind::Paths(':'),
            "path," => Kind::Paths(','),
            _ => return None,
        },
        keys: items(keys).filter_map(|key| key.split_once('.')).collect(),
        variables: items(variables).collect(),
        default: rest,
    })
}
