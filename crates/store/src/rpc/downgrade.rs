//! The downgrade API: validates the target version and keeps a replicated record that a downgrade
//! is in progress.
//!
//! A downgrade changes no data, because a release writes only one format. The checks and their
//! order are etcd's (`server/etcdserver/v3_server.go`).

use bytes::Bytes;
use pb::downgrade_request::DowngradeAction as Action;
use tonic::Request;

use super::ETCD_API_VERSION;
use super::caller::with_caller;
use super::errors::ApiError;
use super::member::{Member, ServedBy};
use super::pb::etcdserverpb as pb;
use crate::store::types::{Caller, Command, Reply};

/// The system record that holds the target version while a downgrade is in progress.
const RECORD: &str = "etcd/downgrade";

/// A cluster version: major and minor, without the patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClusterVersion {
    major: u64,
    minor: u64,
}

impl ClusterVersion {
    /// Parses `3.4.0` or its short form `3.4`, with optional semver suffixes (etcd's
    /// `convertToClusterVersion`).
    fn parse(text: &str) -> Option<Self> {
        Self::parse_full(text).or_else(|| Self::parse_full(&format!("{text}.0")))
    }

    fn parse_full(text: &str) -> Option<Self> {
        let is_valid_suffix = |suffix: &str| {
            suffix
                .chars()
                .all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '.'))
        };
        let (text, build) = text.split_once('+').unwrap_or((text, ""));
        let (text, release) = text.split_once('-').unwrap_or((text, ""));
        let mut numbers = text.splitn(3, '.').map(|number| {
            let digits = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
            digits.then(|| number.parse::<i64>().ok()).flatten()
        });
        let mut next = || numbers.next().flatten().map(i64::unsigned_abs);
        let (major, minor, _) = (next()?, next()?, next()?);
        (is_valid_suffix(build) && is_valid_suffix(release)).then_some(Self { major, minor })
    }

    /// Returns the version that a cluster of this version can downgrade to.
    fn previous_minor(self) -> Option<Self> {
        Some(Self { minor: self.minor.checked_sub(1)?, ..self })
    }
}

impl std::fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.0", self.major, self.minor)
    }
}

/// Returns the cluster version as etcd reports it: the members' version with patch number 0.
pub(crate) fn cluster_version() -> String {
    ClusterVersion::parse(ETCD_API_VERSION).map_or_default(|version| version.to_string())
}

impl Member {
    /// Handles a downgrade request.
    pub(crate) async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<pb::DowngradeResponse, ApiError> {
        self.admit(request.metadata(), ServedBy::Voters)?;
        let caller = self.caller(&request).await?;
        self.permit_root(caller.as_ref())?;
        let request = request.into_inner();
        match Action::try_from(request.action) {
            Ok(Action::Validate) => self.validate_downgrade(&request.version).await.map(drop)?,
            Ok(Action::Enable) => {
                let target = self.validate_downgrade(&request.version).await?;
                self.swap_downgrade_record(caller, None, Some(target.to_string().into())).await?;
                tracing::warn!(
                    %target,
                    "downgrade enabled: it is only recorded and does not change this \
                         member's data"
                );
            }
            Ok(Action::Cancel) => {
                self.barrier().await?;
                let target = self.state.system(RECORD).ok_or(ApiError::NO_DOWNGRADE)?;
                self.swap_downgrade_record(caller, Some(target), None).await?;
            }
            Err(_) => return Err(ApiError::UNKNOWN_METHOD),
        }
        Ok(pb::DowngradeResponse {
            header: Some(self.current_header()),
            version: cluster_version(),
        })
    }

    /// Returns whether a downgrade is in progress, and its target version.
    pub(crate) fn downgrade_info(&self) -> pb::DowngradeInfo {
        let target = self.state.system(RECORD);
        pb::DowngradeInfo {
            enabled: target.is_some(),
            target_version: target
                .map_or_default(|target| String::from_utf8_lossy(&target).into_owned()),
        }
    }

    /// Parses the target version, and checks that it is a valid target and that no downgrade is in
    /// progress. `barrier` first waits until this member has applied all earlier changes.
    async fn validate_downgrade(&self, text: &str) -> Result<ClusterVersion, ApiError> {
        let target = ClusterVersion::parse(text).ok_or(ApiError::DOWNGRADE_FORMAT)?;
        self.barrier().await?;
        if ClusterVersion::parse(ETCD_API_VERSION).and_then(ClusterVersion::previous_minor)
            != Some(target)
        {
            return Err(ApiError::DOWNGRADE_TARGET);
        }
        match self.state.system(RECORD) {
            None => Ok(target),
            Some(_) => Err(ApiError::DOWNGRADE_IN_PROCESS),
        }
    }

    /// Replaces the downgrade record with `to` if it currently equals `from`, where `None` means no
    /// record. Fails if it was changed concurrently, which the reply reports as `made: false`.
    async fn swap_downgrade_record(
        &self,
        caller: Option<Caller>,
        from: Option<Bytes>,
        to: Option<Bytes>,
    ) -> Result<(), ApiError> {
        let conflict =
            if from.is_none() { ApiError::DOWNGRADE_IN_PROCESS } else { ApiError::NO_DOWNGRADE };
        let put = Command::SystemPut { key: RECORD.to_owned(), value: to, expect: Some(from) };
        match self.propose(with_caller(caller, put)).await? {
            Reply::SystemPut { made: true, .. } => Ok(()),
            Reply::SystemPut { made: false, .. } => Err(conflict),
            _ => Err(ApiError::MISMATCH),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_etcd_reads_them() {
        let version = |text| ClusterVersion::parse(text).map(|version| version.to_string());
        for good in ["3.4.0", "3.4", "3.4.99", "03.4.0", "3.4.1-rc.1", "3.4.1+b", "3.4.1-a+b.c"] {
            assert_eq!(version(good).as_deref(), Some("3.4.0"), "{good}");
        }
        for bad in ["", "3", "v3.4.0", "3.4.x", "3.4.0.1", "3.4-rc", "3.4.0-ä", "3.+4.0", "3..0"] {
            assert_eq!(version(bad), None, "{bad}");
        }
        assert_eq!(cluster_version(), "3.6.0");
    }
}
