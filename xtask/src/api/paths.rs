//! Lists the public paths in rustdoc's JSON: items, fields, variants, and functions with their arity.
//!
//! `Type{N}` is an exhaustive type with N fields or variants. One more would break users' struct
//! literals and matches.

use std::collections::{BTreeSet, HashMap};

use jzon::JsonValue;

use crate::workspace::text;

/// Only crates with this prefix belong to the API.
const CRATE_PREFIX: &str = "k3sup_rs";

/// The name of the modules whose items only the workspace's own crates may use.
const PRIVATE_MODULE: &str = "__private";

/// Returns the public paths of `crates`, following re-exports from one crate into another.
pub(super) fn collect(crates: &[JsonValue]) -> BTreeSet<String> {
    let mut collector = Collector::default();
    for krate in crates {
        for (id, summary) in krate["paths"].entries() {
            if let Some(item) = Item::get(krate, id).filter(|_| summary["crate_id"] == 0) {
                collector.definitions.insert(definition_key(summary), item);
            }
        }
    }
    for root in crates.iter().filter_map(|krate| Item::get(krate, &krate["root"].to_string())) {
        let name = text(&root.json["name"]);
        if name.starts_with(CRATE_PREFIX) {
            collector.add(root, name);
        }
    }
    collector.paths
}

/// Identifies an item across crates, whose numeric IDs are unrelated.
fn definition_key(summary: &JsonValue) -> String {
    format!("{} {}", summary["kind"], summary["path"])
}

/// An entry of a crate's index.
#[derive(Clone, Copy)]
struct Item<'a> {
    krate: &'a JsonValue,
    json: &'a JsonValue,
}

impl<'a> Item<'a> {
    fn get(krate: &'a JsonValue, id: &str) -> Option<Self> {
        let json = &krate["index"][id];
        json.is_object().then_some(Self { krate, json })
    }

    /// Returns the item's kind, such as `struct`, and the data of that kind.
    fn kind(self) -> (&'a str, &'a JsonValue) {
        self.json["inner"].entries().next().unwrap_or(("", &JsonValue::Null))
    }

    /// Variants and the items of traits have the visibility `default`: that of their parent.
    fn is_public(self) -> bool {
        matches!(self.json["visibility"].as_str(), Some("public" | "default"))
    }

    /// Returns the number of fields or variants, if users can construct or match all of them.
    fn exhaustive_size(self) -> Option<usize> {
        let members = match self.kind() {
            _ if self.json["attrs"].contains("non_exhaustive") => return None,
            ("enum", data) => &data["variants"],
            ("struct", data) if data["kind"] == "unit" => return Some(0),
            ("struct", data) if data["kind"].has_key("plain") => &data["kind"]["plain"]["fields"],
            _ => return None,
        };
        let is_public =
            |id: &JsonValue| Self::get(self.krate, &id.to_string()).is_some_and(Self::is_public);
        members.members().all(is_public).then(|| members.len())
    }

    /// Returns the public children: items, named fields, variants and inherent methods.
    fn members(self) -> Vec<Self> {
        let items = |ids: &'a JsonValue| {
            ids.members().filter_map(move |id| Self::get(self.krate, &id.to_string()))
        };
        let members: Vec<_> = match self.kind() {
            ("module" | "trait", data) => items(&data["items"]).collect(),
            ("struct" | "enum", data) => {
                let methods = items(&data["impls"])
                    .map(|block| block.kind().1)
                    .filter(|block| block["trait"].is_null())
                    .flat_map(|block| items(&block["items"]));
                let fields = items(&data["kind"]["plain"]["fields"]);
                items(&data["variants"]).chain(fields).chain(methods).collect()
            }
            _ => Vec::new(),
        };
        members.into_iter().filter(|member| member.is_public()).collect()
    }
}

#[derive(Default)]
struct Collector<'a> {
    /// The items that the workspace defines, by [`definition_key`].
    definitions: HashMap<String, Item<'a>>,
    /// The items being expanded. Re-exports may form a cycle.
    ancestors: Vec<&'a JsonValue>,
    paths: BTreeSet<String>,
}

