//! Recognises the files that SOPS has encrypted, and decrypts them with the user's own `sops`.
//!
//! The ciphertext goes to the program's standard input, and the plaintext stays in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Arc, OnceLock};

use k3sup_rs_core::limits::YAML_BYTES_MAX;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::{self, Document, Entry, Node, SourceDiagnostic, SourcePosition, Value};
use parking_lot::Mutex;
use serde_json::{Map, Value as Json};

use crate::LookupContext;

/// The start of every value that SOPS has encrypted.
pub const CIPHERTEXT_PREFIX: &str = "ENC[AES256_GCM,data:";

/// The problem of a file for which [`has_stray_value`] holds.
pub const STRAY_VALUE: &str = "SOPS has encrypted a value, but the file lacks its key `sops`; keep the value in the file that `sops` has written";

/// The exit codes of `sops` for a file with a damaged value or checksum (`cmd/sops/codes/codes.go`).
const DAMAGED: [i32; 4] = [24, 25, 51, 52];

/// The number of programs that run at once.
const PARALLEL_MAX: usize = 8;

type Decryption = Arc<OnceLock<Result<Secret, String>>>;

/// The results by ciphertext. A command reads its inventory several times, and a key may need a
/// passphrase or a touch for each use.
static DECRYPTIONS: Mutex<BTreeMap<String, Decryption>> = Mutex::new(BTreeMap::new());

/// Returns whether SOPS has encrypted the YAML document `text`, other than for an operator in the cluster.
pub fn is_encrypted(text: &str) -> bool {
    file_type("", text).is_some()
}

/// Returns the type by which `sops` knows the file `name`, if it is encrypted. The `SopsSecret` of
/// sops-secrets-operator does not count, because the cluster decrypts it.
fn file_type(name: &str, text: &str) -> Option<&'static str> {
    if !text.contains(CIPHERTEXT_PREFIX) {
        return None;
    }
    let has_line = |line: &str| text.lines().any(|it| it.trim_end() == line);
    if let Ok(object) = serde_json::from_str::<Map<String, Json>>(text) {
        object.get("sops")?.get("mac")?;
        let is_json = name.rsplit('.').next() == Some("json");
        let is_wrapped = object.len() == 2 && object.get("data").is_some_and(Json::is_string);
        let is_for_operator = object.get("kind").is_some_and(|it| it == "SopsSecret");
        (!is_for_operator).then_some(if is_wrapped && !is_json { "binary" } else { "json" })
    } else if has_line("sops:") {
        (!has_line("kind: SopsSecret")).then_some("yaml")
    } else if has_line("[sops]") {
        Some("ini")
    } else {
        text.lines().any(|line| line.starts_with("sops_mac=")).then_some("dotenv")
    }
}

/// Returns the plaintext of the file `name`, or `None` if SOPS has not encrypted its `text`.
///
/// # Errors
/// Fails if `sops` is not installed, lacks the key, or finds the file damaged.
pub fn decrypt(name: &str, text: &str) -> Result<Option<Secret>, String> {
    let Some(file_type) = file_type(name, text) else { return Ok(None) };
    let decryption = Arc::clone(DECRYPTIONS.lock().entry(text.to_owned()).or_default());
    decryption.get_or_init(|| run(file_type, text)).clone().map(Some)
}

/// Like [`decrypt`]. If that fails and `context` skips the file, the result has its keys and lines, but
/// stand-ins for its values.
///
/// # Errors
/// See [`decrypt`].
pub fn decrypt_in(
    context: Option<&dyn LookupContext>,
    name: &str,
    text: &str,
) -> Result<Option<Secret>, String> {
    decrypt(name, text).or_else(|reason| {
        let skips = context.is_some_and(|it| it.skips(&format!("the encrypted values in {name}")));
        skips.then(|| outline(text)).flatten().map(|text| Some(Secret::new(text))).ok_or(reason)
    })
}

fn outline(text: &str) -> Option<String> {
    let metadata = regex::Regex::new(r"(?m)^sops:\s*\n([ \t].*\n?)*").ok()?;
    let value = regex::Regex::new(r"ENC\[AES256_GCM,[^\]]*,type:(\w+)\]").ok()?;
    let stand_in = |found: &regex::Captures<'_>| match found.get(1).map(|it| it.as_str()) {
        Some("int" | "float") => "1",
        Some("bool") => "false",
        _ => k3sup_rs_core::vault::STAND_IN,
    };
    Some(value.replace_all(&metadata.replace_all(text, ""), stand_in).into_owned())
}

