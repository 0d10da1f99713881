//! Parses the K3s command line of a unit or an init script, and removes individual flags from it.

use std::ops::Range;

use crate::k3s::flags::{FLAGS, K3sFlagType, find};

/// An unquoted word and its byte range in the source text.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ShellWord {
    text: String,
    range: Range<usize>,
}

/// A flag, its value, and the range of words that it occupies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Flag {
    pub(super) name: String,
    pub(super) value: String,
    words: Range<usize>,
}

/// A command line and the source text that contains it.
#[derive(Clone, Debug)]
pub(super) struct CommandLine<'a> {
    text: &'a str,
    words: Vec<ShellWord>,
    /// The index of the first flag, after the program and its subcommand.
    first_flag_index: usize,
}

impl<'a> CommandLine<'a> {
    /// Parses the last command line of a unit or drop-in. Returns `None` if there is none, and an
    /// empty command if the file resets an earlier `ExecStart=`.
    pub(super) fn from_unit(text: &'a str) -> Option<Self> {
        let range = assignment_ranges(text, "ExecStart=").pop()?;
        Some(Self { text, words: words(text, range), first_flag_index: 2 })
    }

    /// Parses the command line of an OpenRC script: `command` and `command_args`, up to the output
    /// redirection.
    pub(super) fn from_script(text: &'a str) -> Option<Self> {
        let value = |name: &str| {
            let start = text.find(&format!("\n{name}=\""))? + name.len() + 3;
            let end = closing_quote(text.get(start..)?)?;
            Some(words(text, start..start + end))
        };
        let arguments = value("command_args").unwrap_or_default();
        let is_redirection = |word: &ShellWord| word.text.starts_with(['>', '<']);
        let mut words = value("command")?;
        words.extend(arguments.into_iter().take_while(|word| !is_redirection(word)));
        Some(Self { text, words, first_flag_index: 2 })
    }

    /// Parses bare arguments, as a user types them.
    pub(super) fn from_arguments(text: &'a str) -> Self {
        Self { text, words: words(text, 0..text.len()), first_flag_index: 0 }
    }

    /// Wraps arguments that are already split into words.
    pub(super) fn from_words(arguments: &[String]) -> Self {
        let word = |text: &String| ShellWord { text: text.clone(), range: 0..0 };
        Self { text: "", words: arguments.iter().map(word).collect(), first_flag_index: 0 }
    }

    /// Returns the words after the program and its subcommand.
    pub(super) fn arguments(&self) -> Vec<String> {
        self.words.iter().skip(self.first_flag_index).map(|word| word.text.clone()).collect()
    }

    /// Returns all words except the flags of these names and their values.
    pub(super) fn words_without(&self, names: &[&str]) -> Vec<String> {
        let mut removed = self.flags();
        removed.retain(|flag| names.contains(&flag.name.as_str()));
        let is_kept = |index: &usize| !removed.iter().any(|flag| flag.words.contains(index));
        let words = self.words.iter().enumerate().filter(|(index, _)| is_kept(index));
        words.map(|(_, word)| word.text.clone()).collect()
    }

    /// Returns the program, without systemd's special prefixes (systemd.service(5)).
    pub(super) fn program(&self) -> &str {
        let first = self.words.first().map_or_default(|word| word.text.as_str());
        first.trim_start_matches(['-', '@', ':', '+', '!'])
    }

    pub(super) fn subcommand(&self) -> &str {
        self.words.get(1).map_or_default(|word| word.text.as_str())
    }

