//! What a playbook has declared for one node, and which steps of the driver follow from that.

use k3sup_rs_protocol::layout::Role;
use k3sup_rs_runner::event::Status;
use k3sup_rs_runner::execution::job::{ItemOutcome, ItemStage, Job};
use serde::Deserialize;
use serde_json::Value as Json;

use super::drop_ins::EditedDropIn;
use super::judge::Rejection;
use super::stage::StepFailure;
use crate::Run;
use crate::envelope::progress;
use crate::phases::repair::previous_files;

/// The kind of a disruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    /// The node restarts with files that earlier tasks have written, or returns to the previous ones.
    Settings,
    /// The node restarts with another binary, or returns to the previous one if that does not start.
    Release,
    Restart,
    Reboot,
    /// The tasks apply while the node is stopped.
    Offline,
    /// The tasks make the running node restart its Kubernetes components. Its store and pods keep running.
    Reload,
    /// A broken node restarts. The playbook waits for it, and a later play judges its files.
    Repair,
    /// A node whose repair has failed returns to its previous files.
    Rollback,
}

/// The arguments of a `node_disruption` task.
#[derive(Debug, Deserialize)]
pub(super) struct Request {
    kind: Kind,
    /// The file with the tasks that apply the change.
    pub(super) apply: Option<String>,
    #[serde(default)]
    pub(super) drain: bool,
    /// Without it, the driver only finishes what an earlier play or run has begun.
    #[serde(default = "yes")]
    pub(super) restart: bool,
    /// Whether the node works. One that is new or broken has nothing to take out of service.
    #[serde(default = "yes")]
    serving: bool,
}

const fn yes() -> bool {
    true
}

/// The point at which the disruption of a node has gone wrong.
#[derive(Debug)]
pub(super) enum Setback {
    NotRestarted(StepFailure),
    NotStarted(StepFailure),
    /// The node runs, but was not uncordoned, or its workloads or hook have failed.
    NotReturned(StepFailure),
    Harmed(Rejection),
}

/// One node of a disruption.
#[derive(Debug)]
pub(super) struct Node {
    /// The index of its host.
    pub(super) index: usize,
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) request: Request,
    role: Option<Role>,
    pub(super) is_k3s: bool,
    /// Whether new settings have replaced files to which it can return.
    pub(super) has_previous_files: bool,
    /// The user's own files with which it has yet to start, and to whose running values it can return.
    pub(super) edited_drop_ins: Vec<EditedDropIn>,
    /// Whether an unfinished run of the same command has restarted it.
    was_restarted: bool,
    /// Whether its hook or drain may have run.
    pub(super) is_out_of_service: bool,
    pub(super) setback: Option<Setback>,
    /// The result of the playbook's task.
    pub(super) outcome: ItemOutcome,
}

impl Node {
    /// Reads the request of `job`, unless the job is skipped. Fails the job if its request is invalid.
    pub(super) fn of(run: &Run<'_>, job: &mut Job) -> Option<Self> {
        let (host, item) = (run.hosts.get(job.owner)?, job.items.first_mut()?);
        let arguments = Json::Object(item.stage.input()?.args.clone());
        let mut request = match Request::deserialize(arguments) {
            Ok(request) => request,
            Err(error) => {
                item.stage = ItemStage::Ended(Box::new(ItemOutcome::failed(error.to_string())));
                return None;
            }
        };
        request.serving &= !run.context.options.past_fence;
        let was_restarted = request.restart && progress::is_finished(run, host.name());
        request.restart &= !was_restarted;
        Some(Self {
            index: job.owner,
            name: host.name().to_owned(),
            kind: request.kind,
            role: host.fleet.role,
            is_k3s: run.cluster.locations.get(host.name()).is_some_and(|it| it.k3s.is_some()),
            has_previous_files: request.kind == Kind::Settings
                && previous_files::of(host).is_some_and(|files| !files.is_empty()),
            edited_drop_ins: Vec::new(),
            request,
            was_restarted,
            is_out_of_service: false,
            setback: None,
            outcome: ItemOutcome::default(),
        })
    }

    pub(super) fn is_on_track(&self) -> bool {
        self.setback.is_none()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.outcome.status == Status::Failed
    }

    pub(super) fn restarts(&self) -> bool {
        self.request.restart
    }

    /// A load balancer is only rebooted.
    fn is_node(&self) -> bool {
        matches!(self.role, Some(Role::Server | Role::Agent))
    }

    /// Returns whether a working node restarts.
    pub(super) fn interrupts(&self) -> bool {
        self.is_node() && self.request.restart && self.request.serving
    }

    pub(super) fn interrupts_server(&self) -> bool {
        self.interrupts() && self.role == Some(Role::Server) && self.kind != Kind::Repair
    }

    /// Returns whether this run or the one that it continues interrupts a server.
    pub(super) fn is_restarted_server(&self) -> bool {
        self.interrupts_server() || (self.was_restarted && self.role == Some(Role::Server))
    }

    /// Returns whether the driver waits until the other servers can do without this one. For new
    /// settings alone, the plan and the restart itself refuse instead of waiting.
    pub(super) fn needs_spare(&self) -> bool {
        self.interrupts_server()
            && match self.kind {
                Kind::Settings => self.request.drain,
                Kind::Release | Kind::Restart | Kind::Reboot | Kind::Offline => true,
                Kind::Reload | Kind::Repair | Kind::Rollback => false,
            }
    }

    /// Returns whether a repair or a killed run has already restarted the node with its new files.
    pub(super) fn has_only_to_be_judged(&self) -> bool {
        self.has_previous_files && !self.request.restart
    }

    /// Returns whether harm that follows its restart can be undone. That of a reboot or a release has
    /// other likely causes than a drop-in.
    pub(super) fn is_reversible(&self) -> bool {
        self.has_previous_files || (self.kind == Kind::Restart && self.has_edited_drop_ins())
    }

    pub(super) fn has_edited_drop_ins(&self) -> bool {
        !self.edited_drop_ins.is_empty()
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.has_previous_files || (self.interrupts() && self.kind != Kind::Repair)
    }

    /// A command that has nothing to do for a node still returns it, because a killed run may not have.
    pub(super) fn returns_to_service(&self) -> bool {
        match self.kind {
            Kind::Settings => self.interrupts(),
            Kind::Release | Kind::Restart | Kind::Reboot | Kind::Offline => self.is_node(),
            Kind::Reload | Kind::Repair | Kind::Rollback => false,
        }
    }

    /// Returns whether the change has failed on a node that worked without it, so that no further
    /// node may get it.
    pub(super) fn ends_rollout(&self) -> bool {
        self.kind == Kind::Settings
            && self.has_failed()
            && (self.interrupts() || self.has_previous_files)
    }
}
