//! Runs the fault table or the generator of `tests/hosts/chaos`.

use anyhow::{Context, Result, bail, ensure};
use xshell::{Shell, cmd};

use crate::flags::Chaos;
use crate::{k3s, process, tools};

/// Installs what the hosts need, and passes the options to the test, which validates them.
pub(crate) fn run(sh: &Shell, options: Chaos) -> Result<()> {
    let on = options.on.as_deref().unwrap_or("lab");
    ensure!(on == "lab" || process::is_root(sh)?, "`--on {on}` needs root");
    ensure!((on == "k3s") == options.k3s.is_some(), "`--on k3s` and `--k3s` need each other");
    if let Some(binary) = &options.k3s {
        sh.set_var("K3SUP_TEST_K3S", k3s::release(sh, binary)?);
    }
    if matches!(on, "pods" | "k3s") {
        tools::install(sh, &["kubernetes".to_owned()])?;
    }
    let image = match on {
        "lab" => None,
        "hosts" => Some(tools::host_image::install_default(sh)?),
        "pods" => Some(tools::kubernetes::install_hosts(sh)?),
        "k3s" => Some(k3s::host_image(sh)?),
        other => bail!("`--on` must be lab, hosts, pods or k3s, not `{other}`"),
    };
    let _image = image.map(|image| sh.push_env("K3SUP_TEST_HOSTS", image));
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
