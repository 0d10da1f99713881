//! Interprets the lines of logs: their component, their time and the credentials in them.

mod components;
mod credentials;
mod time;

pub use components::{
    CONTAINERD, NODE, SHARED_CODE, component_named_in, containerd_log, node_writer,
};
pub use credentials::{
    is_credential_file, is_credential_name, mask_configuration, mask_credentials,
    mask_url_passwords,
};
pub use time::time_of;
