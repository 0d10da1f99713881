//! The inventory's `volume_backup`, and the configuration that a node gets from it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use chrono::{DateTime, Local};
use k3sup_rs_cluster::snapshots::schedule::Schedule;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::SecretText;
use k3sup_rs_protocol::layout::{Distribution, Layout};
use serde::{Deserialize, Serialize};

use crate::retention::Periods;
use crate::{Result, at};

/// The directories whose files must neither leave the host nor be replaced. A volume can name any path.
const PROTECTED: [&str; 7] = ["/boot", "/dev", "/etc", "/proc", "/run", "/sys", "/var/lib/kubelet"];

const BACKENDS: [&str; 10] =
    ["/", "azure:", "b2:", "gs:", "local:/", "rclone:", "rest:", "s3:", "sftp:", "swift:"];

/// The variable `volume_backup`, with its defaults applied.
#[derive(Debug, Deserialize)]
pub struct Settings {
    repository: Secret,
    password: Secret,
    access_key: Option<Secret>,
    secret_key: Option<Secret>,
    #[serde(default)]
    environment: BTreeMap<String, serde_json::Value>,
    schedule: String,
    retention: usize,
    #[serde(flatten)]
    periods: Periods,
    #[serde(default)]
    off_site: bool,
    mount: Option<Mount>,
}

/// The file system that `up` mounts for the repository.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Mount {
    path: PathBuf,
    src: String,
    fstype: String,
    opts: String,
}

impl Mount {
    fn has_password(&self) -> bool {
        let mut names = self.opts.split(',').filter_map(|it| Some(it.split_once('=')?.0));
        names.any(|it| ["pass", "password", "secret"].contains(&it))
    }
}

impl Settings {
    /// Returns the repository's file system, if the inventory mounts it. It holds no secret.
    pub fn mount(&self) -> Option<&Mount> {
        self.mount.as_ref()
    }

    /// Returns whether the user vouches that the repository and the access to it outlast the nodes.
    pub fn is_off_site(&self) -> bool {
        self.off_site
    }

    /// Checks what the catalog of variables cannot.
    pub fn validate(&self) -> Result<()> {
        let repository = self.repository.expose();
        let is_reserved = |name: &String| {
            name.starts_with("RESTIC_PASSWORD") || name.starts_with("RESTIC_REPOSITORY")
        };
        let holds_repository = |path: &Path| {
            path.parent().is_some() && local_path(repository).is_some_and(|it| it.starts_with(path))
        };
        let problem = if !BACKENDS.iter().any(|it| repository.starts_with(it)) {
            "`repository` must be a location of restic, such as s3:https://HOST/BUCKET/FOLDER, or an absolute path"
        } else if self.password.is_empty() {
            "`password` is empty"
        } else if self.access_key.is_some() != self.secret_key.is_some() {
            "`access_key` and `secret_key` must be set together"
        } else if self.environment.keys().any(is_reserved) {
            "`environment` must not set restic's repository or password"
        } else if self.retention == 0 && self.periods != Periods::default() {
            "`retention: 0` keeps all backups, so the `keep_` rules would have no effect; set `retention: 1`"
        } else if self.mount.as_ref().is_some_and(|it| !holds_repository(&it.path)) {
            "`mount.path` must be `repository` or one of its parents, other than /"
        } else if self.mount.as_ref().is_some_and(Mount::has_password) {
            "every user of a host can read `mount.opts`; put the password into one of `files`, and name that with an option such as `credentials=FILE`"
        } else {
            return Schedule::parse(&self.schedule).map(drop);
        };
        Err(problem.to_owned())
    }

    /// Returns the environment with which restic opens the repository of `node`.
    pub fn environment(&self, node: &str) -> BTreeMap<String, SecretText> {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, self.password.expose().as_bytes());
        let password = hex::encode(ring::hmac::sign(&key, node.as_bytes()));
        let base = self.repository.expose().trim_end_matches('/');
        let is_bare_bucket = base.strip_prefix("b2:").is_some_and(|it| !it.contains(':'));
        let repository = format!("{base}{}{node}", if is_bare_bucket { ':' } else { '/' });
        let given = self.environment.iter().map(|(name, value)| {
            (
                name.as_str(),
                Some(Secret::new(value.as_str().map_or_else(|| value.to_string(), str::to_owned))),
            )
        });
        let own = [
            ("RESTIC_REPOSITORY", Some(Secret::new(repository))),
            ("RESTIC_PASSWORD", Some(Secret::new(password))),
            ("AWS_ACCESS_KEY_ID", self.access_key.clone()),
            ("AWS_SECRET_ACCESS_KEY", self.secret_key.clone()),
        ];
        given
            .chain(own)
            .filter_map(|(name, value)| Some((name.to_owned(), SecretText(value?))))
            .collect()
    }

    /// Returns the configuration of `node`. `root` is the root of a lab host, and empty on any other.
    pub fn config(
        &self,
        cluster: &str,
        node: &str,
        distribution: Distribution,
        layout: &Layout,
        root: &str,
    ) -> Config {
        let Layout { data_dir, bin_dir, binary, .. } = layout;
        let (credentials, ctr) = match distribution {
            Distribution::K3s => ("agent", [binary, "ctr"]),
            Distribution::Embedded => {
                ("kubernetes", ["ctr", "--address=/run/k3sup/containerd/containerd.sock"])
            }
        };
        let directory = PathBuf::from(format!("{root}/var/lib/k3sup-volumes"));
        let own = ["server", "agent", "kubernetes"].map(|name| Path::new(data_dir).join(name));
        Config {
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            environment: self.environment(node),
            schedule: self.schedule.clone(),
            retention: self.retention,
            periods: self.periods,
            is_off_site: self.off_site,
            arguments: Vec::new(),
            restic: format!("{bin_dir}/k3sup-restic"),
            kubeconfig: format!("{data_dir}/{credentials}/kubelet.kubeconfig"),
            ctr: ctr.map(str::to_owned).into(),
            protected: PROTECTED
                .iter()
                .map(PathBuf::from)
                .chain(own)
                .chain([directory.clone()])
                .collect(),
            directory,
            // Just above the threshold at which both distributions' kubelets evict pods.
            reserve_percent: 6,
            inventory_files: Vec::new(),
        }
    }
}

