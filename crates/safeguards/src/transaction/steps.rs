//! The tasks with which the driver acts on a node. They are not in a file, so no override reaches them.

use serde_json::{Value as Json, json};

use super::node::Kind;

const SERVICE: &str = "{{ layout.service }}";
const HOST: &str = "{{ inventory_hostname }}";

/// The seconds that a member gets to catch up, and that the others get to have quorum without it.
const MEMBER_TIMEOUT: u32 = 300;

pub(super) fn import(file: &str, vars: &Json) -> Json {
    json!([{ "import_tasks": file, "vars": vars }])
}

pub(super) fn wait_for_reencryption() -> Json {
    import("k3s/reencryption-wait.yml", &json!({}))
}

pub(super) fn check_password_file() -> Json {
    import("k3s/passwd-file.yml", &json!({}))
}

/// A running node that has lost its password file would be rejected at its next start. The API may be
/// what the restart is to repair, so a failure does not count.
pub(super) fn release_lost_node_password() -> Json {
    json!([{
        "import_tasks": "k3s/delete-node-password.yml",
        "when": "k3sup_node.has_kubelet and k3sup_api_servers | length > 0 and k3sup_bootstrap is defined",
        "ignore_errors": true,
    }])
}

pub(super) fn require_spare(kind: Kind) -> Json {
    let timeout = if kind == Kind::Release { 120 } else { MEMBER_TIMEOUT };
    json!([{
        "name": "Check quorum without this server",
        "member": { "state": "spare", "node": HOST, "timeout": timeout },
    }])
}

pub(super) fn require_spare_api() -> Json {
    json!([{
        "name": "Check that another API server works",
        "member": { "state": "api_spare" },
        "when": "k3sup_node.has_api",
    }])
}

pub(super) fn transfer_leadership() -> Json {
    json!([{ "name": "Transfer leadership", "member": { "state": "follower", "node": HOST } }])
}

pub(super) fn stop() -> Json {
    json!([{ "name": "Stop the service", "service": { "name": SERVICE, "state": "stopped" } }])
}

pub(super) fn start() -> Json {
    service("Start the service", "started", "'start'")
}

/// `step` is an expression for the argument of `k3sup_timeout`.
fn service(name: &str, state: &str, step: &str) -> Json {
    let timeout = format!("{{{{ k3sup_timeout({step}) }}}}");
    json!([{ "name": name, "service": { "name": SERVICE, "state": state, "timeout": timeout } }])
}

pub(super) fn restart(kind: Kind) -> Json {
    let restart = |step| service("Restart the service", "restarted", step);
    match kind {
        Kind::Settings => restart("'start' if role == 'server' else 'join_agent'"),
        Kind::Repair => restart("'start_cluster' if role == 'server' else 'join_agent'"),
        Kind::Release => restart("'upgrade'"),
        Kind::Restart => restart("'start'"),
        // The start may have to convert the datastore.
        Kind::Offline => service("Start the service", "started", "'start_cluster'"),
        Kind::Reload => json!([]),
        Kind::Rollback => service("Restart with the previous files", "restarted", "'rollback'"),
        // A lab host shares the operating system of the control node.
        Kind::Reboot => json!([
            {
                "name": "Reboot the host",
                "reboot": { "reboot_timeout": "{{ k3sup_setting('reboot_timeout') }}" },
                "when": "not ansible_facts.lab_root",
            },
            {
                "name": "Restart the lab node instead of rebooting",
                "service": { "name": SERVICE, "state": "restarted" },
                "when": "ansible_facts.lab_root is truthy and role != 'loadbalancer'",
            },
        ]),
    }
}

/// `has_edits` says that there are drop-ins to undo.
pub(super) fn wait_until_ready(kind: Kind, has_edits: bool) -> Json {
    // Without a change to undo, nothing is gained by giving up at the second crash.
    let (timeout, fail_on_crash) = match kind {
        Kind::Settings => ("{{ k3sup_timeout('ready') }}", true),
        Kind::Release => ("{{ k3sup_timeout('upgrade') }}", true),
        Kind::Rollback => ("{{ k3sup_timeout('rollback') }}", true),
        Kind::Reboot => ("{{ 300 }}", has_edits),
        Kind::Restart | Kind::Offline | Kind::Reload | Kind::Repair => {
            ("{{ k3sup_timeout('ready') }}", has_edits)
        }
    };
    let node = if kind == Kind::Rollback { "rolled-back node" } else { "node" };
    json!([{
        "name": format!("Wait until the {node} is ready"),
        "ready": { "timeout": timeout, "fail_on_crash": fail_on_crash },
    }])
}

pub(super) fn wait_until_caught_up() -> Json {
    json!([{
        "name": "Wait until the member has caught up",
        "member": { "state": "caught_up", "node": HOST, "timeout": MEMBER_TIMEOUT },
    }])
}

/// Undoes the drop-ins in the variable `k3sup_drop_ins`, whose values are data from the host.
pub(super) fn undo_drop_ins() -> Json {
    let each = |name: &str, module: &str, arguments: Json, condition: &str| {
        json!({
            "name": name,
            module: arguments,
            "when": condition,
            "diff": false,
            "loop": "{{ k3sup_drop_ins }}",
            "loop_control": { "label": "{{ item.path }}" },
        })
    };
    let path = "{{ item.path }}";
    // A link stays a link, and a file keeps its mode. The next task replaces a link, not its target.
    let argv = ["cp", "-pP", path, "{{ item.rejected }}"];
    let keep = json!({ "argv": argv, "expand_argument_vars": false });
    let restore = json!({ "content": "{{ item.content }}", "dest": path, "mode": "0600" });
    json!([
        each("Keep the rejected drop-ins", "command", keep, "true"),
        each("Restore the edited drop-ins", "copy", restore, "not item.is_new"),
        each("Remove the new drop-ins", "file", json!({ "path": path, "state": "absent" }), "item.is_new"),
        { "import_tasks": "unblock-service.yml" },
    ])
}

pub(super) fn discard_previous_files() -> Json {
    json!([{
        "name": "Delete the previous files",
        "file": { "path": "{{ layout.data_dir }}/k3sup-previous", "state": "absent" },
        "changed_when": false,
    }])
}

/// Ends an upgrade that has not replaced the binary. The marker of an earlier run stays.
pub(super) fn abandon_release() -> Json {
    json!([{
        "name": "Remove this run's upgrade marker",
        "file": { "path": "{{ layout.binary }}.upgrading", "state": "absent" },
        "when": "not upgrade_marker.stat.exists",
    }])
}

pub(super) fn remove_upgrade_marker() -> Json {
    json!([{
        "name": "Remove the upgrade marker",
        "file": { "path": "{{ layout.binary }}.upgrading", "state": "absent" },
    }])
}
