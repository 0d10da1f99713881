//! Each built-in module in 10 and in 100 tasks. Ansible with Mitogen runs the 10.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};

use crate::FACTORS;
use crate::playbooks::{boot, measure};
use crate::site::Tool;
use crate::table::Table;

const USUAL_COUNT: usize = 10;

/// The files that the tasks need on the host.
const SETUP: &str = "mkdir -p /srv/wide/parts /srv/wide/repository && cd /srv/wide
    seq 100 | tee parts/1 >parts/2 && tar cf parts.tar parts
    git -C repository init -q && git -C repository -c user.name=a -c user.email=a@b commit -qm a --allow-empty
    systemd-run -q python3 -m http.server -b 127.0.0.1 -d /srv/wide 8000";

pub fn run(table: &mut Table) {
    let cases = k3sup_rs_core::yaml::parse("modules.yml", include_str!("modules.yml"));
    let cases = cases.expect("valid YAML").root().to_json();
    let (tasks, omitted) = (fields(&cases["tasks"]), fields(&cases["omitted"]));
    let listed: BTreeSet<&str> = tasks.keys().chain(omitted.keys()).map(String::as_str).collect();
    let missing: Vec<_> =
        k3sup_rs_ansible::modules::names().filter(|name| !listed.contains(name)).collect();
    assert!(missing.is_empty(), "add these to modules.yml: {missing:?}");
    let site = boot();
    site.on_all(SETUP);
    for (name, content) in fields(&cases["files"]) {
        std::fs::create_dir_all(site.path(name).parent().expect("a parent")).expect("a directory");
        site.write(name, content.as_str().expect("text"));
    }
    let mut serial = 1000..;
    for (module, arguments) in tasks {
        let task = json!({ module: arguments }).to_string();
        let mut time = |tool, count| {
            let numbered = |number: usize| task.replace("NUMBER", &number.to_string());
            let tasks = serial.by_ref().take(count).map(numbered);
            let tasks = tasks.map(|task| serde_json::from_str(&task).expect("JSON"));
            measure(&site, tool, &json!({"tasks": tasks.collect::<Vec<Json>>()}))
        };
        for count in FACTORS.map(|factor| factor * USUAL_COUNT) {
            let peer = (count == USUAL_COUNT).then(|| time(Tool::Mitogen, count));
            let peer = peer.map(|cost| ("Mitogen", cost.seconds));
            table.add(&format!("`{module}`"), count, time(Tool::Ours, count), peer);
        }
    }
}

fn fields(value: &Json) -> &serde_json::Map<String, Json> {
    value.as_object().expect("a mapping")
}
