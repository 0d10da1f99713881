//! Shortens the long messages of Kubernetes that errors and warnings quote. Performs no I/O.
//!
//! Such a message is a chain of wrapped errors. Its start names the object, and its end the cause.

/// The length in bytes above which a message is shortened.
const LENGTH_MAX: usize = 240;

/// The number of bytes that are kept at each end, at most.
const KEPT_LENGTH: usize = 100;

/// The separator of the findings in one line.
const SEPARATOR: &str = "; ";

/// Returns `text` without the middle of each long message of Kubernetes.
pub(crate) fn shorten(text: &str) -> String {
    let line = |line: &str| {
        let parts =
            line.split(SEPARATOR).map(|it| shorten_finding(it).unwrap_or_else(|| it.into()));
        let short = parts.collect::<Vec<_>>().join(SEPARATOR);
        if short == line { short } else { format!("{short} (-v shows the whole message)") }
    };
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// Returns the short form of `finding` if it quotes a long message.
fn shorten_finding(finding: &str) -> Option<String> {
    let mut splits = finding.match_indices(": ").map(|(index, _)| finding.split_at(index));
    let (subject, message) = splits.find(|(subject, _)| ends_with_reason(subject))?;
    if message.len() <= LENGTH_MAX {
        return None;
    }
    // A quoted object is JSON without spaces.
    let mut spaces = message.match_indices([' ', ',']).map(|(index, _)| index);
    let head = message.get(..spaces.clone().take_while(|index| *index <= KEPT_LENGTH).last()?)?;
    let tail = message.get(spaces.find(|index| message.len() - index <= KEPT_LENGTH)?..)?;
    Some(format!("{subject}{head} …{tail}"))
}

/// Returns whether a message of Kubernetes follows `text`, such as after `ErrImagePull`.
fn ends_with_reason(text: &str) -> bool {
    let word = text.rsplit(|it: char| !it.is_ascii_alphabetic()).next().unwrap_or_default();
    let has_prefix = |prefix: &str| {
        word.strip_prefix(prefix).is_some_and(|rest| rest.starts_with(char::is_uppercase))
    };
    let has_suffix = |suffix: &str| word.len() > suffix.len() && word.ends_with(suffix);
    ["Err", "Failed"].into_iter().any(has_prefix)
        || ["BackOff", "ContainerError", "ConfigError", "StartError"].into_iter().any(has_suffix)
        || ["probe failed", "denied the request", "Invalid value"]
            .iter()
            .any(|it| text.ends_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_middle_of_a_long_message_of_kubernetes_is_dropped() {
        let chain = "failed to resolve reference «web»: ".repeat(10);
        let long = format!("web has no ready pod (ErrImagePull: pull web: {chain}no such host)");
        let short = shorten(&format!("not everything serves\n{long}; db is starting"));
        let start = "not everything serves\nweb has no ready pod (ErrImagePull: pull web: ";
        let end = "no such host); db is starting (-v shows the whole message)";
        assert!(short.starts_with(start) && short.ends_with(end), "{short}");
        assert!(short.contains(" … ") && short.len() < long.len(), "{short}");
        let immutable =
            shorten(&format!("spec.template: Invalid value: {chain}field is immutable"));
        assert!(
            immutable.contains(" … ") && immutable.contains("field is immutable"),
            "{immutable}"
        );
        for kept in [format!("server1: {chain}"), "web: ErrImagePull: not found\n".to_owned()] {
            assert_eq!(shorten(&kept), kept);
        }
    }
}
