//! Former path of [`crate::ops::cluster_state`].

pub use crate::ops::cluster_state::{
    directory, io_failure as failed, known_token, private_directory, token, token_file,
};
