//! Host ranges: `server[1:3]`, `[01:10]`, `[1:10:2]`, `[a:c]`, several in one name.

/// The maximum number of hosts in one inventory.
pub(super) const HOSTS_MAX: usize = 100_000;

/// Expands the ranges in `text` to one or more names, in order.
///
/// The error includes the character offset of the invalid range in `text`.
pub(super) fn expand(text: &str) -> Result<Vec<String>, (String, usize)> {
    let mut names = vec![String::new()];
    let mut rest = text;
    while let Some((before, range)) = rest.split_once('[') {
        let offset = text.len() - range.len() - 1;
        let range_error =
            |reason: &str| (format!("bad range in `{text}`: {reason}"), char_offset(text, offset));
        let (inside, after) = range.split_once(']').ok_or_else(|| range_error("`]` is missing"))?;
        let items = items(inside).map_err(|reason| range_error(&reason))?;
        if names.len().saturating_mul(items.len()) > HOSTS_MAX {
            return Err(range_error(&format!("it expands to more than {HOSTS_MAX} hosts")));
        }
        names = names
            .iter()
            .flat_map(|name| items.iter().map(move |item| format!("{name}{before}{item}")))
            .collect();
        rest = after;
    }
    if let Some(index) = rest.find(']') {
        let offset = text.len() - rest.len() + index;
        return Err((format!("bad range in `{text}`: `[` is missing"), char_offset(text, offset)));
    }
    for name in &mut names {
        name.push_str(rest);
    }
    Ok(names)
}

fn char_offset(text: &str, offset: usize) -> usize {
    text.get(..offset).map_or(0, |before| before.chars().count())
}

/// Expands the text between the brackets of a range.
fn items(inside: &str) -> Result<Vec<String>, String> {
    let parts: Vec<&str> = inside.split(':').collect();
    let (first, last, step) = match parts.as_slice() {
        [first, last] => (*first, *last, "1"),
        [first, last, step] => (*first, *last, *step),
        _ => return Err("expected `first:last` or `first:last:step`".to_owned()),
    };
    let step: usize = match step.parse() {
        Ok(step) if step > 0 => step,
        _ => return Err(format!("the step `{step}` is not a positive number")),
    };
    // As in Ansible, a range without a first number starts at 0.
    let first = if first.is_empty() { "0" } else { first };
    if last.is_empty() {
        return Err("the last item of the range is missing".to_owned());
    }
    match (letter(first), letter(last)) {
        (Some(a), Some(z)) if a.is_ascii_lowercase() == z.is_ascii_lowercase() => {
            if a > z {
                return Err(format!("`{first}` comes after `{last}`"));
            }
            Ok((a..=z).step_by(step).map(String::from).collect())
        }
        (None, None) => expand_numbers(first, last, step),
        _ => Err(format!(
            "`{first}` and `{last}` are not of the same kind: use two numbers, or two letters \
             of the same case"
        )),
    }
}

fn letter(text: &str) -> Option<char> {
    let mut chars = text.chars();
    let letter = chars.next().filter(char::is_ascii_alphabetic)?;
    chars.next().is_none().then_some(letter)
}

fn expand_numbers(first: &str, last: &str, step: usize) -> Result<Vec<String>, String> {
    let number = |text: &str| {
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<usize>()
            .ok()
            .filter(|_| digits)
            .ok_or_else(|| format!("`{text}` is neither a number nor a letter"))
    };
    let (from, to) = (number(first)?, number(last)?);
    let padded = first.len() > 1 && first.starts_with('0');
    if padded && first.len() != last.len() {
        return Err(format!(
            "zero-padded `{first}` and `{last}` must have the same number of digits"
        ));
    }
    if from > to {
        return Err(format!("`{first}` comes after `{last}`"));
    }
    if (to - from) / step >= HOSTS_MAX {
        return Err(format!("it expands to more than {HOSTS_MAX} hosts"));
    }
    let width = if padded { first.len() } else { 0 };
    Ok((from..=to).step_by(step).map(|number| format!("{number:0width$}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_expand_as_in_ansible() {
        let cases = [
            ("web", "web"),
            ("server[1:3]", "server1 server2 server3"),
            ("n[01:03].example", "n01.example n02.example n03.example"),
            ("n[08:11:2]", "n08 n10"),
            ("n[:2]", "n0 n1 n2"),
            ("db-[a:c]", "db-a db-b db-c"),
            ("r[1:2]-[x:y]", "r1-x r1-y r2-x r2-y"),
            ("n[5:5]", "n5"),
        ];
        for (text, expected) in cases {
            assert_eq!(
                expand(text).map(|names| names.join(" ")),
                Ok(expected.to_owned()),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_ranges_report_the_cause() {
        let cases = [
            ("n[3:1]", "`3` comes after `1`", 1),
            ("n[c:a]", "`c` comes after `a`", 1),
            ("n[1:c]", "not of the same kind", 1),
            ("n[1:3", "`]` is missing", 1),
            ("n1:3]", "`[` is missing", 4),
            ("n[1]", "first:last", 1),
            ("n[01:100]", "same number of digits", 1),
            ("n[1:9:0]", "step", 1),
            ("n[1:]", "last item", 1),
            ("n[1:99999999]", "more than 100000", 1),
            ("n[1:99999999999999999999999]", "neither a number", 1),
            ("n[1:500]-[1:500]", "more than 100000", 9),
            ("n[-1:3]", "neither a number", 1),
        ];
        for (text, part, column) in cases {
            let (message, at) = expand(text).expect_err(text);
            assert!(message.contains(part), "{text}: {message}");
            assert_eq!(at, column, "{text}");
        }
    }
}
