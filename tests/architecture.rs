//! Enforces the dependency and layout rules of docs/architecture.md.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The most source files that one folder may hold.
const FILES_PER_FOLDER_MAX: usize = 50;

/// The top-level packages that only embed the files of their folder.
const ASSET_CRATES: [&str; 2] = ["playbooks", "templates"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Returns all files and folders below `folder`.
fn walk(folder: &Path) -> Vec<PathBuf> {
    let mut paths = entries(folder);
    let below: Vec<_> =
        paths.iter().filter(|path| path.is_dir()).flat_map(|path| walk(path)).collect();
    paths.extend(below);
    paths
}

/// Returns the crates in the order of the documentation's table.
fn documented_crates() -> Vec<String> {
    let page = read("docs/architecture.md");
    let section = page.split("\n## ").find(|section| section.starts_with("Crates")).unwrap();
    let names = section.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` |"));
    names.map(|(name, _)| name.to_owned()).collect()
}

/// Returns the direct dependencies of a crate, each with whether it is the workspace's own. Those
/// lose their `k3sup-rs-` prefix.
fn dependencies(name: &str) -> Vec<(String, bool)> {
    let manifest = read(format!("crates/{name}/Cargo.toml"));
    let section = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let lines = section.take_while(|line| !line.starts_with('['));
    lines
        .filter_map(|line| line.split(['.', ' ']).next().filter(|name| !name.is_empty()))
        .map(|name| match name.strip_prefix("k3sup-rs-") {
            Some(own) => (own.to_owned(), true),
            None => (name.to_owned(), false),
        })
        .filter(|(name, _)| !ASSET_CRATES.contains(&name.as_str()))
        .collect()
}

/// Returns the dependencies of a crate and of the workspace's crates below it.
fn all_dependencies(name: &str) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for (dependency, is_own) in dependencies(name) {
        if is_own {
            all.extend(all_dependencies(&dependency));
        }
        all.insert(dependency);
    }
    all
}

#[test]
fn the_table_lists_every_crate() {
    let name = |path: PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
    let on_disk: BTreeSet<_> = entries(&root().join("crates")).into_iter().map(name).collect();
    assert_eq!(documented_crates().into_iter().collect::<BTreeSet<_>>(), on_disk);
}

#[test]
fn a_crate_depends_only_on_crates_below_it() {
    let crates = documented_crates();
    for (position, name) in crates.iter().enumerate() {
        for (dependency, is_own) in dependencies(name) {
            assert!(
                !is_own || crates[position..].contains(&dependency),
                "{name} depends on {dependency}"
            );
        }
    }
}

#[test]
fn crates_avoid_their_forbidden_dependencies() {
    for (name, forbidden) in [
        ("executor", &["store", "openraft", "ssh", "russh", "cluster"][..]),
        ("ssh", &["cluster"]),
        ("runner", &["kube", "k3s", "builtin", "distribution", "volumes", "k8s-openapi"]),
        ("k3s", &["ansible"]),
        ("builtin", &["ansible"]),
        ("store", &["cluster", "protocol"]),
        ("ops", &["dialoguer", "indicatif", "terminal"]),
    ] {
        let all = all_dependencies(name);
        assert!(all.contains("core"), "the manifest of {name} was not understood: {all:?}");
        for dependency in forbidden {
            assert!(!all.contains(*dependency), "{name} depends on {dependency}");
        }
    }
}

/// The node parses etcd's flags, so `clap` is only ruled out as a direct dependency.
#[test]
fn operations_do_not_parse_arguments() {
    assert!(!dependencies("ops").iter().any(|(name, _)| name == "clap"));
}

#[test]
fn the_safeguards_name_distributions_in_one_module() {
    let sources = root().join("crates/safeguards/src");
    for file in walk(&sources).into_iter().filter(|path| path.extension() == Some("rs".as_ref())) {
        let text = read(&file);
        let names_one = text.contains("k3sup_rs_k3s") || text.contains("k3sup_rs_builtin");
        assert!(!names_one || file.starts_with(sources.join("distribution")), "{}", file.display());
    }
}

#[test]
fn crates_have_no_links_and_no_crowded_folders() {
    for path in
        ["crates", "src"].iter().chain(&ASSET_CRATES).flat_map(|folder| walk(&root().join(folder)))
    {
        assert!(!path.is_symlink(), "{} is a symbolic link", path.display());
        if path.is_dir() {
            let is_source = |file: &&PathBuf| file.extension().is_some_and(|ending| ending == "rs");
            let count = entries(&path).iter().filter(is_source).count();
            assert!(count <= FILES_PER_FOLDER_MAX, "{} has {count} source files", path.display());
        }
    }
}

#[test]
fn every_playbook_and_template_is_compiled_in() {
    for name in ASSET_CRATES {
        let folder = root().join(name);
        let list = read(folder.join("lib.rs"));
        for file in walk(&folder).into_iter().filter(|path| path.is_file()) {
            let relative = file.strip_prefix(&folder).unwrap().to_str().unwrap();
            let is_listed = list.contains(&format!("\"{relative}\""));
            assert!(
                is_listed || matches!(relative, "Cargo.toml" | "lib.rs"),
                "{name}/lib.rs lacks {relative}"
            );
        }
    }
}

/// A crate can only embed its own files, so `inventory` has copies of the inventories that are built in.
#[test]
fn the_embedded_inventories_match_the_shipped_ones() {
    for copy in entries(&root().join("crates/inventory/inventories")) {
        let shipped = Path::new("inventories").join(copy.file_name().unwrap());
        assert_eq!(read(&copy), read(&shipped), "{}", shipped.display());
    }
}

/// The list must stay explicit: a glob or a whole module would export whatever a crate gains.
#[test]
fn the_library_exports_few_names() {
    let export = regex::Regex::new(r"(?s)pub use (.*?);").unwrap();
    let sources = ["src/lib.rs", "src/ops.rs", "src/types.rs"].map(read).concat();
    let lists = export.captures_iter(&sources).map(|found| found.extract::<1>().1[0]);
    let names: Vec<&str> = lists.flat_map(|list| list.split(',')).collect();
    let count = names.iter().filter(|name| name.contains(char::is_alphabetic)).count();
    assert!(names.iter().all(|name| !name.contains('*') && !name.contains(" as ")));
    assert!((17..=130).contains(&count), "{count} names");
}
