//! `certificate rotate-ca` with K3s: the cluster takes new CAs, and all nodes start again with them.

use serde_json::json;

use super::RotateCa;
use crate::cli::output::Format;
use crate::cli::playbook::{self, Finished, Purpose, RunArgs};
use crate::cli::{ask, clusters, kubeconfig, output};
use crate::error::{ExitCode, Failure};
use crate::inventory::Inventory;

const BEGINNING: &str = "certificate-rotate-ca.yml";

pub(super) async fn rotate_ca(args: RotateCa, inventory: &Inventory) -> Result<(), Failure> {
    let mut run = args.run;
    let has_tags = !run.tags.is_empty() || !run.skip_tags.is_empty();
    if args.until.is_some() || run.limit.is_some() || has_tags {
        let message = "all nodes of K3s get new CAs in one run";
        let hint = "leave out --until, --limit and tags";
        return Err(Failure::new(ExitCode::BadInput, message).hint(hint));
    }
    run.extra_vars.extend(args.path.map(|path| json!({ "k3s_ca_path": path }).to_string()));
    let mut asked = None;
    let mut step = async |run: &RunArgs, name: &str| -> Result<Finished, Failure> {
        let finished =
            playbook::run_on(run, run.cluster()?, &mut asked, name, Purpose::Tend).await?;
        playbook::ended(&finished.summary, run.check).map(|()| finished)
    };
    if run.check {
        return step(&run, BEGINNING).await.map(drop);
    }
    let cluster = &inventory.cluster_name;
    ask::confirm(&format!("Replace the CAs of cluster {cluster} and restart its nodes?"), run.yes)?;
    // It also ends here when a node is away, whose token would go on naming the old CA.
    step(&RunArgs { tags: vec!["ask".to_owned()], ..run.clone() }, BEGINNING).await?;
    clusters::forget_ca(cluster)?;
    step(&run, BEGINNING).await?;
    step(&run, "restart.yml").await?;
    let finished = step(&run, "certificate-rotate-ca-end.yml").await?;
    kubeconfig::keep(&finished.inventory, &finished.reach).await?;
    if run.output != Format::Text {
        return Ok(());
    }
    let path = run.inventory.to_string_lossy();
    let path = shell_words::quote(&path);
    output::line(&format!(
        "\nAll nodes have the new CAs. What the old ones signed holds until it expires. Next:\n  \
         k3sup-rs kubeconfig -i {path}\n  k3sup-rs snapshot save -i {path}    # older ones have the old CAs"
    ))
}
