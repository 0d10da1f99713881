//! Checks the table of `docs/reference/safeguards.md` against the specifications.

use crate::envelope::OperationSpec;
use crate::envelope::spec::{Effect, SnapshotPolicy};

#[test]
fn the_reference_page_lists_the_commands_with_each_effect() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/safeguards.md");
    let page = std::fs::read_to_string(path).unwrap();
    let assert_row = |start: &str, applies: &dyn Fn(&OperationSpec) -> bool| {
        let specs = OperationSpec::ALL.iter().filter(|spec| applies(spec));
        let commands: Vec<String> = specs.map(|spec| format!("`{}`", spec.command)).collect();
        let row = page.lines().find(|line| line.starts_with(&format!("| {start}"))).expect(start);
        assert_eq!(row.split(" | ").nth(1), Some(&*commands.join(", ")), "{start}");
    };
    let may = |spec: &OperationSpec, effects: &[Effect]| {
        effects.iter().any(|effect| spec.effects.contains(effect))
    };
    assert_row("Stop some nodes", &OperationSpec::verifies_servers);
    assert_row("Stop the cluster", &|spec| may(spec, &[Effect::StopsCluster]));
    assert_row("Delete objects", &|spec| {
        matches!(spec.snapshot(), SnapshotPolicy::Required | SnapshotPolicy::IfDestructive)
    });
    assert_row("Delete files", &|spec| may(spec, &[Effect::DeletesFiles, Effect::Revokes]));
    let unasked = OperationSpec::ALL.iter().filter(|spec| !spec.effects.is_empty() && !spec.asks());
    assert_eq!(Vec::from_iter(unasked.map(|spec| spec.command)), ["up", "certificate rotate"]);
}
