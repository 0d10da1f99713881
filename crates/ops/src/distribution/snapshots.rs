//! The snapshot operations that differ between distributions.

/// Validates snapshot settings.
pub(crate) trait Snapshots {
    /// Checks that the servers accept `schedule`.
    fn check_schedule(&self, schedule: &str) -> Result<(), String>;

    /// Checks that the servers accept the S3 `endpoint`.
    fn check_s3_endpoint(&self, endpoint: &str) -> Result<(), String>;
}
