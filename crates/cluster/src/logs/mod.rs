//! Masks the credentials in logs.

mod credentials;

pub use credentials::{
    is_credential_file, is_credential_name, mask_configuration, mask_credentials,
    mask_url_passwords,
};
