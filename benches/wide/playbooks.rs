//! The dimensions of a playbook, beside Ansible with Mitogen. That takes minutes for the large sizes, so it
//! runs only the usual ones.

use std::time::Duration;

use serde_json::{Map, Value as Json, json};

use crate::FACTORS;
use crate::cost::Cost;
use crate::site::{Site, Tool};
use crate::table::Table;

/// Returns the fields of a play of a size.
type Play = fn(usize) -> Json;

const DIMENSIONS: [(&str, usize, Play); 6] = [
    ("Pairs of `command` and `copy`", 30, tasks),
    ("Loop items", 300, loop_items),
    ("Variables in a template", 1000, variables),
    ("Items appended by `set_fact`", 100, appended_items),
    ("Items of `difference` and `union`", 2000, sets),
    ("Hosts, with `debug`", 50, hosts),
];

pub fn run(table: &mut Table) {
    let site = boot();
    for (work, usual, play) in DIMENSIONS {
        for size in FACTORS.map(|factor| factor * usual) {
            let time = |tool| {
                site.on_all("rm -rf /srv/wide; mkdir /srv/wide");
                measure(&site, tool, &play(size))
            };
            let peer = (size == usual).then(|| ("Mitogen", time(Tool::Mitogen).seconds));
            table.add(work, size, time(Tool::Ours), peer);
        }
    }
}

/// Boots a host, which gets the executor.
pub fn boot() -> Site {
    let site = Site::boot(1, Duration::ZERO);
    measure(&site, Tool::Ours, &json!({"tasks": [{"ping": null}]}));
    site
}

/// Runs a play, or a list of them. A play runs on the site's hosts unless it says otherwise.
#[track_caller]
pub fn measure(site: &Site, tool: Tool, plays: &Json) -> Cost {
    let mut plays = plays.as_array().cloned().unwrap_or_else(|| vec![plays.clone()]);
    for play in plays.iter_mut().filter_map(Json::as_object_mut) {
        play.entry("hosts").or_insert("web".into());
        play.insert("gather_facts".to_owned(), false.into());
    }
    site.write("wide.yml", Json::from(plays).to_string());
    let mut command = site.play(tool, &site.path("wide.yml"));
    Cost::of(command.args((tool == Tool::Ours).then_some("--output=json")))
}

fn tasks(count: usize) -> Json {
    let pair = |number| {
        let copy = json!({"dest": format!("/srv/wide/{number}"), "content": "text"});
        [json!({"command": "true"}), json!({"copy": copy})]
    };
    json!({"tasks": (0..count).flat_map(pair).collect::<Vec<_>>()})
}

fn loop_items(count: usize) -> Json {
    let user = |number| (format!("user{number}"), json!({"uid": number, "shell": "/bin/sh"}));
    let task = json!({"debug": {"msg": "{{ users[item].uid }}"}, "loop": "{{ users | list }}"});
    json!({"vars": {"users": (0..count).map(user).collect::<Map<_, _>>()}, "tasks": [task]})
}

fn variables(count: usize) -> Json {
    let variable = |number| (format!("value{number}"), json!("{{ inventory_hostname }}"));
    let lines: Vec<_> = (0..count).map(|number| format!("{{{{ value{number} }}}}")).collect();
    let task = json!({"copy": {"dest": "/srv/wide/values", "content": lines.join("\n")}});
    json!({"vars": (0..count).map(variable).collect::<Map<_, _>>(), "tasks": [task]})
}

fn appended_items(count: usize) -> Json {
    let fact = json!({"names": "{{ names | default([]) + ['name' ~ item] }}"});
    json!({"tasks": [{"set_fact": fact, "loop": (0..count).collect::<Vec<_>>()}]})
}

fn sets(count: usize) -> Json {
    let names = |first| (first..first + count).map(|n| format!("name{n}")).collect::<Vec<_>>();
    let message = "{{ old | difference(new) | length }} {{ old | union(new) | length }}";
    json!({"vars": {"old": names(0), "new": names(count / 2)}, "tasks": [{"debug": {"msg": message}}]})
}

fn hosts(count: usize) -> Json {
    let host = json!({"name": "added{{ item }}", "groups": "added"});
    json!([
        {"tasks": [{"add_host": host, "loop": (0..count).collect::<Vec<_>>()}]},
        {"hosts": "added", "tasks": [{"debug": {"msg": "{{ groups.added | length }}"}}]},
    ])
}
