//! Generates the table with which `crates/backup` decodes the protobuf of Kubernetes objects.
//!
//! Numbers and types come from the published `generated.proto` files. JSON names, inlining and the
//! treatment of zero values come from the tags of the Go structs next to them. The releases are
//! merged, and the newest definition of a field wins. `crates/backup/src/schema.rs` describes the
//! format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

/// The minor versions of Kubernetes that the table covers.
const MINOR_VERSIONS: RangeInclusive<u32> = 21..=36;

const TABLE: &str = "crates/backup/src/schemas.txt";

/// The package of `ObjectMeta` in `k8s.io/apimachinery`.
const META: &str = "pkg/apis/meta/v1";

/// The API groups whose objects are never stored.
const UNSTORED: [&str; 5] =
    ["admission/", "apidiscovery/", "authentication/", "authorization/", "imagepolicy/"];

/// The messages that have a JSON form of their own, with their names in the table.
const SPECIAL: [(&str, &str); 6] = [
    ("Time", "time"),
    ("MicroTime", "microtime"),
    ("Quantity", "quantity"),
    ("IntOrString", "intorstring"),
    ("RawExtension", "json"),
    ("FieldsV1", "json"),
];

struct Field {
    json_name: String,
    /// `[]` for a list, `{}` for a map, and `!` for a value that is shown even if it is zero.
    shape: &'static str,
    /// A primitive, or a message as `directory.Name`.
    type_name: String,
}

/// The JSON properties of a field of a Go struct.
struct GoField {
    json_name: String,
    keeps_zero: bool,
}

#[derive(Default)]
struct Schemas {
    /// The fields of each `directory.Name`, by number.
    messages: BTreeMap<String, BTreeMap<u32, Field>>,
    /// The API version of each directory.
    api_versions: BTreeMap<String, String>,
}

/// Writes the table from clones of `kubernetes/api` and `kubernetes/apimachinery`.
pub(crate) fn generate(sh: &Shell, api: &Path, apimachinery: &Path) -> Result<()> {
    let mut schemas = Schemas::default();
    schemas.api_versions.insert(META.to_owned(), "meta".to_owned());
    for minor in MINOR_VERSIONS {
        let tag = format!("v0.{minor}.0");
        let (proto, go) = (
            cmd!(sh, "git -C {apimachinery} show {tag}:{META}/generated.proto").read()?,
            cmd!(sh, "git -C {apimachinery} show {tag}:{META}/types.go").read()?,
        );
        schemas.add_package(META, &proto, &go)?;
        let files = cmd!(sh, "git -C {api} ls-tree -r --name-only {tag}").read()?;
        for directory in files.lines().filter_map(|file| file.strip_suffix("/generated.proto")) {
            if UNSTORED.iter().any(|group| directory.starts_with(group)) {
                continue;
            }
            let is_source = |file: &&str| {
                file.starts_with(&format!("{directory}/"))
                    && (file.contains("types") || file.ends_with("/register.go"))
            };
            let sources = files.lines().filter(is_source).map(|file| format!("{tag}:{file}"));
            let go = cmd!(sh, "git -C {api} show {sources...}").read()?;
            let proto = cmd!(sh, "git -C {api} show {tag}:{directory}/generated.proto").read()?;
            schemas.api_versions.insert(directory.to_owned(), api_version(directory, &go)?);
            schemas.add_package(directory, &proto, &go).with_context(|| tag.clone())?;
        }
    }
    Ok(sh.write_file(TABLE, schemas.render()?)?)
}

fn api_version(directory: &str, go: &str) -> Result<String> {
    let group = go.lines().find_map(|line| line.strip_prefix("const GroupName = "));
    let group = group.with_context(|| format!("{directory} has no GroupName"))?.trim_matches('"');
    let version = directory.rsplit('/').next().unwrap_or_default();
    Ok(if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") })
}

/// Returns the fields of all structs, by the struct's name and the protobuf number.
fn go_fields(go: &str) -> BTreeMap<(&str, u32), GoField> {
    let mut fields = BTreeMap::new();
    let mut current = "";
    for line in go.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        if let Some(name) = line.strip_circumfix("type ", " struct {") {
            current = name;
        }
        let Some((declaration, tags)) = line.split_once('`') else { continue };
        let tag = |key: &str| tags.split_once(key)?.1.split('"').next();
        let number = tag("protobuf:\"").and_then(|tag| tag.split(',').nth(1)?.parse().ok());
        let Some(number) = number else { continue };
        let json = tag("json:\"").unwrap_or_default();
        let json_name = json.split(',').next().unwrap_or_default().to_owned();
        let keeps_zero = declaration.contains('*') || !json.contains(",omit");
        fields.insert((current, number), GoField { json_name, keeps_zero });
    }
    fields
}

