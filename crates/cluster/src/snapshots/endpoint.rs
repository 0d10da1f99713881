//! Normalizes S3 endpoints. Users write a URL, but K3s's client accepts only a host and port.

use serde_json::{Map, Value as Json};

/// Splits an endpoint into its optional scheme and the rest.
fn split_scheme(endpoint: &str) -> (Option<&str>, &str) {
    let endpoint = endpoint.trim();
    let (scheme, address) = match endpoint.split_once("://") {
        Some((scheme, address)) => (Some(scheme), address),
        None => (None, endpoint),
    };
    (scheme, address.trim_end_matches('/'))
}

/// Returns whether an endpoint's URL has the `http` scheme.
pub fn is_plain_http(endpoint: &str) -> bool {
    split_scheme(endpoint).0.is_some_and(|scheme| scheme.eq_ignore_ascii_case("http"))
}

/// Returns an endpoint in the form that K3s accepts: host and port.
///
/// # Errors
/// Fails if the endpoint is empty, has a non-HTTP scheme, or contains more than a host and port.
pub fn host_and_port(endpoint: &str) -> Result<&str, String> {
    let (scheme, address) = split_scheme(endpoint);
    let is_http =
        |scheme: &str| ["http", "https"].iter().any(|web| scheme.eq_ignore_ascii_case(web));
    if address.is_empty() || !scheme.is_none_or(is_http) || address.contains(['/', '@', '?', '#']) {
        return Err(
            "the S3 endpoint must be a host and a port, such as minio.example.org:9000".to_owned()
        );
    }
    Ok(address)
}

/// Rewrites the `etcd-s3-endpoint` setting into the form that K3s accepts. An invalid endpoint is
/// left unchanged.
pub fn normalize_s3_endpoint(config: &mut Map<String, Json>) {
    let Some(Json::String(configured)) = config.get("etcd-s3-endpoint") else { return };
    let Ok(address) = host_and_port(configured) else { return };
    let (address, is_plain) = (address.to_owned(), is_plain_http(configured));
    config.insert("etcd-s3-endpoint".to_owned(), address.into());
    if is_plain {
        config.insert("etcd-s3-insecure".to_owned(), true.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn k3s_setting_is_normalized_in_place() {
        let normalized = |mut config: Json| {
            normalize_s3_endpoint(config.as_object_mut().unwrap());
            config
        };
        let endpoint = |text: &str| json!({ "etcd-s3": true, "etcd-s3-endpoint": text });
        assert_eq!(normalized(endpoint("https://s3.example.org")), endpoint("s3.example.org"));
        let plain =
            json!({ "etcd-s3": true, "etcd-s3-endpoint": "minio:9000", "etcd-s3-insecure": true });
        assert_eq!(normalized(endpoint("http://minio:9000/")), plain);
        assert_eq!(normalized(endpoint("minio:9000")), endpoint("minio:9000"));
        assert_eq!(normalized(json!({})), json!({}));
    }

    #[test]
    fn a_url_becomes_host_and_port() {
        for (configured, address, plain) in [
            ("s3.example.org", "s3.example.org", false),
            ("https://s3.example.org/", "s3.example.org", false),
            ("http://10.0.0.9:9000", "10.0.0.9:9000", true),
            ("HTTP://[fd00::9]:9000", "[fd00::9]:9000", true),
        ] {
            assert_eq!(
                (host_and_port(configured), is_plain_http(configured)),
                (Ok(address), plain),
                "{configured}"
            );
        }
        for bad in
            ["", "https://", "s3://bucket", "https://s3.example.org/bucket", "https://me:pw@s3"]
        {
            assert!(host_and_port(bad).is_err(), "{bad}");
        }
    }
}
