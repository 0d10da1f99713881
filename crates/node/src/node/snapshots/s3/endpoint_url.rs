//! Builds a bucket's endpoint URL, with the bucket name in either the host or the path.

use crate::node::config::S3Config;

/// Amazon's global host, which rejects requests for buckets in other regions.
const AMAZON: &str = "s3.amazonaws.com";

/// Returns the endpoint URL, and whether the bucket is part of its host name.
pub(super) fn endpoint(config: &S3Config) -> (String, bool) {
    let scheme = if config.is_plain() { "http" } else { "https" };
    let bare = config.endpoint.trim().trim_end_matches('/');
    let bare = bare.split_once("://").map_or(bare, |(_, rest)| rest);
    let host = if bare == AMAZON { regional_host(&config.region) } else { bare.to_owned() };
    let in_host = match config.bucket_lookup_type.as_str() {
        "dns" => true,
        "path" => false,
        // A bucket name with a dot does not match the service's wildcard certificate.
        _ => uses_virtual_hosts(&host) && (config.is_plain() || !config.bucket.contains('.')),
    };
    if in_host {
        (format!("{scheme}://{}.{host}", config.bucket), true)
    } else {
        (format!("{scheme}://{host}"), false)
    }
}

/// Returns Amazon's host for a region. The China regions use a separate domain.
fn regional_host(region: &str) -> String {
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("s3.{region}.amazonaws.com{suffix}")
}

/// Returns whether a service uses a host name per bucket, by the rule of K3s's client. Alibaba
/// supports nothing else.
fn uses_virtual_hosts(host: &str) -> bool {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    ["amazonaws.com", "amazonaws.com.cn", "aliyuncs.com"]
        .iter()
        .any(|suffix| name.ends_with(suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_matches_region_and_addressing_style() {
        for (configured, bucket, region, url, in_host) in [
            ("s3.amazonaws.com", "b", "eu-west-1", "https://b.s3.eu-west-1.amazonaws.com", true),
            ("s3.amazonaws.com", "a.b", "eu-west-1", "https://s3.eu-west-1.amazonaws.com", false),
            (
                "s3.amazonaws.com",
                "b",
                "cn-north-1",
                "https://b.s3.cn-north-1.amazonaws.com.cn",
                true,
            ),
            (
                "oss-cn-hangzhou.aliyuncs.com",
                "b",
                "x",
                "https://b.oss-cn-hangzhou.aliyuncs.com",
                true,
            ),
            (
                "https://storage.googleapis.com/",
                "b",
                "auto",
                "https://storage.googleapis.com",
                false,
            ),
            ("http://minio:9000", "b", "x", "http://minio:9000", false),
        ] {
            let config = S3Config {
                endpoint: configured.to_owned(),
                bucket: bucket.to_owned(),
                region: region.to_owned(),
                ..S3Config::default()
            };
            assert_eq!(endpoint(&config), (url.to_owned(), in_host), "{configured}");
        }
    }
}
