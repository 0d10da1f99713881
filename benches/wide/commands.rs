//! The commands, on a lab whose agents, snapshots and past runs grow together.

use crate::FACTORS;
use crate::cost::Cost;
use crate::support::Lab;
use crate::table::Table;

/// The usual number of agents and of snapshots. There are ten times as many past runs.
const USUAL_COUNT: usize = 3;

/// The commands that follow the first `up`, in an order in which each succeeds.
const COMMANDS: [&str; 33] = [
    "up --yes --output=json",
    "up --check --output=json",
    "preflight --output=json",
    "status",
    "nodes",
    "doctor",
    "logs server1",
    "report",
    "runs ls",
    "inventory list",
    "inventory graph",
    "inventory host server1",
    "render config --host server1",
    "exec all --yes -- true",
    "token show",
    "certificate check",
    "verify --yes --output=json",
    "defrag --yes --output=json",
    "snapshot save",
    "snapshot ls",
    "snapshot verify latest",
    "snapshot fetch latest --plain --file bundle",
    "snapshot prune --yes",
    "restart --yes --output=json",
    "stop --yes --output=json",
    "start --yes --output=json",
    "certificate rotate --yes --output=json",
    "token rotate --yes --output=json",
    "restore latest --yes --output=json",
    "certificate rotate-ca --yes --output=json",
    "replace server3 --yes --output=json",
    "remove agent1 --yes --output=json",
    "reset --yes --output=json",
];

pub fn run(table: &mut Table) {
    for count in FACTORS.map(|factor| factor * USUAL_COUNT) {
        let lab = Lab::new(3, count);
        table.add("First `up`", count, measure(&lab, COMMANDS[0]), None);
        for _ in 0..count {
            measure(&lab, "snapshot save");
        }
        for _ in 0..10 * count {
            measure(&lab, "exec server1 --yes -- true");
        }
        for line in COMMANDS {
            let name = line.replace(" --yes", "").replace(" --output=json", "");
            table.add(&format!("`{name}`"), count, measure(&lab, line), None);
        }
    }
}

/// The program finds the inventory in the lab's directory.
#[track_caller]
pub fn measure(lab: &Lab, line: &str) -> Cost {
    Cost::of(&lab.command(line.split(' ')))
}
