//! Runs the fault table or the generator of `tests/hosts/chaos`.

use anyhow::{Context, Result, bail, ensure};
use xshell::{Shell, cmd};

use crate::flags::Chaos;
use crate::{process, tools};

/// Installs what the hosts need, and passes the options to the test, which validates them.
pub(crate) fn run(sh: &Shell, options: Chaos) -> Result<()> {
    let _image = match options.on.as_deref() {
        None | Some("lab") => None,
        Some(kind @ ("hosts" | "pods")) => {
            ensure!(process::is_root(sh)?, "`--on {kind}` needs root");
            let image = if kind == "pods" {
                tools::install(sh, &["kubernetes".to_owned()])?;
                tools::kubernetes::install_hosts(sh)?
            } else {
                tools::host_image::install_default(sh)?
            };
            Some(sh.push_env("K3SUP_TEST_HOSTS", image))
        }
        Some(other) => bail!("`--on` must be lab, hosts or pods, not `{other}`"),
    };
    let test = if options.table { "chaos::soak_table" } else { "chaos::soak_sequences" };
    let mut command = cmd!(sh, "cargo test --locked --test hosts {test} -- --ignored --nocapture");
    if let Some(program) = options.program {
        let path =
            program.canonicalize().with_context(|| format!("cannot find {}", program.display()))?;
        command = command.env("K3SUP_CHAOS_PROGRAM", path);
    }
    let variables = [
        ("ON", options.on),
        ("SERVERS", options.servers),
        ("STEPS", options.steps),
        ("HOURS", options.hours),
        ("SEED", options.seed),
        ("JOBS", options.jobs),
        ("ONLY", options.only),
        ("SKIP", options.skip),
        ("REPLAY", options.replay),
        ("TIMEOUT", options.timeout),
    ];
    let given = variables
        .into_iter()
        .filter_map(|(name, value)| Some((format!("K3SUP_CHAOS_{name}"), value?)));
    Ok(command.envs(given).run()?)
}
