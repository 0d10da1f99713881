//! Runs rustdoc on every library, to lint the doc comments and to describe the API as JSON.
//!
//! `cargo doc` cannot use the artifacts of `cargo build`, so in CI it would check all dependencies
//! again. This module passes the artifacts of any [`Compilation`] to rustdoc instead.

use anyhow::{Context, Result, ensure};
use jzon::JsonValue;
use xshell::{Cmd, Shell, cmd};

use crate::compile::{Compilation, Library};
use crate::workspace::{self, Metadata, text};

/// The manifest fields that Cargo passes to the compiler as `CARGO_PKG_*` variables.
const PACKAGE_FIELDS: [&str; 7] =
    ["name", "version", "description", "homepage", "repository", "license", "rust_version"];

/// Returns rustdoc's JSON for each library, with private and hidden items. Any warning is an error.
pub(crate) fn document(sh: &Shell, compilation: &Compilation) -> Result<Vec<JsonValue>> {
    let metadata = Metadata::load(sh)?;
    let out_dir = workspace::empty_target_dir(sh, "rustdoc-json")?;
    let (mut crates, mut failed) = (Vec::new(), Vec::new());
    for package in metadata.members() {
        let Some(library) = compilation.libraries(&package["id"]).pop() else { continue };
        let name = library.name();
        eprintln!("Documenting {name}");
        let rustdoc = command(sh, package, &library)?
            .args(extern_flags(sh, &metadata.dependencies(package), &library, compilation)?)
            .arg("--out-dir")
            .arg(&out_dir);
        // `secret` keeps the long command line out of the log.
        if rustdoc.quiet().secret().run().is_err() {
            failed.push(name);
            continue;
        }
        let json = sh.read_file(out_dir.join(format!("{name}.json")))?;
        crates.push(jzon::parse(&json).with_context(|| format!("cannot parse {name}.json"))?);
    }
    ensure!(failed.is_empty(), "rustdoc failed for {}", failed.join(", "));
    Ok(crates)
}

/// Returns the rustdoc command for one library, with the flags and variables that Cargo would set.
fn command<'a>(sh: &'a Shell, package: &JsonValue, library: &Library<'_>) -> Result<Cmd<'a>> {
    let target = &library.artifact["target"];
    let deps_dir = library.path.parent().context("a library has no directory")?;
    let mut rustdoc = cmd!(sh, "rustdoc --crate-type lib -L dependency={deps_dir}")
        .args(["--crate-name", library.name(), "--edition", text(&target["edition"])])
        .arg(text(&target["src_path"]))
        .args(["--document-private-items", "--document-hidden-items", "--deny", "warnings"])
        // The JSON output is unstable.
        .args(["-Z", "unstable-options", "--output-format", "json"])
        .env("RUSTC_BOOTSTRAP", "1")
        .env("CARGO_CRATE_NAME", library.name())
        .env("CARGO_MANIFEST_DIR", workspace::package_dir(package)?);
    for field in PACKAGE_FIELDS {
        rustdoc = rustdoc.env(format!("CARGO_PKG_{}", field.to_uppercase()), text(&package[field]));
    }
    for feature in library.artifact["features"].members() {
        rustdoc = rustdoc.arg(format!("--cfg=feature=\"{feature}\""));
    }
    Ok(rustdoc)
}

/// Returns an `--extern` flag for each compiled dependency of `library`.
fn extern_flags(
    sh: &Shell,
    dependencies: &[(&str, &JsonValue)],
    library: &Library<'_>,
    compilation: &Compilation,
) -> Result<Vec<String>> {
    // If a dependency was compiled twice, only the library itself records which build it uses.
    let path = library.path;
    let linked = cmd!(sh, "rustc -Z ls=root {path}").env("RUSTC_BOOTSTRAP", "1").read()?;
    let flags = dependencies.iter().filter_map(|(name, package_id)| {
        let builds = compilation.libraries(package_id);
        let build = builds.iter().max_by_key(|build| linked.contains(&build.unit_name()))?;
        Some(format!("--extern={name}={}", build.path.display()))
    });
    Ok(flags.collect())
}
