//! The `password` lookup, which generates a password once and keeps it in a file.

use std::path::Path;

use minijinja::Error;
use minijinja::value::Value;

use super::files::base_dir;
use super::{LookupCall, LookupOptions};
use crate::filters::{
    HashOptions, PasswordScheme, PythonRandom, expand_home, invalid, is_list, items_of, join,
    normalize, text_of,
};
use crate::limits;
use crate::scope::lookup_context;

pub(super) fn password(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let mut results = Vec::new();
    for term in call.texts()? {
        let mut options = call.options.clone();
        // The path comes first. It may contain spaces, and its first word even `=`.
        let (first, more) = term.split_once(' ').unwrap_or((&term, ""));
        let name = format!("{first} {}", options.set_inline(more)?).trim_end().to_owned();
        if !term.starts_with(&name) {
            return Err(invalid(
                "the `password` lookup takes the path before its `name=value` options",
            ));
        }
        let path = normalize(&join(&base_dir(call.scope), &expand_home(&name)?));
        results.push(Value::from(load_or_create(&path, &options)?));
    }
    call.scope.state.mark_secret();
    Ok(results)
}

/// The content of a password file: `PASSWORD[ salt=SALT[ ident=IDENT]]`.
#[derive(Clone, PartialEq)]
struct StoredPassword {
    plain: String,
    salt: Option<String>,
    ident: Option<String>,
}

impl StoredPassword {
    fn parse(text: &str) -> Self {
        let split = |text: &str, label| match text.rsplit_once(label) {
            Some((before, value)) => (before.to_owned(), Some(value.to_owned())),
            None => (text.to_owned(), None),
        };
        let (plain, rest) = split(text.trim_end(), " salt=");
        let (salt, ident) = rest.map(|rest| split(&rest, " ident=")).unzip();
        Self { plain, salt, ident: ident.flatten() }
    }

    fn to_line(&self) -> String {
        match (&self.salt, &self.ident) {
            (Some(salt), Some(ident)) => format!("{} salt={salt} ident={ident}\n", self.plain),
            (Some(salt), None) => format!("{} salt={salt}\n", self.plain),
            (None, _) => format!("{}\n", self.plain),
        }
    }

    /// Hashes the password, first choosing the salt and the version of bcrypt if it has none yet.
    fn hash(&mut self, scheme: PasswordScheme, ident: Option<&str>) -> Result<String, Error> {
        if ident.is_some() && self.ident.is_some() && ident != self.ident.as_deref() {
            return Err(invalid(
                "the `ident` of the `password` lookup does not match the stored one",
            ));
        }
        let is_bcrypt = scheme == PasswordScheme::Bcrypt;
        if is_bcrypt {
            self.ident = self.ident.take().or_else(|| Some(ident.unwrap_or("2b").to_owned()));
        }
        let salt = self.salt.take().map_or_else(|| scheme.random_salt(None), Ok)?;
        let ident = if is_bcrypt { self.ident.as_deref() } else { ident };
        scheme.hash(&self.plain, HashOptions { salt: self.salt.insert(salt), rounds: None, ident })
    }
}

/// Returns the password in the file `path` or its hash. The file is written only if all options
/// are valid.
fn load_or_create(path: &str, options: &LookupOptions) -> Result<String, Error> {
    let context = lookup_context()?;
    let file = (path != "/dev/null").then_some(Path::new(path));
    let bytes = file.map(|file| context.read(file)).transpose().map_err(invalid)?.flatten();
    let text = bytes.map(String::from_utf8).transpose();
    let text = text.map_err(|_| invalid(format!("{path} is not UTF-8 text")))?;
    let stored = text.as_deref().map(StoredPassword::parse);
    let mut password = match &stored {
        Some(stored) => stored.clone(),
        None => StoredPassword { plain: generate(options)?, salt: None, ident: None },
    };
    let result = match options.text("encrypt")?.filter(|name| !name.is_empty()) {
        Some(name) => {
            password.hash(PasswordScheme::from_name(&name)?, options.text("ident")?.as_deref())?
        }
        None => password.plain.clone(),
    };
    if let Some(file) = file.filter(|_| stored.as_ref() != Some(&password)) {
        context.write(file, &password.to_line()).map_err(invalid)?;
    }
    Ok(result)
}

/// Generates a password. With a `seed`, it is the one that Ansible generates.
fn generate(options: &LookupOptions) -> Result<String, Error> {
    let length =
        usize::try_from(options.integer("length")?.unwrap_or(20)).ok().filter(|it| *it > 0);
    let length = length.ok_or_else(|| invalid("the `length` of a password must be at least 1"))?;
    limits::check_padding(length)?;
    let letters = letters(options.value("chars")?)?;
    let mut random = PythonRandom::new(options.text("seed")?.map(Value::from).as_ref())?;
    (0..length)
        .map(|_| Ok(letters.get(random.below(letters.len())?).copied().unwrap_or_default()))
        .collect()
}

/// Expands the option `chars`: a list of characters and of the names of Python's character sets.
/// In a string, commas separate them, and two commas mean a literal comma.
fn letters(chars: Option<&Value>) -> Result<Vec<char>, Error> {
    let parts: Vec<String> = match chars {
        None => ["ascii_letters", "digits", ".,:-_"].map(str::to_owned).into(),
        Some(list) if is_list(list) => {
            items_of(list)?.iter().map(text_of).collect::<Result<_, _>>()?
        }
        Some(text) => {
            let text = text_of(text)?;
            let comma = text.contains(",,").then_some(",");
            comma.into_iter().chain(text.split(',')).map(str::to_owned).collect()
        }
    };
    let letters: String = parts.iter().map(|part| character_set(part)).collect();
    let letters: Vec<char> =
        letters.chars().filter(|letter| !matches!(letter, '"' | '\'')).collect();
    if letters.is_empty() {
        return Err(invalid("the `chars` of a password must have at least one character"));
    }
    Ok(letters)
}

fn character_set(name: &str) -> String {
    match name {
        "ascii_letters" => ('a'..='z').chain('A'..='Z').collect(),
        "ascii_lowercase" => ('a'..='z').collect(),
        "ascii_uppercase" => ('A'..='Z').collect(),
        "digits" => ('0'..='9').collect(),
        "hexdigits" => ('0'..='9').chain('a'..='f').chain('A'..='F').collect(),
        "octdigits" => ('0'..='7').collect(),
        "punctuation" => (' '..='~').filter(char::is_ascii_punctuation).collect(),
        "whitespace" => " \t\n\r\x0b\x0c".to_owned(),
        "printable" => {
            ["digits", "ascii_letters", "punctuation", "whitespace"].map(character_set).concat()
        }
        literal => literal.to_owned(),
    }
}
