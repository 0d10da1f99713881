//! Formats user and role responses like etcdctl's `json` and `fields` output. Responses for which
//! etcdctl has no `fields` output follow the same pattern.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_store::rpc::pb::authpb::Permission;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    AuthRoleAddResponse, AuthRoleDeleteResponse, AuthRoleGetResponse,
    AuthRoleGrantPermissionResponse, AuthRoleListResponse, AuthRoleRevokePermissionResponse,
    AuthStatusResponse, AuthUserAddResponse, AuthUserChangePasswordResponse,
    AuthUserDeleteResponse, AuthUserGetResponse, AuthUserGrantRoleResponse, AuthUserListResponse,
    AuthUserRevokeRoleResponse,
};
use serde_json::{Value as Json, json};

use super::printer::{Fields, PrintableResponse};
use super::responses::{encoded, header, omit_empty};

/// Implements `PrintableResponse` for responses that contain only a header.
macro_rules! bare {
    ($($answer:ty),*) => {$(
        impl PrintableResponse for $answer {
            fn json(&self) -> Json {
                json!({ "header": header(self.header.as_ref()) })
            }

            fn fields(&self, fields: &mut Fields) {
                fields.header(self.header.as_ref());
            }

            encoded!();
        }
    )*};
}

bare!(
    AuthRoleAddResponse,
    AuthRoleDeleteResponse,
    AuthRoleGrantPermissionResponse,
    AuthRoleRevokePermissionResponse,
    AuthUserAddResponse,
    AuthUserChangePasswordResponse,
    AuthUserDeleteResponse,
    AuthUserGrantRoleResponse,
    AuthUserRevokeRoleResponse
);

/// Implements `PrintableResponse` for responses that contain a list of names.
macro_rules! names {
    ($($answer:ty, $names:ident, $title:literal;)*) => {$(
        impl PrintableResponse for $answer {
            fn json(&self) -> Json {
                let header = header(self.header.as_ref());
                omit_empty(json!({ "header": header, stringify!($names): self.$names }))
            }

            fn fields(&self, fields: &mut Fields) {
                fields.header(self.header.as_ref());
                fields.list($title, &self.$names);
            }

            encoded!();
        }
    )*};
}

names! {
    AuthRoleListResponse, roles, "Roles";
    AuthUserGetResponse, roles, "Roles";
    AuthUserListResponse, users, "Users";
}

impl PrintableResponse for AuthStatusResponse {
    fn json(&self) -> Json {
        omit_empty(json!({
            "header": header(self.header.as_ref()),
            "enabled": self.enabled,
            "authRevision": self.auth_revision,
        }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        fields.plain("Enabled", self.enabled);
        fields.plain("AuthRevision", self.auth_revision);
    }

    encoded!();
}

impl PrintableResponse for AuthRoleGetResponse {
    fn json(&self) -> Json {
        let permission = |permission: &Permission| {
            omit_empty(json!({
                "permType": permission.perm_type,
                "key": STANDARD.encode(&permission.key),
                "range_end": STANDARD.encode(&permission.range_end),
            }))
        };
        let permissions: Vec<_> = self.perm.iter().map(permission).collect();
        omit_empty(json!({ "header": header(self.header.as_ref()), "perm": permissions }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        for permission in &self.perm {
            // etcdctl prints two spaces here.
            fields.plain("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
            fields.quoted("Key", &permission.key);
            fields.quoted("RangeEnd", &permission.range_end);
        }
    }

    encoded!();
}