    /// Returns the words that are `NAME=value` assignments, as in `Environment=`.
    pub(super) fn pairs(&self) -> Vec<(String, String)> {
        let pair = |word: &ShellWord| {
            word.text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        self.words.iter().filter_map(pair).collect()
    }

    /// Returns the flags under their current names, in order. Other words are skipped.
    pub(super) fn flags(&self) -> Vec<Flag> {
        let mut flags = Vec::new();
        let mut index = self.first_flag_index;
        while let Some(word) = self.words.get(index) {
            let first = index;
            index += 1;
            let Some(name) = word.text.strip_prefix('-') else { continue };
            let name = name.trim_prefix('-');
            let (name, inline_value) =
                name.split_once('=').map_or((name, None), |(a, b)| (a, Some(b)));
            let name =
                FLAGS.iter().find(|flag| flag.alias == Some(name)).map_or(name, |flag| flag.name);
            let value = match (inline_value, self.words.get(index)) {
                (Some(value), _) => value.to_owned(),
                (None, Some(next)) if takes_value(name, &next.text) => {
                    index += 1;
                    next.text.clone()
                }
                _ => "true".to_owned(),
            };
            flags.push(Flag { name: name.to_owned(), value, words: first..index });
        }
        flags
    }

    /// Returns the source text without the flags that match `is_unwanted`. Everything else is
    /// preserved verbatim.
    fn without(&self, is_unwanted: impl Fn(&str) -> bool) -> String {
        let mut output = String::new();
        let mut from = 0;
        for flag in self.flags().into_iter().filter(|flag| is_unwanted(&flag.name)) {
            let before = flag.words.start.checked_sub(1).and_then(|index| self.words.get(index));
            let last = flag.words.end.checked_sub(1).and_then(|index| self.words.get(index));
            let (Some(before), Some(last)) = (before, last) else { continue };
            // Also remove the preceding whitespace, so that the next word takes the flag's
            // position.
            output.push_str(self.text.get(from..before.range.end.max(from)).unwrap_or_default());
            from = last.range.end;
        }
        output.push_str(self.text.get(from..).unwrap_or_default());
        output
    }
}

/// Returns whether `next` is the value of the flag `name`. A newer K3s may have switches that are
/// not in the table, so a long flag counts as a value only after a pass-through flag such as
/// `--kubelet-arg`.
fn takes_value(name: &str, next: &str) -> bool {
    find(name).is_none_or(|flag| flag.value_type != K3sFlagType::Switch)
        && (!next.starts_with("--") || name.ends_with("-arg"))
}

/// Returns the words in `arguments` that are neither a flag nor a flag's value.
pub fn stray_words(arguments: &str) -> Vec<String> {
    let command = CommandLine::from_arguments(arguments);
    let flags = command.flags();
    let names: Vec<&str> = flags.iter().map(|flag| flag.name.as_str()).collect();
    command.words_without(&names)
}

/// Returns the text of a unit or an init script with the named flags removed from its command line.
pub fn without_flags(text: &str, names: &[String]) -> String {
    let command = if text.starts_with("#!") {
        CommandLine::from_script(text)
    } else {
        CommandLine::from_unit(text)
    };
    match command {
        Some(command) => command.without(|name| names.iter().any(|unwanted| unwanted == name)),
        None => text.to_owned(),
    }
}

/// Returns the byte ranges of the values that a unit assigns to `key`, which must end with `=`. A
/// trailing `\` continues the line.
pub(super) fn assignment_ranges(text: &str, key: &str) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    let mut pending_start: Option<usize> = None;
    let mut offset = 0;
    for line in text.split_inclusive('\n') {
        let end = offset + line.len();
        let continues = line.trim_end().ends_with('\\');
        let indent = line.len() - line.trim_start().len();
        let start = pending_start
            .or_else(|| line.trim_start().starts_with(key).then_some(offset + indent + key.len()));
        pending_start = start.filter(|_| continues);
        if let (Some(start), None) = (start, pending_start) {
            ranges.push(start..end);
        }
        offset = end;
    }
    ranges.extend(pending_start.map(|start| start..offset));
    ranges
}

/// Returns the index of the closing double quote.
fn closing_quote(text: &str) -> Option<usize> {
    let mut escaped = false;
    text.char_indices().find_map(|(index, letter)| {
        let ends = letter == '"' && !escaped;
        escaped = letter == '\\' && !escaped;
        ends.then_some(index)
    })
}