/// Everything that one node needs. `docs/storage.md` has the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Config {
    pub(crate) cluster: String,
    pub(crate) node: String,
    /// The environment of restic, which selects the repository.
    pub environment: BTreeMap<String, SecretText>,
    schedule: String,
    pub(crate) retention: usize,
    #[serde(flatten)]
    pub(crate) periods: Periods,
    #[serde(default)]
    pub(crate) is_off_site: bool,
    /// Further arguments of restic, which only the control node needs.
    #[serde(skip)]
    pub(crate) arguments: Vec<String>,
    /// The path of restic.
    pub restic: String,
    pub(crate) kubeconfig: String,
    /// The command that runs containerd's client.
    pub(crate) ctr: Vec<String>,
    pub(crate) protected: Vec<PathBuf>,
    /// The directory of the state, the lock and restic's cache.
    pub(crate) directory: PathBuf,
    /// The part of the node's own file system that a restore leaves free.
    pub(crate) reserve_percent: u64,
    /// The files that the inventory writes. In a volume, they are not the application's data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inventory_files: Vec<PathBuf>,
}

impl Config {
    /// Reads the configuration in the file at `path`.
    pub fn read(path: &Path) -> Result<Self> {
        // The parser's message may quote a secret.
        serde_json::from_slice(&std::fs::read(path).map_err(at(path))?)
            .map_err(|_| format!("{} is damaged; run `k3sup-rs up`", path.display()))
    }

    /// Returns the location of the repository, which may contain a password.
    pub(crate) fn location(&self) -> &str {
        self.environment.get("RESTIC_REPOSITORY").map_or_default(|it| it.0.expose())
    }

    /// Returns the file with one line about the running backup or restore.
    pub fn progress_file(&self) -> PathBuf {
        self.directory.join("progress")
    }

    pub(crate) fn report_progress(&self, line: &str) {
        // A full disk must not stop a backup.
        let _ = std::fs::write(self.progress_file(), line);
    }

    /// Returns the first scheduled time after `unix_s`.
    pub(crate) fn next_after(&self, unix_s: u64) -> Option<u64> {
        let time = DateTime::from_timestamp(i64::try_from(unix_s).ok()?, 0)?.with_timezone(&Local);
        Schedule::parse(&self.schedule).ok()?.next(&time)?.timestamp().try_into().ok()
    }
}

/// Returns the directory of a repository that is not on a server.
pub(crate) fn local_path(location: &str) -> Option<&Path> {
    Some(Path::new(location.trim_prefix("local:"))).filter(|it| it.is_absolute())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    fn settings(repository: &str, mut more: Json) -> Settings {
        let common = json!({ "repository": repository, "password": "p", "schedule": "@daily", "retention": 0 });
        more.as_object_mut().unwrap().extend(common.as_object().unwrap().clone());
        serde_json::from_value(more).unwrap()
    }

    #[test]
    fn the_node_becomes_a_folder_in_the_syntax_of_the_backend() {
        for (given, expected) in [("b2:b", "b2:b:n"), ("b2:b:f/", "b2:b:f/n"), ("/nas", "/nas/n")] {
            let environment = settings(given, json!({})).environment("n");
            assert_eq!(environment["RESTIC_REPOSITORY"].0.expose(), expected);
        }
    }

    #[test]
    fn a_setting_that_has_no_effect_or_shows_a_secret_is_refused() {
        let mount = |path| json!({ "mount": { "path": path } });
        assert_eq!(settings("/nas/volumes", mount("/nas")).validate(), Ok(()));
        let with_password = json!({ "mount": { "path": "/nas", "opts": "user=u,password=p" } });
        for more in [mount("/"), mount("/other"), with_password, json!({ "keep_weekly": 4 })] {
            assert!(settings("/nas/volumes", more).validate().is_err());
        }
    }
}
