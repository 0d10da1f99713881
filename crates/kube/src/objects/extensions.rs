//! The objects through which the API server calls other servers.

use serde::Deserialize;

use super::{Condition, Labels, Metadata, Object, Pod, Selector, Unread, condition};

pub(crate) type ApiService = Object<ApiServiceSpec, ApiServiceStatus>;

/// The configuration of mutating or of validating webhooks.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct WebhookConfiguration {
    pub(crate) metadata: Metadata,
    pub(crate) webhooks: Vec<Webhook>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Webhook {
    pub(crate) name: String,
    pub(crate) client_config: ClientConfig,
    failure_policy: String,
    rules: Vec<Rule>,
    namespace_selector: Selector,
    object_selector: Selector,
    match_conditions: Vec<Unread>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    api_groups: Vec<String>,
    operations: Vec<String>,
    resources: Vec<String>,
}

impl Webhook {
    /// Returns whether some requests fail while the webhook does not respond.
    pub(crate) fn is_fail_closed(&self) -> bool {
        self.failure_policy != "Ignore" && !self.rules.is_empty()
    }

    /// Returns whether it is known to be called for a copy of `pod`, whose namespace has these labels.
    pub(crate) fn covers_creation(&self, pod: &Pod, namespace: &Labels) -> bool {
        let has = |list: &[String], word: &str| {
            list.iter().any(|it| [word, "*", "*/*"].contains(&it.as_str()))
        };
        self.match_conditions.is_empty()
            && self.namespace_selector.matches(namespace)
            && self.object_selector.matches(&pod.metadata.labels)
            && self.rules.iter().any(|rule| {
                has(&rule.api_groups, "")
                    && has(&rule.resources, "pods")
                    && has(&rule.operations, "CREATE")
            })
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ClientConfig {
    /// It is missing if the webhook has a URL.
    pub(crate) service: Option<Metadata>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ApiServiceSpec {
    /// It is missing if the API server serves the API itself.
    pub(crate) service: Option<Metadata>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ApiServiceStatus {
    conditions: Vec<Condition>,
}

impl ApiService {
    /// Returns the condition that says that the API is not available.
    pub(crate) fn failure(&self) -> Option<&Condition> {
        condition(&self.status.conditions, "Available").filter(|it| it.status == "False")
    }
}
