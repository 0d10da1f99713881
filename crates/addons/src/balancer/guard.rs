//! Has the API server refuse to add a reserved port to a Service that shares the nodes' addresses.
//!
//! kube-proxy would take the port before the leader could take the addresses back. For the API's port, it might then never
//! hear of that.

use k3sup_rs_kube::Client;
use k3sup_rs_kube::objects::{ADDRESS_CONDITION, SHARED_ADDRESS};
use k3sup_rs_protocol::ApiError;
use serde_json::json;

use crate::apply;

const NAME: &str = "k3sup-rs-reserved-ports";

const VERSION: &str = "admissionregistration.k8s.io/v1";

/// Guards `ports`, or removes the guard.
pub(super) async fn set(client: &Client, ports: Option<&[u16]>) -> Result<(), ApiError> {
    let policies = format!("/apis/{VERSION}/validatingadmissionpolicies");
    let bindings = format!("/apis/{VERSION}/validatingadmissionpolicybindings");
    let Some(ports) = ports else {
        client.delete(&format!("{bindings}/{NAME}")).await?;
        return client.delete(&format!("{policies}/{NAME}")).await;
    };
    let is_shared = format!(
        "oldObject.?status.?conditions.orValue([]).exists(c, c.type == '{ADDRESS_CONDITION}' && c.reason == '{SHARED_ADDRESS}')"
    );
    let is_harmless = format!(
        "object.spec.type != 'LoadBalancer' || object.spec.ports.all(p, p.protocol != 'TCP' || !(p.port in {ports:?}))"
    );
    let updates = json!({ "apiGroups": [""], "apiVersions": ["v1"], "resources": ["services"], "operations": ["UPDATE"] });
    let message = format!(
        "the Service shares the addresses of the nodes, which need the TCP ports {ports:?} themselves"
    );
    let object = |kind, spec| json!({ "apiVersion": VERSION, "kind": kind, "metadata": { "name": NAME }, "spec": spec });
    let policy = json!({
        "matchConstraints": { "resourceRules": [updates] },
        "validations": [{ "expression": format!("!{is_shared} || {is_harmless}"), "message": message }],
    });
    apply(client, &policies, &object("ValidatingAdmissionPolicy", policy)).await?;
    let binding = json!({ "policyName": NAME, "validationActions": ["Deny"] });
    apply(client, &bindings, &object("ValidatingAdmissionPolicyBinding", binding)).await
}
