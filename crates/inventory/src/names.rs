//! Validates names. Names used in paths, units and host names are validated instead of escaped.

/// Returns the reason that `name` is not a valid host name, or `None` if it is valid.
pub(super) fn host_name_problem(name: &str) -> Option<&'static str> {
    if name.is_empty() {
        return Some("it is empty");
    }
    if name.len() > 253 {
        return Some("it is longer than 253 characters");
    }
    if name.parse::<std::net::Ipv6Addr>().is_ok() {
        return None;
    }
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_')) {
        return Some("only letters, digits, `-`, `.` and `_` are allowed");
    }
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') {
        return Some("it must start with a letter or a digit");
    }
    None
}

/// Returns the reason that `name` is not a valid node name, or `None` if it is valid. Kubernetes
/// requires lower-case RFC 1123 labels joined by dots.
pub(super) fn node_name_problem(name: &str) -> Option<&'static str> {
    if name.len() > 253 || name.split('.').any(|label| label.len() > 63) {
        return Some("a label is longer than 63 characters or the name longer than 253");
    }
    if name.chars().any(|c| c.is_ascii_uppercase()) {
        return Some("it must be in lower case");
    }
    let is_valid_label = |label: &str| {
        !label.is_empty()
            && label.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if name.split('.').all(is_valid_label) {
        None
    } else {
        Some("only lower-case letters, digits and `-` between them are allowed (RFC 1123)")
    }
}

/// Returns the reason that `name` is not a valid group name, or `None` if it is valid. Ansible
/// accepts almost any name, but names that a host pattern cannot express are rejected here.
pub(super) fn group_name_problem(name: &str) -> Option<&'static str> {
    if name.is_empty() {
        return Some("it is empty");
    }
    if name.chars().any(|c| c.is_whitespace() || c.is_control() || ":,[]!&/".contains(c)) {
        return Some("whitespace and the characters `:,[]!&/` are not allowed");
    }
    None
}

/// Returns whether `name` is a valid variable name in templates.
pub(super) fn is_variable_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Returns whether `text` can be a host name or an IP address.
pub(super) fn is_address(text: &str) -> bool {
    is_plain_word(text)
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | ':' | '-' | '_' | '%'))
}

/// Returns whether `text` is safe as a user name: it has no whitespace or control characters and
/// does not look like an option.
pub(super) fn is_plain_word(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= 253
        && !text.starts_with('-')
        && text
            .chars()
            .all(|c| !c.is_control() && !c.is_whitespace() && !"'\"`$;&|<>()\\/".contains(c))
}
