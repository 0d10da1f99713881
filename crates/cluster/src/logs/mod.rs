//! Masks the credentials in logs.

mod credentials;

pub use credentials::{
    is_credential_file, is_credential_name, mask_configuration, mask_credentials,
    mask_url_passwords,
};
pub use k3sup_rs_protocol::log_components::{
    CONTAINERD, NODE, SHARED_CODE, component_named_in, containerd_log, node_writer,
};
