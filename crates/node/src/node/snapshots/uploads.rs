//! Uploads snapshots to S3. A failed upload is retried until it succeeds, and is reported in the
//! meantime.

use std::path::{Path, PathBuf};

use k3sup_rs_cluster::snapshots::SnapshotName;
use k3sup_rs_core::error::chain;
use k3sup_rs_protocol::snapshots::SnapshotView;

use super::manager::SnapshotManager;
use super::s3::{Bucket, S3Error};

impl SnapshotManager {
    /// Uploads a snapshot that was just taken. `is_configured_bucket` is set for the server's
    /// configured bucket, which should hold all its snapshots.
    pub(super) async fn upload_new_snapshot(
        &self,
        bucket: Result<Bucket, S3Error>,
        view: &SnapshotView,
        is_configured_bucket: bool,
    ) -> Result<SnapshotView, String> {
        if is_configured_bucket
            && let Err(error) =
                k3sup_rs_core::fs::write_atomic(&self.upload_marker(&view.name), b"")
        {
            tracing::warn!("cannot record the pending upload of {}: {error}", view.name);
        }
        let upload = async {
            let bucket = bucket?;
            send(&bucket, view).await?;
            Ok::<_, S3Error>(SnapshotView { location: bucket.location(&view.name), ..view.clone() })
        };
        match upload.await {
            Ok(copy) => {
                if is_configured_bucket {
                    self.record_upload(view);
                }
                Ok(copy)
            }
            Err(error) => {
                let problem = chain(&error);
                tracing::error!(
                    "cannot upload snapshot {}, so it exists only locally: {problem}",
                    view.name
                );
                if is_configured_bucket {
                    self.count_failure();
                    self.snapshot_status.lock().not_in_s3 = Some(problem.clone());
                } else {
                    self.record_failure(problem.clone());
                }
                Err(problem)
            }
        }
    }

    /// Returns the file that exists until the snapshot `name` is in S3. It outlasts the restart that
    /// corrected keys need.
    pub(super) fn upload_marker(&self, name: &str) -> PathBuf {
        self.metadata.join(format!("{name}.upload"))
    }

    /// Returns whether an expected snapshot is missing from S3, or that is unknown.
    pub(crate) fn has_pending_uploads(&self) -> bool {
        let status = self.snapshot_status.lock();
        status.not_in_s3.is_some() || status.s3_error.is_some()
    }

    /// Uploads the snapshots that S3 lacks: this server's newest scheduled ones, up to the S3
    /// retention, and those whose upload failed.
    pub(crate) async fn retry_uploads(&self) {
        if let Err(error) = self.send_missing().await {
            let problem = chain(&error);
            tracing::error!("snapshots are missing in S3: {problem}");
            self.snapshot_status.lock().not_in_s3 = Some(problem);
        }
    }

    async fn send_missing(&self) -> Result<(), S3Error> {
        let Some(config) = &self.config.s3 else { return Ok(()) };
        let mut local = self.list_local(&self.dir)?;
        local.sort_by_key(|view| std::cmp::Reverse(view.created_unix_s));
        let keep = if config.retention == 0 { usize::MAX } else { config.retention };
        let scheduled = local.iter().filter(|view| {
            SnapshotName::parse(&view.name)
                .is_some_and(|name| name.is_of(&self.config.name, &self.node))
        });
        let mut expected: Vec<&SnapshotView> = scheduled.take(keep).collect();
        expected.extend(local.iter().filter(|view| self.upload_marker(&view.name).exists()));
        if expected.is_empty() {
            self.snapshot_status.lock().not_in_s3 = None;
            // Wrong keys would otherwise go unnoticed until the first snapshot.
            if !config.access_key.is_empty() {
                let error = async { Bucket::open(config)?.names().await }.await.err();
                let reason = error.map(|it| chain(&it));
                self.snapshot_status.lock().set_listing_failure(reason.as_deref());
            }
            return Ok(());
        }
        let bucket = Bucket::open(config)?;
        let remote = bucket.list().await?;
        for view in expected {
            if !remote.iter().any(|copy| copy.name == view.name) {
                send(&bucket, view).await?;
                tracing::info!("Snapshot {} is in S3 now.", view.name);
            }
            self.record_upload(view);
        }
        self.snapshot_status.lock().not_in_s3 = None;
        Ok(())
    }

    fn record_upload(&self, view: &SnapshotView) {
        // A marker that stays only causes another look at the bucket.
        let _ = std::fs::remove_file(self.upload_marker(&view.name));
        let mut status = self.snapshot_status.lock();
        status.set_listing_failure(None);
        status.uploaded_unix_s = status.uploaded_unix_s.max(Some(view.created_unix_s));
    }
}

async fn send(bucket: &Bucket, view: &SnapshotView) -> Result<(), S3Error> {
    bucket.upload(Path::new(view.location.trim_start_matches("file://")), view).await
}
