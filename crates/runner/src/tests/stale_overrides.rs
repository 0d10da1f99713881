//! Tests of overrides that were copied from an earlier release. `fixtures/released-files.zip` has
//! that release's `playbooks/` and `templates/`.

use std::fs;
use std::io::{Cursor, read_to_string};

use k3sup_rs_ansible::template::{Reference, Syntax, Var};
use k3sup_rs_cluster::layout::Distribution;
use regex::Regex;
use serde_json::Value as Json;

use super::*;
use crate::distribution::{embedded_files, playbook, renamed_playbook};

fn released_files() -> BTreeMap<String, String> {
    let bytes: &[u8] = include_bytes!("fixtures/released-files.zip");
    let mut archive = zip::ZipArchive::new(Cursor::new(bytes.to_vec())).unwrap();
    let entries = (0..archive.len()).map(|index| {
        let file = archive.by_index(index).unwrap();
        (file.enclosed_name().unwrap().display().to_string(), read_to_string(file).unwrap())
    });
    entries.collect()
}

fn directory_with(files: &[(&str, &str)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = directory.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    directory
}

fn current_path(path: &str) -> String {
    let renamed = path.strip_prefix("playbooks/").and_then(renamed_playbook);
    renamed.map_or_else(|| path.to_owned(), |[current, _]| format!("playbooks/{current}"))
}

/// The variables and shell functions that a file provides and uses, and the files that it names.
#[derive(Default)]
struct Interface {
    texts: Vec<String>,
    defines: BTreeSet<String>,
    uses: BTreeSet<String>,
    includes: BTreeSet<String>,
}

impl Interface {
    fn add_yaml(&mut self, key: &str, value: &Json) {
        match (key, value) {
            ("register", Json::String(name)) => drop(self.defines.insert(name.clone())),
            ("when" | "until" | "that" | "failed_when" | "changed_when", Json::String(text)) => {
                self.texts.push(format!("{{{{ {text} }}}}"));
            }
            (_, Json::String(text)) => self.texts.push(text.clone()),
            (_, Json::Array(items)) => items.iter().for_each(|item| self.add_yaml(key, item)),
            (_, Json::Object(map)) => {
                if matches!(key, "vars" | "set_fact") {
                    self.defines.extend(map.keys().cloned());
                }
                map.iter().for_each(|(key, value)| self.add_yaml(key, value));
            }
            _ => {}
        }
    }
}

type Interfaces = BTreeMap<String, Interface>;

/// Returns the interfaces of the released and of the current files, by their current paths.
fn interfaces() -> [Interfaces; 2] {
    let file_name = Regex::new(r"(?:^|include ')([a-z0-9/.-]+\.(yml|j2))(?:$|')").unwrap();
    let function = Regex::new(r"(?m)^([a-z]+_[a-z_]+\(\))").unwrap();
    let parse = |(path, text): (String, String)| {
        let mut file = Interface::default();
        file.defines.extend(function.find_iter(&text).map(|name| name.as_str().to_owned()));
        if path.starts_with("playbooks/") {
            file.add_yaml("", &k3sup_rs_core::yaml::parse(&path, &text).unwrap().root().to_json());
        } else {
            file.texts.push(text);
        }
        for name in file.texts.iter().flat_map(|text| file_name.captures_iter(text)) {
            let folder = if &name[2] == "yml" { "playbooks" } else { "templates" };
            file.includes.insert(current_path(&format!("{folder}/{}", &name[1])));
        }
        (current_path(&path), file)
    };
    let current = embedded_files().map(|(path, text)| ((*path).to_owned(), (*text).to_owned()));
    let mut both: [Interfaces; 2] =
        [released_files(), current.collect()].map(|files| files.into_iter().map(parse).collect());
    let files = both.iter().flat_map(BTreeMap::values);
    let names: BTreeSet<String> = files.flat_map(|file| file.defines.clone()).collect();
    for file in both.iter_mut().flat_map(BTreeMap::values_mut) {
        let mut variables = BTreeSet::new();
        for reference in
            file.texts.iter().flat_map(|it| Reference::in_template(it, Syntax::default()))
        {
            if let Reference::Variable(name, _) | Reference::HostVariable(name, _) = reference {
                variables.insert(name);
            }
        }
        let is_used = |name: &&String| match name.strip_suffix("()") {
            Some(function) => file.texts.iter().any(|text| text.contains(function)),
            None => variables.contains(*name),
        };
        file.uses = names.iter().filter(is_used).cloned().collect();
    }
    both
}

/// Returns the names that `root` and the files that it includes use but do not define.
fn undefined<'a>(root: &'a str, find: &dyn Fn(&str) -> &'a Interface) -> BTreeSet<&'a String> {
    let (mut waiting, mut uses, mut defines) = (vec![root], BTreeSet::new(), BTreeSet::new());
    while let Some(file) = waiting.pop().map(find) {
        waiting.extend(file.includes.iter().map(String::as_str));
        uses.extend(&file.uses);
        defines.extend(&file.defines);
    }
    &uses - &defines
}

#[test]
fn any_released_file_fits_between_the_current_ones() {
    let [released, current] = interfaces();
    let is_root = |path: &&String| !current.values().any(|file| file.includes.contains(*path));
    let mut missing = Vec::new();
    // The runner sets the last one, which `rollback.yml` also passes for other hosts.
    let optional = [
        "passwd_will_change",
        "k3sup_keeps_release",
        "k3sup_keeps_settings",
        "k3sup_previous_files",
    ]
    .map(str::to_owned);
    for root in current.keys().filter(is_root) {
        // These come from the inventory, or are optional.
        let mut external = undefined(root, &|path| &current[path]);
        external.extend(undefined(root, &|path| released.get(path).unwrap_or(&current[path])));
        external.extend(&optional);
        for (copy, file) in &released {
            assert!(current.contains_key(copy), "an override of {copy} would be ignored");
            let names = undefined(root, &|path| if path == copy { file } else { &current[path] });
            missing
                .extend(names.difference(&external).map(|name| format!("{root}, {copy}: {name}")));
        }
    }
    assert!(released.len() > 100 && missing.is_empty(), "{missing:#?}");
}

#[test]
fn the_released_playbooks_still_run_a_cluster() {
    let files = released_files();
    let files: Vec<_> = files.iter().map(|(path, text)| (path.as_str(), text.as_str())).collect();
    let directory = directory_with(&files);
    let mut stage = TestCluster::new(3, 1).with_balancers(1);
    let leaving =
        ["leaving_node", "leaving_host"].map(|name| (name.to_owned(), Var::Plain("agent1".into())));
    stage.fleet.extra = Arc::new(leaving.into());
    for name in ["site.yml", "restart.yml", "replace.yml", "site.yml", "reset.yml"] {
        stage.options.ends_cluster = name == "reset.yml";
        let summary = block_on(stage.play(name, Some(directory.path()))).unwrap();
        assert!(
            summary.changed && summary.failed.is_empty(),
            "{name}: {:#?}",
            stage.result_lines(&[Status::Failed])
        );
    }
}

#[test]
fn leaving_the_released_templates_only_reloads_the_load_balancers() {
    let files = released_files();
    let templates = files.iter().filter(|(path, _)| path.starts_with("templates/"));
    let templates: Vec<_> = templates.map(|(path, text)| (path.as_str(), text.as_str())).collect();
    let mut stage = TestCluster::new(1, 1).with_balancers(1);
    block_on(stage.play("site.yml", Some(directory_with(&templates).path()))).unwrap();
    block_on(stage.up()).unwrap();
    assert_eq!(
        stage.result_lines(&[Status::Changed, Status::Failed]),
        ["lb1 Write the HAProxy configuration: Changed", "lb1 Reload HAProxy: Changed"]
    );
}

#[test]
fn an_override_is_found_under_either_name_but_not_under_both() {
    let names = ["k3s/kept.yml", "k3s/configure-adopted.yml"];
    for on_disk in names {
        let directory = directory_with(&[(&format!("playbooks/{on_disk}"), "[]")]);
        let library = Library::new(None, directory.path());
        assert_eq!(names.map(|name| library.playbook(name).unwrap().file.text), ["[]"; 2]);
    }
    assert_eq!(Library::built_in().playbook(names[0]).unwrap().origin, "built in");
    let directory = directory_with(&[(names[0], "[]"), (names[1], "- ping:")]);
    let library = Library::new(Some(directory.path()), directory.path());
    assert!(library.playbook(names[1]).unwrap_err().contains("keep one of them"));
}

#[test]
fn an_override_of_a_shared_playbook_applies_to_its_own_distribution() {
    let folders = [(Distribution::Embedded, "playbooks"), (Distribution::K3s, "playbooks/k3s")];
    for name in
        ["verify.yml", "verify-quorum.yml", "verify-restore.yml", "reset.yml", "replace.yml"]
    {
        for (overridden, folder) in folders {
            let directory = directory_with(&[(
                &format!("{folder}/{name}"),
                "- {name: Mine, hosts: all, tasks: []}",
            )]);
            let library = Library::new(None, directory.path());
            for (distribution, _) in folders {
                let file = playbook(&library, distribution, name).unwrap().file;
                let plays = k3sup_rs_ansible::playbook::parse(&file, &library).unwrap().plays;
                let is_used = plays.iter().any(|play| play.name == "Mine");
                assert_eq!(is_used, distribution == overridden, "{folder}/{name}");
            }
        }
    }
}

#[test]
fn an_unreadable_override_is_not_replaced_by_that_of_the_other_distribution() {
    let directory =
        directory_with(&[("playbooks/reset.yml", "[]"), ("playbooks/k3s/reset.yml", "")]);
    fs::write(directory.path().join("playbooks/k3s/reset.yml"), [0xff]).unwrap();
    let found = playbook(&Library::new(None, directory.path()), Distribution::K3s, "reset.yml");
    assert!(found.unwrap_err().message.contains("cannot read"));
}
