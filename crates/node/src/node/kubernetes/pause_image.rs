//! Chooses the image of the pod sandboxes. containerd's default changes with its releases, and a host
//! without a registry cannot pull the new one, so the node records its choice.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use k3sup_rs_core::pki::files;

use super::{containerd, process};

/// The start of the name of upstream's pause images.
const UPSTREAM: &str = "registry.k8s.io/pause:";

pub(super) struct PauseImage {
    pub(super) name: String,
    /// The file with the name, unless the user has set the image.
    record: Option<PathBuf>,
}

impl PauseImage {
    /// Returns the `configured` image, or the recorded one, or else containerd's default.
    pub(super) async fn choose(configured: Option<&str>, agent_dir: &Path) -> Result<Self, String> {
        if let Some(name) = configured {
            return Ok(Self { name: name.to_owned(), record: None });
        }
        let record = agent_dir.join("pause-image");
        let recorded = files::read_private(&record).map_err(|error| error.to_string())?;
        let mut name = recorded.unwrap_or_default().trim().to_owned();
        if name.is_empty() {
            let config =
                process::output(Path::new(containerd::NAME), &["config", "default"]).await?;
            default_image(&config)
                .ok_or("containerd has no default pause image; set pause-image")?
                .clone_into(&mut name);
            files::create_private_directory(agent_dir)
                .and_then(|()| files::write_private(&record, name.as_bytes()))
                .map_err(|error| error.to_string())?;
        }
        Ok(Self { name, record: Some(record) })
    }

    /// If the archives supply only another version of the pause image, records and returns that.
    pub(super) fn adopt<'a>(&self, imported: &'a BTreeSet<String>) -> Option<&'a str> {
        let record = self.record.as_ref().filter(|_| !imported.contains(&self.name))?;
        let image = imported.iter().find(|image| image.starts_with(UPSTREAM))?;
        files::write_private(record, image.as_bytes()).ok().map(|()| image.as_str())
    }
}

/// Finds the image in the default configuration of containerd 1 or 2.
fn default_image(config: &str) -> Option<&str> {
    let mut settings = config.lines().filter_map(|line| line.trim().split_once(" = "));
    let (_, value) = settings.find(|(key, _)| ["sandbox_image", "sandbox"].contains(key))?;
    Some(value.trim_matches(['"', '\'']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_found_in_both_formats() {
        assert_eq!(
            default_image("  sandbox_mode = \"\"\n  sandbox_image = \"a:1\"\n"),
            Some("a:1")
        );
        assert_eq!(default_image("  sandboxer = 'podsandbox'\n  sandbox = 'a:2'\n"), Some("a:2"));
    }

    #[tokio::test]
    async fn only_an_archive_or_the_user_changes_the_recorded_image() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = ["3.6", "3.10"].map(|tag| format!("{UPSTREAM}{tag}"));
        std::fs::write(directory.path().join("pause-image"), include_str!("fixtures/pause-image"))
            .unwrap();
        let choose = async |image| PauseImage::choose(image, directory.path()).await.unwrap();
        assert_eq!(choose(None).await.adopt(&[old.clone(), new.clone()].into()), None);
        assert_eq!(choose(Some("own")).await.adopt(&[new.clone()].into()), None);
        assert_eq!(choose(None).await.name, old);
        assert!(choose(None).await.adopt(&[new.clone()].into()).is_some());
        assert_eq!(choose(None).await.name, new);
    }
}
