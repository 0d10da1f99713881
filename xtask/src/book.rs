//! Builds the manual, and checks its links.

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

use crate::{tools, workspace};

/// Builds `docs/` into `target/book`, and fails if a link to a page or an anchor is broken.
pub(crate) fn run(sh: &Shell) -> Result<()> {
    let bin = tools::static_check_tools(sh)?;
    let book = workspace::target_dir(sh, "book")?;
    cmd!(sh, "{bin}/mdbook build --dest-dir {book}").run()?;
    cmd!(sh, "{bin}/lychee --offline --include-fragments --no-progress --root-dir {book} {book}")
        .run()
        .context("the manual has broken links")?;
    println!("{}", book.join("index.html").display());
    Ok(())
}
