//! Parsers for the values of options.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use k3sup_rs_core::duration;

/// Parses a number of seconds, or a duration such as `2m`.
pub(in crate::cli) fn seconds<T: TryFrom<u64>>(text: &str) -> Result<T, &'static str> {
    let with_unit = duration::parse(text).ok().filter(|duration| duration.subsec_nanos() == 0);
    let seconds = text.parse().ok().or(with_unit.map(|duration| duration.as_secs()));
    let seconds = seconds.ok_or("expected whole seconds, such as 90, 90s or 1m30s")?;
    T::try_from(seconds).map_err(|_| "the duration is too long")
}

/// Returns a parser for the path of a directory that must exist.
pub(in crate::cli) fn existing_directory() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new()
        .try_map(|path| if path.is_dir() { Ok(path) } else { Err("there is no such directory") })
}

/// Parses the name of a cluster.
pub(in crate::cli) fn cluster_name(text: &str) -> Result<String, &'static str> {
    let is_label = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    (is_label && !text.is_empty()).then(|| text.to_owned()).ok_or("not the name of a cluster")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn seconds_may_have_units() {
        assert_eq!(["90", "90s", "1.5m"].map(seconds::<u8>), [Ok(90); 3]);
        for text in ["", "-1", "500ms", "soon", "1h"] {
            assert!(seconds::<u8>(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_misspelt_directory_of_overrides_is_refused() {
        let parses = |dir| Cli::try_parse_from(["k3sup-rs", "up", "--playbook-dir", dir]).is_ok();
        assert_eq!(["playbooks", "playboks", "Cargo.toml"].map(parses), [true, false, false]);
    }
}
