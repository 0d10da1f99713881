//! Finds the APIs that clients still use and that a newer Kubernetes no longer serves.

use std::collections::BTreeSet;

use k3sup_rs_protocol::ApiError;

use crate::Client;

/// The gauge that an API server sets for each deprecated API that was requested since it started.
const METRIC: &str = "apiserver_requested_deprecated_apis{";

/// Describes the APIs that were requested from this API server, and that Kubernetes 1.`minor` lacks.
pub async fn in_use(client: &Client, minor: u64) -> Result<BTreeSet<String>, ApiError> {
    Ok(removed(&client.text("/metrics").await?, minor))
}

fn removed(metrics: &str, minor: u64) -> BTreeSet<String> {
    let describe = |line: &str| {
        let (labels, _) = line.strip_prefix(METRIC)?.split_once('}')?;
        let label = |name: &str| {
            labels.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_circumfix("=\"", '"'))
        };
        let release = label("removed_release")?;
        release.strip_prefix("1.")?.parse::<u64>().ok().filter(|removal| *removal <= minor)?;
        let version = format!("{}/{}", label("group")?, label("version")?);
        Some(format!(
            "{} in {}, removed in {release}",
            label("resource")?,
            version.trim_start_matches('/')
        ))
    };
    metrics.lines().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_apis_that_the_target_lacks_count() {
        let metrics = r#"# TYPE apiserver_requested_deprecated_apis gauge
apiserver_requested_deprecated_apis{group="",removed_release="",resource="endpoints",subresource="",version="v1"} 1
apiserver_requested_deprecated_apis{group="extensions",removed_release="1.22",resource="ingresses",subresource="",version="v1beta1"} 1
apiserver_requested_deprecated_apis{group="extensions",removed_release="1.22",resource="ingresses",subresource="status",version="v1beta1"} 1
apiserver_requested_deprecated_apis{group="policy",removed_release="1.25",resource="podsecuritypolicies",subresource="",version="v1beta1"} 1
"#;
        assert!(removed(metrics, 21).is_empty());
        assert_eq!(
            Vec::from_iter(removed(metrics, 22)),
            ["ingresses in extensions/v1beta1, removed in 1.22"]
        );
    }
}
