//! Finds and renders the files on the control node that inventory variables name.

use std::path::{Path, PathBuf};

use k3sup_rs_core::fs::expand_home;
use k3sup_rs_core::limits::YAML_BYTES_MAX;
use k3sup_rs_core::vault::is_encrypted;
use k3sup_rs_core::yaml;
use k3sup_rs_distribution::release::{DownloadError, ReleaseDownloader};
use k3sup_rs_template::{Engine, RenderedText, Vars, file_error, sops};

/// Returns the path for `name`, which is relative to the inventory or else to the working directory.
pub(super) fn find(
    engine: &Engine,
    vars: &Vars,
    variable: &str,
    name: &str,
) -> Result<PathBuf, String> {
    let path = expand_home(name);
    let directory = engine.render("{{ inventory_dir }}", vars).ok();
    let beside_inventory = directory.map(|directory| Path::new(&directory.text).join(&path));
    let mut candidates = beside_inventory.into_iter().chain([path]);
    let problem = match candidates.find(|path| path.exists() || path.is_symlink()) {
        Some(path) if path.exists() => return Ok(path),
        Some(_) => "is a broken symbolic link",
        None if is_url(name) => {
            "is a URL, which is not supported: download the file, and list its path"
        }
        None if name.contains(['*', '?', '[']) => {
            "is a glob pattern, which is not supported: list each file, or a directory of manifests"
        }
        None => "is neither next to the inventory nor in the working directory",
    };
    Err(format!("`{variable}`: {name} {problem}"))
}

pub(super) fn is_url(name: &str) -> bool {
    name.contains("://")
}

pub(super) fn has_login(url: &str) -> bool {
    let authority = url.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    authority.is_some_and(|authority| authority.contains('@'))
}

/// Returns the path of a copy of the manifest at `url`.
pub(super) async fn download(url: &str, sha256: Option<&str>) -> Result<PathBuf, String> {
    if has_login(url) {
        return Err("a URL must not hold a login: download the file, and list its path".to_owned());
    }
    let sha256 = sha256.ok_or_else(|| {
        format!(
            "{url} is a URL, and needs a checksum: list it as `{{src: URL, sha256: CHECKSUM}}`, \
             with the result of `curl -fsSL URL | sha256sum`"
        )
    })?;
    let downloader = ReleaseDownloader::new("manifests").map_err(|error| error.to_string())?;
    downloader.fetch_pinned(url, sha256).await.map_err(|error| match error {
        DownloadError::Http { .. } => format!("cannot download {error}"),
        _ => error.to_string(),
    })
}

pub(super) fn has_template_suffix(path: &Path) -> bool {
    path.extension().is_some_and(|suffix| suffix == "j2")
}

/// Returns the text of a file in UTF-8 or UTF-16, decrypted if `ansible-vault` or SOPS encrypted it.
pub(super) fn read(vars: &Vars, path: &Path) -> Result<RenderedText, String> {
    let file = read_yaml(vars, path)?;
    for (number, line) in (1..).zip(file.text.lines()) {
        let position = yaml::SourcePosition::new(path.display().to_string(), number, 1);
        yaml::require_decoded(line, &position).map_err(|error| yaml::report(&[error]))?;
    }
    Ok(file)
}

/// Like [`read`], for a text whose parser refuses undecodable bytes outside its comments.
pub(super) fn read_yaml(vars: &Vars, path: &Path) -> Result<RenderedText, String> {
    let name = path.display().to_string();
    if path.is_symlink() && !path.exists() {
        return Err(format!("{name} is a broken symbolic link"));
    }
    let unreadable = |error: std::io::Error| format!("cannot read {name}: {error}");
    let metadata = path.metadata().map_err(unreadable)?;
    if !metadata.is_file() || metadata.len() > YAML_BYTES_MAX as u64 {
        return Err(format!("{name} is not a file of at most {YAML_BYTES_MAX} bytes"));
    }
    let mut bytes = std::fs::read(path).map_err(unreadable)?;
    let secret = is_encrypted(&bytes);
    if secret {
        let control_node = vars.outside().ok_or_else(|| "no vault password was given".to_owned());
        let plain =
            control_node.and_then(|node| node.open_vault_bytes(&String::from_utf8_lossy(&bytes)));
        bytes = plain.map_err(|error| format!("cannot decrypt {name}: {error}"))?;
    }
    let text = yaml::decode(&bytes).into_owned();
    let plain = open_sops(path, &text)?;
    Ok(RenderedText { secret: secret || plain.is_some(), text: plain.unwrap_or(text) })
}

/// Returns the plaintext of the file at `path`, if SOPS has encrypted its `text`.
pub(super) fn open_sops(path: &Path, text: &str) -> Result<Option<String>, String> {
    let name = path.display().to_string();
    let plain =
        sops::decrypt(&name, text).map_err(|reason| format!("cannot decrypt {name}: {reason}"))?;
    Ok(plain.map(|plain| plain.expose().to_owned()))
}

/// Renders `template`, the content of the file at `path`.
pub(super) fn render(
    engine: &Engine,
    vars: &Vars,
    path: &Path,
    template: &RenderedText,
) -> Result<RenderedText, String> {
    let rendered = engine.render(&template.text, vars).map_err(|error| {
        let error = file_error(error, template.secret);
        let (name, line) = (path.display(), error.line.map_or_default(|line| format!(":{line}")));
        format!("{name}{line}: {error}; if the file is not a template, list it as `{{src: …, template: false}}`")
    })?;
    if let Some(trace) = vars.outside().and_then(|context| context.trace()) {
        trace.locate(&template.text, &yaml::SourcePosition::new(path.display().to_string(), 1, 1));
    }
    Ok(RenderedText { secret: rendered.secret || template.secret, ..rendered })
}