impl<'a> Collector<'a> {
    /// Finds the item that `krate` knows as `id`, in whichever crate of the workspace defines it.
    fn resolve(&self, krate: &'a JsonValue, id: &JsonValue) -> Option<Item<'a>> {
        let id = id.to_string();
        Item::get(krate, &id)
            .or_else(|| self.definitions.get(&definition_key(&krate["paths"][&id])).copied())
    }

    fn add(&mut self, item: Item<'a>, path: &str) {
        self.paths.insert(match item.kind() {
            ("function", data) => format!("{path}/{}", data["sig"]["inputs"].len()),
            _ => path.to_owned(),
        });
        self.add_members(item, path);
    }

    fn add_members(&mut self, item: Item<'a>, path: &str) {
        if self.ancestors.iter().any(|ancestor| std::ptr::eq(*ancestor, item.json)) {
            return;
        }
        self.ancestors.push(item.json);
        if let ("type_alias", alias) = item.kind()
            && let Some(aliased) = self.resolve(item.krate, &alias["type"]["resolved_path"]["id"])
        {
            self.add_members(aliased, path);
        }
        self.paths.extend(item.exhaustive_size().map(|size| format!("{path}{{{size}}}")));
        for member in item.members() {
            if let ("use", import) = member.kind() {
                self.add_reexport(item.krate, import, path);
            } else if let Some(name) = member.json["name"].as_str()
                && name != PRIVATE_MODULE
            {
                self.add(member, &format!("{path}::{name}"));
            }
        }
        self.ancestors.pop();
    }

    fn add_reexport(&mut self, krate: &'a JsonValue, import: &JsonValue, module: &str) {
        let path = format!("{module}::{}", import["name"]);
        match (self.resolve(krate, &import["id"]), import["is_glob"] == true) {
            (Some(source), true) => self.add_members(source, module),
            (Some(source), false) => self.add(source, &path),
            // The item comes from outside the workspace, so only its name is known.
            (None, false) => drop(self.paths.insert(path)),
            (None, true) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use xshell::{Shell, cmd};

    /// Runs the real rustdoc, so that a change of its unstable format is noticed here.
    fn paths_of(source: &str) -> Vec<String> {
        let sh = Shell::new().unwrap();
        let dir = sh.create_temp_dir().unwrap();
        sh.change_dir(dir.path());
        sh.write_file("k3sup_rs.rs", source).unwrap();
        cmd!(sh, "rustdoc k3sup_rs.rs --edition 2024 -Z unstable-options --output-format json")
            .args(["--document-private-items", "--document-hidden-items"])
            .env("RUSTC_BOOTSTRAP", "1")
            .quiet()
            .run()
            .unwrap();
        let json = jzon::parse(&sh.read_file("doc/k3sup_rs.json").unwrap()).unwrap();
        let paths = super::collect(&[json]);
        paths.iter().filter_map(|path| path.strip_prefix("k3sup_rs::")).map(String::from).collect()
    }

    #[test]
    fn private_items_are_not_listed() {
        let source = "
            mod private { pub struct Unreachable; }
            pub(crate) use private::Unreachable;
            pub struct Host { pub name: u8, port: u8, pub(crate) user: u8 }
            impl Host { pub fn ping(&self, _: u8) {} fn dial() {} }";
        assert_eq!(paths_of(source), ["Host", "Host::name", "Host::ping/2"]);
    }

    #[test]
    fn hidden_reexports_and_aliases_keep_old_names() {
        let source = "
            mod new { pub enum Role { Server } }
            #[doc(hidden)] pub use new::Role as Kind;
            pub type Part = new::Role;";
        assert_eq!(
            paths_of(source),
            ["Kind", "Kind::Server", "Kind{1}", "Part", "Part::Server", "Part{1}"]
        );
    }

    #[test]
    fn private_modules_are_not_offered() {
        assert_eq!(paths_of("pub fn f() {} pub mod __private { pub fn g() {} }"), ["f/0"]);
    }

    #[test]
    fn only_exhaustive_types_have_a_size() {
        let source = "
            pub struct Closed { pub a: u8, pub b: u8 }
            #[non_exhaustive] pub enum Open { A }";
        assert_eq!(
            paths_of(source),
            ["Closed", "Closed::a", "Closed::b", "Closed{2}", "Open", "Open::A"]
        );
    }

    #[test]
    fn cyclic_glob_reexports_terminate() {
        let source = "
            pub mod a { pub use crate::b::*; pub fn f() {} }
            pub mod b { pub use crate::a::*; }";
        assert_eq!(paths_of(source), ["a", "a::f/0", "b", "b::f/0"]);
    }
}