/// Decrypts those of `paths` that are encrypted, in parallel, so that [`decrypt`] finds its results.
pub fn prefetch(paths: &[PathBuf]) {
    let encrypted = paths.iter().filter_map(|path| {
        path.metadata().ok().filter(|it| it.is_file() && it.len() <= YAML_BYTES_MAX as u64)?;
        let name = path.display().to_string();
        let text = yaml::decode(&std::fs::read(path).ok()?).into_owned();
        file_type(&name, &text).map(|_| (name, text))
    });
    let encrypted: Vec<_> = encrypted.collect();
    // The first file may ask for a passphrase, which an agent then keeps for the others.
    let Some(((name, text), others)) = encrypted.split_first() else { return };
    if decrypt(name, text).is_err() {
        return;
    }
    for batch in others.chunks(PARALLEL_MAX) {
        std::thread::scope(|scope| {
            for (name, text) in batch {
                scope.spawn(|| drop(decrypt(name, text)));
            }
        });
    }
}

fn run(file_type: &str, text: &str) -> Result<Secret, String> {
    let mut command = Command::new("sops");
    command.args([
        "--decrypt",
        "--input-type",
        file_type,
        "--output-type",
        file_type,
        "/dev/stdin",
    ]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.spawn().and_then(|mut child| {
        let input = child.stdin.take();
        std::thread::scope(|scope| {
            // The exit status reports a program that has stopped reading.
            scope.spawn(|| input.map(|mut input| input.write_all(text.as_bytes())));
            child.wait_with_output()
        })
    });
    let output = output.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            "SOPS has encrypted this file, but `sops` is not in PATH; install it".to_owned()
        }
        _ => format!("cannot run `sops`: {error}"),
    })?;
    // In this case, the program's own message may quote a value.
    if output.status.code().is_some_and(|code| DAMAGED.contains(&code)) {
        return Err("`sops` cannot decrypt this file, because it was edited without `sops`; undo that edit, and repeat it with `sops edit`".to_owned());
    }
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let reason = errors
            .lines()
            .map(str::trim)
            .find(|line| !line.is_empty())
            .unwrap_or("it gave no reason");
        let advice = if file_type == "yaml" && begins_with_plain_document(text) {
            "encrypt the whole file, or move its other documents into a file of their own"
        } else {
            "run `sops --decrypt` on it for the details, and give it the key, for example in SOPS_AGE_KEY_FILE"
        };
        return Err(format!("`sops` cannot decrypt this file ({reason}); {advice}"));
    }
    String::from_utf8(output.stdout)
        .map(Secret::new)
        .map_err(|_| "what SOPS has encrypted is not UTF-8 text".to_owned())
}

/// Returns whether the first YAML document lacks the metadata, which `sops` reads only from there.
fn begins_with_plain_document(text: &str) -> bool {
    let is_content = |line: &str| !line.trim().is_empty() && !line.starts_with(['#', '-']);
    let first = text.split("\n---").find(|document| document.lines().any(is_content));
    first.is_some_and(|document| document.lines().all(|line| line.trim_end() != "sops:"))
}

/// Splits `decrypted` into the variables that SOPS has left readable in `original`, as with
/// `encrypted_regex`, and the others. Returns `None` if there are no readable ones.
pub fn split(original: &str, decrypted: &Document) -> Option<[Document; 2]> {
    let original = is_encrypted(original).then(|| yaml::parse("", original))?.ok()?;
    let is_readable = |it: &&Entry| !it.value.to_json().to_string().contains(CIPHERTEXT_PREFIX);
    let readable: BTreeSet<&str> =
        original.root().as_map()?.iter().filter(is_readable).map(|it| &*it.key).collect();
    let (root, mut spellings) = (decrypted.root(), BTreeMap::new());
    let entries = root.as_map().filter(|_| !readable.is_empty())?;
    add_spellings(decrypted, root, &mut spellings);
    Some([true, false].map(|wanted| {
        let entries = entries.iter().filter(|it| readable.contains(&*it.key) == wanted);
        let root = Node { value: Value::Map(entries.cloned().collect()), mark: root.mark.clone() };
        Document::from_root(root).with_spellings(spellings.clone())
    }))
}

