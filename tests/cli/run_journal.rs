//! The run journal and two concurrent operators, with real processes.

use std::process::{Child, Stdio};

use serde_json::Value as Json;

use crate::support::{Lab, shown, wait_for};

/// A playbook that makes a change and then pauses for a long time.
const SLOW: &str = "\
- hosts: servers
  tasks:
    - name: Mark
      command: {argv: ['true']}
    - name: Take a while
      pause: {seconds: 600}
";

/// A process that is killed on drop.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn runs(lab: &Lab) -> Vec<Json> {
    serde_json::from_str(&lab.ok(["runs", "ls", "--output", "json"])).unwrap()
}

#[test]
fn the_lock_holder_is_reported_and_a_killed_run_is_recorded() {
    let lab = Lab::new(1, 0);
    assert!(runs(&lab).is_empty());
    lab.up(&[]);
    let recorded = runs(&lab);
    assert_eq!(recorded.len(), 1, "{recorded:#?}");
    assert_eq!((&recorded[0]["what"], &recorded[0]["outcome"]), (&"up".into(), &"ok".into()));
    assert_eq!(recorded[0]["inventory"], lab.inventory_path());
    assert_eq!(recorded[0]["cluster"], lab.name.as_str());
    assert!(recorded[0]["by"].as_str().unwrap().contains(" pid "));

    let slow = lab.dir.path().join("slow.yml");
    std::fs::write(&slow, SLOW).unwrap();
    let first = lab
        .command(["play", slow.to_str().unwrap(), "-i", lab.inventory_path()])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let pid = first.id();
    let mut first = KillOnDrop(first);
    let lock = lab.host_dir("server1").join("run/k3sup-rs/lock");
    wait_for("the first operator to take the lock", || lock.exists().then_some(()));

    let save = lab.run(["snapshot", "save", "-i", lab.inventory_path()]);
    assert_eq!(save.status.code(), Some(8), "{}", shown(&save));
    assert!(String::from_utf8_lossy(&save.stderr).contains("--break-lock"), "{}", shown(&save));
    assert_eq!(
        (&runs(&lab)[0]["what"], &runs(&lab)[0]["exit"]),
        (&"snapshot save".into(), &8.into())
    );

    let second = lab.run(["reset", "-i", lab.inventory_path(), "--yes"]);
    assert_eq!(second.status.code(), Some(8), "{}", shown(&second));
    let stderr = String::from_utf8_lossy(&second.stderr).into_owned();
    for part in [&format!("pid {pid} for `play slow.yml` since 2"), "ago)", "--break-lock"] {
        assert!(stderr.contains(part), "{part}: {stderr}");
    }
    let recorded = runs(&lab);
    assert_eq!(recorded[0]["what"], "reset");
    assert_eq!((&recorded[0]["outcome"], &recorded[0]["exit"]), (&"failed".into(), &8.into()));
    assert!(recorded[0]["message"].as_str().unwrap().contains("is held by"), "{recorded:#?}");
    assert_eq!(
        (&recorded[2]["what"], &recorded[2]["outcome"]),
        (&"play slow.yml".into(), &"running".into())
    );

    first.0.kill().unwrap();
    first.0.wait().unwrap();
    let recorded = runs(&lab);
    assert_eq!(recorded[2]["outcome"], "died");
    let id = recorded[2]["id"].as_str().unwrap();
    let details = lab.ok(["runs", "show", id]);
    for part in
        ["result     died", "TASK [Mark]", "changed: [server1]", "k3sup-rs play slow.yml -i"]
    {
        assert!(details.contains(part), "{part}: {details}");
    }
    // The lock belongs to a dead process, so the next run does not wait for it.
    lab.up(&[]);
    assert_eq!(runs(&lab)[0]["outcome"], "ok");
    let table = lab.ok(["runs", "ls", "--limit", "2"]);
    assert_eq!(table.lines().count(), 3, "{table}");
    let details: Json =
        serde_json::from_str(&lab.ok(["runs", "show", "last", "--output", "json"])).unwrap();
    assert_eq!(details["what"], "up");
    assert!(details["events"].as_array().unwrap().len() > 3);
    let unknown = lab.run(["runs", "show", "nothing"]);
    assert_eq!(unknown.status.code(), Some(5), "{}", shown(&unknown));
}
