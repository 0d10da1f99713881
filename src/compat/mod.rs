//! The former names of this crate's public items.
//!
//! Each module here is re-exported, hidden, by the module that it is named after. `cargo xtask api`
//! checks that no path of an earlier release is lost.

pub(crate) mod facade;

use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::reach::LoginOptions;

use crate::cli::target::Target;

pub(crate) mod cli {
    pub use crate::cli::prompt as ask;
}

pub(crate) mod cli_bundle {
    pub use crate::cli::bundle::usage_hint as how_to_reach;
}

pub(crate) mod cli_certificate {
    pub use crate::cli::certificate::LocalNodeArgs as Here;
}

pub(crate) mod cli_kubeconfig {
    pub use crate::cli::kubeconfig::{save_to_state_dir as keep, to_yaml as text_of};
}

pub(crate) mod cli_output {
    pub use crate::cli::output::{
        progress_display as moving, supports_colour as paints, with_progress_hidden as at_rest,
    };
}

pub(crate) mod cli_snapshot {
    pub use crate::cli::snapshot::{SnapshotCommonArgs as Common, SnapshotLockArgs as Hold};
}

pub(crate) mod report {
    pub use crate::report::exec_results as answers;
}

pub(crate) mod report_checks {
    pub use crate::report::checks::problems as wrong;
}

pub(crate) mod report_cluster {
    pub use crate::report::cluster::watch_status as watched;
}

pub(crate) mod report_exec_results {
    pub use crate::report::exec_results::ExecHostResult as Answer;
}

pub(crate) mod report_short {
    pub use crate::report::short::CompactOutput as Short;
}

pub(crate) mod report_sink {
    pub use crate::report::sink::Verbosity as Look;
}

impl Target {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `login_options`")]
    pub fn asked(&self) -> Result<LoginOptions, Failure> {
        self.login_options()
    }
}
