//! Checks the GitHub workflows, the shell scripts and the Python files.

use anyhow::Result;
use xshell::{Shell, cmd};

use crate::tools;

/// Runs actionlint on all workflows, `ShellCheck` on their scripts and on the project's own, and Ruff.
pub(crate) fn run(sh: &Shell) -> Result<()> {
    let bin = tools::static_check_tools(sh)?;
    // Without arguments, actionlint only finds the workflows in a Git checkout.
    let mut workflows = sh.read_dir(".github/workflows")?;
    workflows.extend(
        ["examples/cluster-in-ci/workflow.yml", "examples/team-workflow.yml"].map(Into::into),
    );
    // An empty `-pyflakes` keeps the result independent of what else is installed.
    cmd!(sh, "{bin}/actionlint -shellcheck={bin}/shellcheck -pyflakes= {workflows...}").run()?;
    cmd!(sh, "{bin}/shellcheck install.sh .ci/run .github/package-macos.sh docs/images/record.sh")
        .run()?;
    cmd!(sh, "{bin}/ruff check --no-cache --config .config/ruff.toml").run()?;
    Ok(cmd!(sh, "{bin}/ruff format --check --no-cache --config .config/ruff.toml").run()?)
}