/// Returns the table's name for a protobuf type that is used in `directory`.
fn type_name(directory: &str, proto_type: &str) -> String {
    let (package, name) = proto_type.rsplit_once('.').unwrap_or(("", proto_type));
    let package = package.trim_start_matches('.');
    let directory = match package.strip_prefix("k8s.io.api.") {
        Some(path) => path.replace('.', "/"),
        None if package.is_empty() => directory.to_owned(),
        None => META.to_owned(),
    };
    match (name, SPECIAL.iter().find(|(special, _)| *special == name)) {
        ("string" | "bytes" | "bool", _) => name.to_owned(),
        ("int32" | "int64", _) => "int".to_owned(),
        (_, Some((_, short))) if directory == META => (*short).to_owned(),
        _ => format!("{directory}.{name}"),
    }
}

impl Schemas {
    fn add_package(&mut self, directory: &str, proto: &str, go: &str) -> Result<()> {
        let go_fields = go_fields(go);
        let mut message = "";
        for line in proto.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
            let words: Vec<_> = line.split([' ', ';']).filter(|word| !word.is_empty()).collect();
            let (shape, proto_type, name, number) = match words[..] {
                ["message", name, "{"] => {
                    message = name;
                    self.messages.entry(format!("{directory}.{name}")).or_default();
                    continue;
                }
                ["optional", proto_type, name, "=", number] => ("", proto_type, name, number),
                ["repeated", proto_type, name, "=", number] => ("[]", proto_type, name, number),
                ["map<string,", value, name, "=", number] => {
                    ("{}", value.trim_end_matches('>'), name, number)
                }
                _ => continue,
            };
            let number = number.parse()?;
            let type_name = type_name(directory, proto_type);
            let is_primitive = matches!(type_name.as_str(), "string" | "bytes" | "bool" | "int");
            let (json_name, shape) = match go_fields.get(&(message, number)) {
                Some(go) if shape.is_empty() && is_primitive && go.keeps_zero => {
                    (go.json_name.clone(), "!")
                }
                Some(go) => (go.json_name.clone(), shape),
                // A Go slice with a name of its own.
                None if name == "items" => ("=".to_owned(), shape),
                // An alias of another package's struct. Protobuf names default to the JSON names.
                None => (name.to_owned(), shape),
            };
            let fields = self.messages.entry(format!("{directory}.{message}")).or_default();
            fields.insert(number, Field { json_name, shape, type_name });
        }
        Ok(())
    }

    /// Returns the messages that have object metadata, and all that they contain.
    fn stored_messages(&self) -> Result<BTreeSet<&str>> {
        let metadata = format!("{META}.ObjectMeta");
        let objects = self.messages.iter().filter(|(name, fields)| {
            !name.starts_with(META) && fields.values().any(|field| field.type_name == metadata)
        });
        let mut pending: Vec<&str> = objects.map(|(name, _)| name.as_str()).collect();
        let mut stored = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if stored.insert(name) {
                let fields = self.messages.get(name).with_context(|| format!("no type {name}"))?;
                let types = fields.values().map(|field| field.type_name.as_str());
                pending.extend(types.filter(|name| name.contains('.')));
            }
        }
        Ok(stored)
    }

    fn render(&self) -> Result<String> {
        let (first, last) = MINOR_VERSIONS.into_inner();
        let mut text = format!(
            "# Generated by `cargo xtask schemas` from k8s.io/api and k8s.io/apimachinery v0.{first} to \
             v0.{last}.\n# Those are Copyright The Kubernetes Authors, under the Apache License 2.0.\n"
        );
        let mut current = "";
        for message in self.stored_messages()? {
            let (directory, name) = message.split_once('.').unwrap_or_default();
            if directory != current {
                current = directory;
                writeln!(text, "@{}", self.api_versions[directory])?;
            }
            text.push_str(name);
            for (number, Field { json_name, shape, type_name }) in &self.messages[message] {
                let type_name = match type_name.split_once('.') {
                    Some((package, name)) if package == directory => name.to_owned(),
                    Some((package, name)) => format!("{}.{name}", self.api_versions[package]),
                    None => type_name.clone(),
                };
                write!(text, " {number}:{json_name}:{shape}{type_name}")?;
            }
            text.push('\n');
        }
        Ok(text)
    }
}