/// Splits a part of `text` into words, with shell rules for quotes and backslashes.
fn words(text: &str, part: Range<usize>) -> Vec<ShellWord> {
    let mut words = Vec::new();
    let mut current_word: Option<ShellWord> = None;
    let mut quote = None;
    let offset = part.start;
    let mut letters = text.get(part).unwrap_or_default().char_indices().peekable();
    while let Some((position, letter)) = letters.next() {
        let position = offset + position;
        let mut end = position + letter.len_utf8();
        let added = match (letter, quote) {
            ('\\', None | Some('"')) => match letters.next() {
                // A line continuation.
                Some((_, '\n')) if quote.is_none() => {
                    words.extend(current_word.take());
                    continue;
                }
                Some((_, '\n')) | None => continue,
                Some((_, escaped)) => {
                    end += escaped.len_utf8();
                    Some(escaped)
                }
            },
            ('\'' | '"', None) => {
                quote = Some(letter);
                None
            }
            (_, Some(open_quote)) if open_quote == letter => {
                quote = None;
                None
            }
            (_, None) if letter.is_whitespace() => {
                words.extend(current_word.take());
                continue;
            }
            _ => Some(letter),
        };
        let word = current_word
            .get_or_insert_with(|| ShellWord { text: String::new(), range: position..end });
        word.text.extend(added);
        word.range.end = end;
    }
    words.extend(current_word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: &str = "[Service]\nType=notify\nExecStart=/usr/local/bin/k3s \\\n    server \\\n\t'--cluster-init' \\\n\t'--tls-san' \\\n\t'api.example.com' \\\n\t'--node-label=a=b c' \\\n\t'-t' \\\n\t'it'\\''s' \\\n\nRestart=always\n";

    fn flags(command: &CommandLine<'_>) -> Vec<(String, String)> {
        command.flags().into_iter().map(|flag| (flag.name, flag.value)).collect()
    }

    fn owned(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect()
    }

    #[test]
    fn the_flags_of_an_installers_unit_are_read() {
        let command = CommandLine::from_unit(UNIT).unwrap();
        assert_eq!((command.program(), command.subcommand()), ("/usr/local/bin/k3s", "server"));
        let expected = [
            ("cluster-init", "true"),
            ("tls-san", "api.example.com"),
            ("node-label", "a=b c"),
            ("token", "it's"),
        ];
        assert_eq!(flags(&command), owned(&expected));
    }

    #[test]
    fn removing_a_flag_preserves_the_rest() {
        let names = ["tls-san".to_owned(), "cluster-init".to_owned()];
        let expected = UNIT
            .replace("\t'--cluster-init' \\\n", "")
            .replace("\t'--tls-san' \\\n\t'api.example.com' \\\n", "");
        assert_eq!(without_flags(UNIT, &names), expected);
        assert_eq!(without_flags(UNIT, &["debug".to_owned()]), UNIT);
        let one_line = "ExecStart=/k3s server --debug --flannel-backend=none\n";
        let less = without_flags(one_line, &["flannel-backend".to_owned()]);
        assert_eq!(less, "ExecStart=/k3s server --debug\n");
    }

    #[test]
    fn an_openrc_script_has_its_command_in_two_places() {
        let script = "#!/sbin/openrc-run\n\nname=k3s\ncommand=\"/usr/local/bin/k3s\"\ncommand_args=\"server \\\n\t'--node-label' \\\n\t'a=b' \\\n    >>/var/log/k3s.log 2>&1\"\n\noutput_log=/var/log/k3s.log\n";
        let command = CommandLine::from_script(script).unwrap();
        assert_eq!((command.program(), command.subcommand()), ("/usr/local/bin/k3s", "server"));
        assert_eq!(flags(&command), owned(&[("node-label", "a=b")]));
        let less = without_flags(script, &["node-label".to_owned()]);
        assert_eq!(less, script.replace("\t'--node-label' \\\n\t'a=b' \\\n", ""));
    }

    #[test]
    fn last_assignment_wins_and_an_empty_one_resets() {
        let text = "ExecStart=\n  ExecStart=-/opt/k3s agent -v 2\n";
        let command = CommandLine::from_unit(text).unwrap();
        assert_eq!((command.program(), command.subcommand()), ("/opt/k3s", "agent"));
        assert_eq!(flags(&command), owned(&[("v", "2")]));
        assert_eq!(CommandLine::from_unit("ExecStart=\n").unwrap().program(), "");
        assert!(CommandLine::from_unit("[Service]\nRestart=no\n").is_none());
    }
}
