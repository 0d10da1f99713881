//! The substitutions that systemd makes in `ExecStart=` (systemd.service(5), "Command lines", and
//! systemd.unit(5), "Specifiers").

use std::collections::BTreeMap;

use super::command::CommandLine;

/// Returns the arguments that the process receives for the words of a unit's command line.
///
/// `$NAME` as a word of its own becomes zero or more words; `${NAME}` is replaced in place. An unset variable is
/// empty. A specifier that is not in `specifiers` is left as it is.
pub(super) fn arguments(
    words: &[String],
    specifiers: &[(char, &str)],
    variables: &BTreeMap<String, String>,
) -> Vec<String> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    let expand = |word: &String| match word.strip_prefix('$') {
        Some(name) if !name.is_empty() && !name.starts_with(['{', '$']) => {
            CommandLine::from_arguments(value(name)).arguments()
        }
        _ => vec![expand_variables(&expand_specifiers(word, specifiers), value)],
    };
    words.iter().flat_map(expand).collect()
}

fn expand_specifiers(word: &str, specifiers: &[(char, &str)]) -> String {
    let replace = |part: &str| {
        let substitute = |text: String, (letter, value): &(char, &str)| {
            text.replace(&format!("%{letter}"), value)
        };
        specifiers.iter().fold(part.to_owned(), substitute)
    };
    word.split("%%").map(replace).collect::<Vec<_>>().join("%")
}

fn expand_variables<'a>(word: &str, value: impl Fn(&str) -> &'a str) -> String {
    let replace = |mut rest: &str| {
        let mut text = String::new();
        while let Some((before, after)) = rest.split_once("${")
            && let Some((name, tail)) = after.split_once('}')
        {
            text.extend([before, value(name)]);
            rest = tail;
        }
        text + rest
    };
    word.split("$$").map(replace).collect::<Vec<_>>().join("$")
}
