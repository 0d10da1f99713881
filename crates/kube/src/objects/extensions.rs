//! The objects through which the API server calls other servers.

use serde::Deserialize;

use super::{Condition, Metadata, Object, Unread, condition};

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
    rules: Vec<Unread>,
}

impl Webhook {
    /// Returns whether some requests fail while the webhook does not respond.
    pub(crate) fn is_fail_closed(&self) -> bool {
        self.failure_policy != "Ignore" && !self.rules.is_empty()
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
