//! The state in which a Service fails a part of its requests, with the steps that end it.

use std::fmt;

use k3sup_rs_core::advice::Remedy;
use serde::{Deserialize, Serialize};

/// A workload whose ready pods refuse connections that the other pods of their Service accept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedShare {
    /// The workload, as `Kind namespace/name`.
    pub workload: String,
    /// The Service, in the same form.
    pub service: String,
    /// The port of the Service.
    pub port: u16,
}

impl RefusedShare {
    /// Creates the description.
    pub fn new(workload: String, service: String, port: u16) -> Self {
        Self { workload, service, port }
    }

    /// Returns the steps after which only pods that serve get the requests.
    pub fn remedy(&self) -> Remedy {
        let relabel = Remedy::manual("give the workload other labels")
            .then(Remedy::manual("delete it with kubectl"))
            .because("its own `selector` cannot be edited")
            .then(Remedy::manual("create it again"));
        Remedy::manual("narrow the Service's `selector`")
            .or(relabel.to("keep the Service as it is"))
    }
}

impl fmt::Display for RefusedShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { workload, service, port } = self;
        write!(f, "{workload} refuses its share of the connections to port {port} of {service}")
    }
}
