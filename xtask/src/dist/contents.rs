//! The contents that all packages share: manual pages, shell completions, documentation, and the
//! programs for hosts of other architectures.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

use super::binary_check::emulator;
use super::{Binaries, install_for_hosts};
use crate::workspace::{self, Metadata, PRODUCT, text};

/// The directory of `target/` in which packages are assembled. `[package.metadata.deb]` names it.
pub(super) const STAGING: &str = "staging";

const DOCUMENTATION: [&str; 5] = ["README.md", "CHANGELOG.md", "LICENSE", "docs", "inventories"];

const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/k3sup-rs"),
    ("zsh", "zsh/site-functions/_k3sup-rs"),
    ("fish", "fish/vendor_completions.d/k3sup-rs.fish"),
];

/// The architecture-independent part of a release.
pub(super) struct Contents {
    pub(super) version: String,
    pub(super) description: String,
    pub(super) license: String,
    /// The directory in which packages are assembled.
    pub(super) staging: PathBuf,
    /// The files that belong in `/usr/share`.
    share: PathBuf,
    /// The program of each architecture in the release.
    programs: Vec<PathBuf>,
}

impl Contents {
    /// Generates the files with one of the binaries, natively or under QEMU.
    pub(super) fn generate(sh: &Shell, all: &[Binaries]) -> Result<Self> {
        let native = all.iter().find(|binaries| binaries.arch == std::env::consts::ARCH);
        let (launcher, program) = native
            .map(|binaries| (None, &binaries.program))
            .or_else(|| all.iter().find_map(|b| Some((Some(emulator(&b.arch)?), &b.program))))
            .context("no binary runs here to write the manual pages; install qemu-user-static")?;
        let product = || match &launcher {
            Some(qemu) => sh.cmd(qemu).arg(program).quiet(),
            None => sh.cmd(program).quiet(),
        };

        let staging = workspace::empty_target_dir(sh, STAGING)?;
        let share = staging.join("share");
        let man = sh.create_dir(share.join("man/man1"))?;
        product().arg("man").arg(&man).run()?;
        cmd!(sh, "gzip --no-name --recursive {man}").quiet().run()?;
        for (shell, file) in COMPLETIONS {
            sh.write_file(
                share.join(file),
                product().args(["completion", shell]).output()?.stdout,
            )?;
        }
        let doc = sh.create_dir(share.join("doc").join(PRODUCT))?;
        cmd!(sh, "cp --recursive {DOCUMENTATION...} {doc}").quiet().run()?;

        let metadata = Metadata::load(sh)?;
        let package = metadata.members().find(|package| package["name"] == PRODUCT);
        let package = package.context("the workspace has no root package")?;
        let field = |name: &str| text(&package[name]).to_owned();
        Ok(Self {
            version: field("version"),
            description: field("description"),
            license: field("license"),
            staging,
            share,
            programs: all.iter().map(|binaries| binaries.program.clone()).collect(),
        })
    }

    /// Copies the files for the package of `own` to `prefix/share`.
    pub(super) fn install(&self, sh: &Shell, own: &Binaries, prefix: &Path) -> Result<()> {
        let share = &self.share;
        sh.create_dir(prefix)?;
        cmd!(sh, "cp --recursive {share} {prefix}").quiet().run()?;
        let dir = prefix.join("share").join(PRODUCT);
        let mut others = self.programs.iter().filter(|program| **program != own.program);
        others.try_for_each(|program| install_for_hosts(sh, program, &dir))
    }
}

/// Sets the modes in `tree` to 0755 and 0644, so that a package does not depend on the umask.
pub(super) fn normalize_modes(sh: &Shell, tree: &Path) -> Result<()> {
    Ok(cmd!(sh, "chmod --recursive u=rwX,go=rX {tree}").quiet().run()?)
}
