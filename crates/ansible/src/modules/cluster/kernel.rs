//! The `k3sup_kernel` module: gives a host the inventory's kernel modules and parameters, either in
//! the running kernel or, with `persistent`, in the two files that it reads at boot.

mod running;
#[cfg(test)]
mod tests;

use k3sup_rs_protocol::{Change, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::coerce::CoercingDeserializer;
use crate::modules::files::edit::{EditArgs, EditableFile, file_read};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
};

/// The files that are read at boot. User data writes the same ones, without [`HEADER`].
const MODULES_FILE: &str = "/etc/modules-load.d/k3sup.conf";
const SYSCTL_FILE: &str = "/etc/sysctl.d/90-k3sup.conf";

/// The first line of both files. A file without it is never deleted.
const HEADER: &str = "# Written by k3sup-rs from the inventory.";

/// The prefixes of the parameters that exist only with a module. The node loads some of these
/// modules itself, but at boot that is too late.
const PROVIDERS: [(&str, &str); 5] = [
    ("net.bridge.", "br_netfilter"),
    ("net.ipv4.vs.", "ip_vs"),
    ("net.netfilter.nf_conntrack_", "nf_conntrack"),
    ("net.nf_conntrack_max", "nf_conntrack"),
    ("sunrpc.", "sunrpc"),
];

pub(crate) static KERNEL: ModuleSpec = module_spec(
    "k3sup_kernel",
    &["modules", "sysctl", "persistent", "root", "retain", "announce", "awaits_packages"],
    &[],
    observe,
    plan,
);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Args {
    /// Without `modules` or `sysctl`, its file is left alone.
    modules: Option<Vec<String>>,
    sysctl: Option<Map<String, Json>>,
    persistent: bool,
    /// The root directory of a lab host.
    root: String,
    /// The parameters that stay in the file even if `sysctl` no longer has them.
    retain: Vec<String>,
    /// Whether to warn of the changes to a host on which these settings have never been applied.
    announce: bool,
    /// Whether packages that may contain modules are not installed yet, as in check mode.
    awaits_packages: bool,
}

impl Args {
    /// Returns the names and values of the parameters, in the order in which they are set.
    fn parameters(&self) -> impl Iterator<Item = (&str, String)> {
        self.sysctl.iter().flatten().map(|(name, value)| {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            (name.as_str(), text.trim().to_owned())
        })
    }

    /// Returns `modules`, and the providers of the parameters that `is_selected` accepts.
    fn modules_for(&self, is_selected: impl Fn(&str) -> bool) -> Vec<String> {
        let mut modules = self.modules.clone().unwrap_or_default();
        for (name, _) in self.parameters().filter(|(name, _)| is_selected(name)) {
            let dotted = name.replace('/', ".");
            let provider = PROVIDERS.iter().find(|(prefix, _)| dotted.starts_with(prefix));
            if let Some(&(_, module)) = provider
                && modules.iter().all(|listed| listed.replace('-', "_") != module)
            {
                modules.push(module.to_owned());
            }
        }
        modules
    }

    fn open(&self, host_state: &HostState, file: &str) -> Result<EditableFile, PlanError> {
        EditableFile::open(host_state, &format!("{}{file}", self.root))
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let args = Args::deserialize(CoercingDeserializer(args.clone().into())).unwrap_or_default();
    let paths = [MODULES_FILE, SYSCTL_FILE].map(|file| format!("{}{file}", args.root));
    let files = paths.iter().flat_map(|path| [path_read(path, true), file_read(path)]);
    let query = running::query(&args).filter(|_| !args.persistent && args.root.is_empty());
    files.chain([Read::Facts]).chain(query).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    if !args.persistent {
        return running::plan(input, host_state, &args);
    }
    let mut plan = ModulePlan::default();
    if args.modules.is_some() {
        let lines = args.modules_for(|_| true);
        plan_file(&mut plan, input, host_state, &args, MODULES_FILE, lines)?;
    }
    if args.sysctl.is_some() {
        let lines = args.parameters().map(|(name, value)| format!("{name} = {value}")).collect();
        plan_file(&mut plan, input, host_state, &args, SYSCTL_FILE, lines)?;
    }
    Ok(plan)
}

fn is_managed(file: &EditableFile) -> bool {
    file.content.as_ref().is_some_and(|text| text.starts_with(HEADER))
}

/// Returns the module or parameter of a line.
fn entry_name(line: &str) -> &str {
    line.split('=').next().unwrap_or_default().trim()
}

/// Adds the change that leaves `lines` in the file at `path`, or deletes it if there are none.
fn plan_file(
    plan: &mut ModulePlan,
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    path: &str,
    mut lines: Vec<String>,
) -> Result<(), PlanError> {
    let file = args.open(host_state, path)?;
    if lines.is_empty() && !is_managed(&file) {
        return Ok(());
    }
    for line in file.content.iter().flat_map(|text| text.lines()) {
        let name = entry_name(line);
        if name.is_empty() || name.starts_with('#') || lines.iter().any(|it| entry_name(it) == name)
        {
            continue;
        }
        if args.retain.iter().any(|retained| *retained == name.replace('/', ".")) {
            lines.push(line.to_owned());
            plan.warn(format!(
                "`{name}` stays in {path}: with `protect-kernel-defaults`, the kubelet would not \
                 start after a reboot without it. Put it back into `sysctl`"
            ));
        } else {
            plan.warn(format!("`{name}` leaves {path}, but stays in effect until the next reboot"));
        }
    }
    if lines.is_empty() {
        let reason = format!("the inventory has nothing for {path}");
        plan.change(Change::Remove { path: file.path }, reason);
        return Ok(());
    }
    let mut write = ModuleInput { diff: input.diff, ..ModuleInput::default() };
    let is_secret = input.is_secret("sysctl") || input.is_secret("modules");
    write.secrets.extend(is_secret.then(|| "content".to_owned()));
    write.args.insert("mode".to_owned(), Json::from(if is_secret { "0600" } else { "0644" }));
    let text = format!("{HEADER}\n{}\n", lines.join("\n"));
    plan.merge(file.plan_write(&write, host_state, &EditArgs::for_path(path), text)?);
    Ok(())
}
