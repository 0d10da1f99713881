//! The keywords and variables that a task receives from the roles, includes and blocks around it.

use std::sync::Arc;

use super::{BlockScope, BlockSection};
use crate::playbook::{Block, Inherited, PlaybookRole, VarLayer, layer};

/// The variables of a task, grouped by precedence. Within a list, later layers take precedence.
#[derive(Clone, Debug, Default)]
pub struct TaskVarLayers {
    /// The defaults of the enclosing roles. Inventory variables override them.
    pub defaults: Vec<Arc<VarLayer>>,
    /// The variables of the enclosing roles. They override play variables.
    pub roles: Vec<Arc<VarLayer>>,
    /// The variables of the blocks and the task.
    pub own: Vec<Arc<VarLayer>>,
    /// The parameters of roles, followed by those of includes. They override facts.
    pub params: Vec<Arc<VarLayer>>,
}

/// One occurrence of a role in a program.
#[derive(Clone, Debug)]
pub(super) struct RoleRun {
    /// The number of the role's block.
    pub(super) block: usize,
    pub(super) role: Arc<PlaybookRole>,
    /// The loop variables of the role's `include_role`. Other values make it a different role.
    pub(super) loop_vars: Arc<VarLayer>,
}

/// Everything that surrounds a list of tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct Enclosing {
    pub(super) inherited: Inherited,
    pub(super) layers: TaskVarLayers,
    /// The blocks, outermost first.
    pub(super) scopes: Vec<BlockScope>,
    /// The innermost role.
    pub(super) role_run: Option<RoleRun>,
    /// The loop variables of the `include_role` whose role comes next.
    pub(super) loop_vars: Arc<VarLayer>,
    /// The roles that led here, outermost first.
    roles: Vec<Arc<PlaybookRole>>,
    /// The number of parameter layers that belong to roles.
    role_params_count: usize,
}

impl Enclosing {
    /// Returns these surroundings extended with the keywords of a play, block or task.
    pub(super) fn with_keywords(&self, inner: &Inherited) -> Self {
        let mut layers = self.layers.clone();
        if !inner.vars.is_empty() {
            layers.own.push(Arc::new(layer(&inner.vars)));
        }
        Self {
            inherited: self.inherited.merged_with(inner),
            layers,
            scopes: self.scopes.clone(),
            role_run: self.role_run.clone(),
            loop_vars: Arc::clone(&self.loop_vars),
            roles: self.roles.clone(),
            role_params_count: self.role_params_count,
        }
    }

    /// Returns the surroundings of the body of `block`, which has this `number`.
    pub(super) fn with_block(&self, block: &Block, number: usize) -> Self {
        let mut inner = self.with_keywords(&block.inherited);
        inner.scopes.push(BlockScope { block: number, section: BlockSection::Body });
        if let Some(role) = &block.role {
            inner.enter_role(role);
            let loop_vars = std::mem::take(&mut inner.loop_vars);
            inner.role_run = Some(RoleRun { block: number, role: Arc::clone(role), loop_vars });
        }
        if !block.params.is_empty() {
            inner.layers.params.insert(inner.role_params_count, Arc::new(layer(&block.params)));
            inner.role_params_count += 1;
        }
        inner
    }

    /// Replaces the role variables with those that `role` sees. As in Ansible, the roles that led
    /// to it override the defaults of its dependencies, but not their variables.
    fn enter_role(&mut self, role: &Arc<PlaybookRole>) {
        let (parents, dependencies) = (self.roles.iter(), role.dependencies.iter());
        let defaults = (dependencies.clone().map(|role| &role.defaults))
            .chain(parents.clone().map(|role| &role.own_defaults))
            .chain([&role.own_defaults]);
        let vars = (parents.flat_map(|role| [&role.entry_vars, &role.own_vars]))
            .chain(dependencies.map(|role| &role.vars))
            .chain([&role.own_vars, &role.entry_vars]);
        self.layers.defaults = defaults.filter(|layer| !layer.is_empty()).cloned().collect();
        self.layers.roles = vars.filter(|layer| !layer.is_empty()).cloned().collect();
        self.roles.push(Arc::clone(role));
    }
}