/// Recursion is bounded by the parser's depth limit.
fn add_spellings(document: &Document, node: &Node, found: &mut BTreeMap<SourcePosition, String>) {
    found.extend(document.spelling(node).map(|text| (node.mark.clone(), text.to_owned())));
    let values = node.as_map().unwrap_or_default().iter().map(|entry| &entry.value);
    for child in values.chain(node.as_seq().unwrap_or_default()) {
        add_spellings(document, child, found);
    }
}

/// Returns whether one of the YAML documents in `text` has an encrypted value, but no metadata to decrypt it.
pub fn has_stray_value(text: &str) -> bool {
    let documents = text.split("\n---").filter(|it| it.contains(CIPHERTEXT_PREFIX));
    let mut documents = documents.filter_map(|it| yaml::parse_partial("", it).0);
    documents.any(|it| !stray_values(it.root()).is_empty())
}

/// Reports the encrypted values below `node`, which lack the metadata to decrypt them. Recursion is
/// bounded by the parser's depth limit.
pub fn stray_values(node: &Node) -> Vec<SourceDiagnostic> {
    match &node.value {
        Value::String(text) if text.starts_with(CIPHERTEXT_PREFIX) => {
            let finding = node
                .mark
                .finding("SOPS has encrypted this value, but the file lacks its key `sops`");
            vec![finding.hint("keep the value in the file that `sops` has written")]
        }
        Value::Seq(items) => items.iter().flat_map(stray_values).collect(),
        // A whole document that is passed on, for example to an operator, stays encrypted.
        Value::Map(entries) if node.get("sops").is_none() => {
            entries.iter().flat_map(|entry| stray_values(&entry.value)).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_first_document_without_metadata_is_blamed() {
        assert!(begins_with_plain_document("a: 1\n---\nb: ENC\nsops:\n  mac: ENC"));
        assert!(!begins_with_plain_document("# Secret\n---\nb: ENC\nsops:\n  mac: ENC\n---\na: 1"));
    }

    #[test]
    fn the_content_gives_the_type_of_an_encrypted_file() {
        for (name, text, expected) in [
            ("a.yml", "a: ENC\r\nsops:\r\n  mac: ENC", Some("yaml")),
            ("a.yml", "kind: SopsSecret\nsops:\n  mac: ENC", None),
            ("a.yml", "object:\n  sops:\n    mac: ENC", None),
            ("a.yml", "sops:\n  version: 3", None),
            ("a.json", r#"{"data": "ENC", "sops": {"mac": "ENC"}}"#, Some("json")),
            ("a.pem", r#"{"data": "ENC", "sops": {"mac": "ENC"}}"#, Some("binary")),
            ("a.env", "A=ENC\nsops_mac=ENC", Some("dotenv")),
            ("a.ini", "[sops]\nmac = ENC", Some("ini")),
        ] {
            assert_eq!(
                file_type(name, &text.replace("ENC", CIPHERTEXT_PREFIX)),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn variables_that_sops_has_left_readable_are_split_off() {
        let original =
            "port: 1\nlogin: {user: a, key: ENC}\nsops:\n  mac: ENC".replace("ENC", "'ENC'");
        let decrypted = yaml::parse("a", "port: 010\nlogin: {user: a, key: b}").unwrap();
        let [readable, secret] =
            split(&original.replace("ENC", CIPHERTEXT_PREFIX), &decrypted).unwrap();
        assert_eq!(readable.spelling(readable.root().get("port").unwrap()), Some("010"));
        assert!(readable.root().get("login").is_none() && secret.root().get("port").is_none());
        assert!(secret.root().get("login").is_some());
        assert!(split("$ANSIBLE_VAULT;1.1;AES256\n00", &decrypted).is_none());
    }

    #[test]
    fn a_value_is_stray_unless_its_document_has_the_metadata() {
        let is_stray = |text: &str| has_stray_value(&text.replace("ENC", CIPHERTEXT_PREFIX));
        assert!(is_stray("a: b\n---\ndata: {a: 'ENC'}"));
        assert!(!is_stray("a: b\n---\ndata: {a: 'ENC'}\nsops: {mac: 'ENC'}"));
        assert!(!is_stray("data: {file: 'a: ENC'}"));
    }
}
