//! File modes: octal, symbolic as in chmod(1), or preserved from the source.

use serde::{Deserialize, Deserializer, de};
use serde_json::Value as Json;

/// The umask of the programs that the executor runs.
const UMASK: u32 = 0o022;

/// The argument `mode`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// `"0644"`, or a number that YAML read as octal.
    Bits(u32),
    /// A symbolic mode such as `u=rwX,go=rX`.
    Symbolic(Vec<ModeClause>),
    /// `preserve`: the mode of the source.
    Preserve,
}

/// One clause of a symbolic mode, such as `u+rw`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ModeClause {
    /// The classes `u`, `g` and `o`. Empty means all of them, subject to the umask.
    classes: String,
    /// The operators (`+`, `-` or `=`), each with the letters that follow it.
    operations: Vec<(char, String)>,
}

impl Mode {
    /// Returns the result of applying this mode to the `current` bits.
    pub(crate) fn apply(&self, current: u32, is_directory: bool) -> u32 {
        match self {
            Self::Bits(bits) => *bits,
            Self::Preserve => current,
            Self::Symbolic(clauses) => clauses
                .iter()
                .fold(current & 0o7777, |bits, clause| clause.apply(bits, is_directory)),
        }
    }
}

impl ModeClause {
    fn parse(text: &str) -> Option<Self> {
        let index = text.find(['+', '-', '='])?;
        let (who, mut rest) = text.split_at(index);
        if !who.chars().all(|c| "ugoa".contains(c)) {
            return None;
        }
        let mut operations = Vec::new();
        while let Some(operator) = rest.chars().next() {
            let letters: String =
                rest.chars().skip(1).take_while(|c| !"+-=".contains(*c)).collect();
            if !letters.chars().all(|c| "rwxXstugo".contains(c)) {
                return None;
            }
            rest = rest.get(1 + letters.len()..).unwrap_or_default();
            operations.push((operator, letters));
        }
        Some(Self { classes: who.replace('a', "ugo"), operations })
    }

    fn apply(&self, mut bits: u32, is_directory: bool) -> u32 {
        let applies_to_all = self.classes.is_empty();
        let who = if applies_to_all { "ugo" } else { &self.classes };
        for (operator, letters) in &self.operations {
            let before = bits;
            for class in who.chars() {
                let mut letter_bits = bits_from_letters(class, letters, before, is_directory);
                if applies_to_all {
                    letter_bits &= !UMASK;
                }
                match operator {
                    '+' => bits |= letter_bits,
                    '-' => bits &= !letter_bits,
                    _ => bits = bits & !class_mask(class) | letter_bits,
                }
            }
        }
        bits
    }
}

/// Returns the shift of the three permission bits of `class` (`u`, `g` or `o`), and the special bit
/// of that class.
fn class_bits(class: char) -> (u32, u32) {
    match class {
        'u' => (6, 0o4000),
        'g' => (3, 0o2000),
        _ => (0, 0o1000),
    }
}

fn class_mask(class: char) -> u32 {
    let (shift, special) = class_bits(class);
    0o7 << shift | special
}

fn bits_from_letters(class: char, letters: &str, before: u32, is_directory: bool) -> u32 {
    let (shift, special) = class_bits(class);
    letters.chars().fold(0, |bits, letter| {
        bits | match letter {
            'r' => 0o4 << shift,
            'w' => 0o2 << shift,
            'x' => 0o1 << shift,
            'X' if is_directory || before & 0o111 != 0 => 0o1 << shift,
            's' if class != 'o' => special,
            't' if class == 'o' => special,
            'u' | 'g' | 'o' => (before >> class_bits(letter).0 & 0o7) << shift,
            _ => 0,
        }
    })
}

/// Guesses whether YAML read `bits` as octal: 01777 was, while 644 was not and would be 01204.
/// Assumes that no real mode gives others a permission that the owner lacks.
fn was_octal(bits: u32) -> bool {
    let (owner, others) = (bits >> 6 & 0o7, bits >> 3 & 0o7 | bits & 0o7);
    owner & 0o4 != 0 && others & !owner == 0
}

impl<'de> Deserialize<'de> for Mode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Json::deserialize(deserializer)?;
        let bits = match &value {
            Json::String(text) if text == "preserve" => return Ok(Self::Preserve),
            Json::String(text) if text.contains(['+', '-', '=']) => {
                let clauses: Option<Vec<ModeClause>> =
                    text.split(',').map(|clause| ModeClause::parse(clause.trim())).collect();
                return clauses.map(Self::Symbolic).ok_or_else(|| {
                    de::Error::custom(format!(
                        "`{text}` is not a valid symbolic mode such as `u=rwX,go=rX`"
                    ))
                });
            }
            Json::String(text) => u32::from_str_radix(text.trim().trim_start_matches("0o"), 8).ok(),
            Json::Number(number) => {
                let bits = number.as_u64().and_then(|bits| u32::try_from(bits).ok());
                bits.filter(|bits| *bits <= 0o777 || was_octal(*bits))
            }
            _ => None,
        };
        bits.filter(|bits| *bits <= 0o7777).map(Self::Bits).ok_or_else(|| {
            de::Error::custom("must be octal permission bits in quotes, for example \"0644\"")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(text: &str) -> Mode {
        Mode::deserialize(Json::from(text)).unwrap()
    }

    #[test]
    fn symbolic_modes_match_chmod() {
        for (text, before, is_directory, after) in [
            ("u=rw,g=r,o=", 0o777, false, 0o640),
            ("u=rwX,g=rX,o=", 0o644, false, 0o640),
            ("u=rwX,g=rX,o=", 0o755, false, 0o750),
            ("u=rwX,g=rX,o=", 0o700, true, 0o750),
            ("+x", 0o644, false, 0o755),
            ("a+w", 0o644, false, 0o666),
            ("g=u,o-rwx", 0o754, false, 0o770),
            ("u+s,g+s,o+t", 0o755, true, 0o7755),
            ("go-w+x", 0o666, false, 0o655),
            ("0750", 0o644, false, 0o750),
            ("preserve", 0o751, false, 0o751),
        ] {
            let got = mode(text).apply(before, is_directory);
            assert_eq!(got, after, "{text} on {before:o}: {got:o}");
        }
        assert!(Mode::deserialize(Json::from("u+q")).is_err());
        for (number, is_mode) in [(0o644, true), (0o1777, true), (0o2775, true), (0o4755, true)]
            .into_iter()
            .chain([600, 640, 644, 700, 755, 775, 777, 1777, 2755].map(|number| (number, false)))
        {
            assert_eq!(Mode::deserialize(Json::from(number)).is_ok(), is_mode, "{number}");
        }
        assert_eq!(mode("o=").apply(0o644, false), 0o640);
    }
}
