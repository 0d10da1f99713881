//! What a rule may know: the hosts' facts, and the answers to the reads that rules have asked for.
//!
//! A read that has no answer yet fails for now. `judge` then performs it, once for all rules, and asks the
//! rule again. Every read that has really failed is noted here, so a rule cannot pass over one.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_cluster::checks::HostInspection;
use k3sup_rs_core::observed::{Observed, ReadError};
use k3sup_rs_protocol::health::Applications;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_protocol::{ApiAnswer, ApiQuery, Read, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;
use serde_json::Value as Json;

use crate::cluster::ClusterState;
use crate::observe::{ClusterRun as _, state_reads};
use crate::phases::repair::gets_release;
use crate::survey::inspection::{cluster_networks, inspect_host, start_files};
use crate::survey::reader::Reader;
use crate::survey::{SurveyDepth, drop_ins};
use crate::{NodeLocation, Run};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The results of the reads for one decision.
#[derive(Default)]
pub(super) struct Answers {
    pub(super) hosts: BTreeMap<String, HostState>,
    pub(super) api: HashMap<ApiQuery, Observed<ReadResult>>,
    /// Whether no API server works, so that the command may be its repair.
    pub(super) lacks_api: bool,
}

/// What one evaluation of a rule has missed.
#[derive(Default)]
pub(super) struct Gaps {
    /// The reads without an answer, each with its host.
    pub(super) reads: Vec<(String, Read)>,
    pub(super) queries: Vec<ApiQuery>,
    /// The reads that have failed, although their node or the API works.
    pub(super) failures: Vec<ReadError>,
    /// The reads that a repair must do without.
    pub(super) tolerated: Vec<ReadError>,
}

pub(super) struct Observation<'r, 'a> {
    run: &'r Run<'a>,
    answers: &'r Answers,
    gaps: RefCell<Gaps>,
}

impl<'r, 'a> Observation<'r, 'a> {
    pub(super) fn new(run: &'r Run<'a>, answers: &'r Answers) -> Self {
        Self { run, answers, gaps: RefCell::default() }
    }

    pub(super) fn into_gaps(self) -> Gaps {
        self.gaps.into_inner()
    }

    pub(super) fn is_k3s(&self) -> bool {
        self.run.fleet.distribution == Distribution::K3s
    }

    pub(super) fn cluster(&self) -> &'r ClusterState {
        &self.run.cluster
    }

    /// Returns all servers, and the other hosts within `--limit`. Some may be unreachable.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &'r HostRun> + Clone + use<'r> {
        self.run.hosts.iter()
    }

    /// Returns the reachable hosts within `--limit`, each with its node.
    pub(super) fn targets(
        &self,
    ) -> impl Iterator<Item = (&'r HostRun, &'r NodeLocation)> + use<'r> {
        let locations = &self.cluster().locations;
        let hosts = self.hosts().filter(|host| !host.is_out && !host.observe_only);
        hosts.filter_map(|host| Some((host, locations.get(host.name())?)))
    }

    /// Returns whether the node of `host` works.
    pub(super) fn is_ready(&self, host: &HostRun) -> bool {
        self.cluster().view(host).is_some_and(|view| view.ready)
    }

    /// Returns whether `host` has a working node that gets another release of K3s.
    pub(super) fn gets_release(&self, host: &HostRun) -> bool {
        gets_release(self.run, host)
    }

    /// Returns the networks of pods and Services, each with the name of its setting.
    pub(super) fn networks(&self) -> Vec<(&'static str, String)> {
        cluster_networks(self.run)
    }

    /// Returns a variable that was derived for the playbook's tasks on `host`.
    pub(super) fn prepared_var(&self, host: &HostRun, name: &str) -> Option<&'r Var> {
        self.run.prepared_var(host.name(), name)
    }

    /// Lets `inspect` read from `host`. It is called again once its reads have been answered.
    pub(super) fn inspect<T>(
        &self,
        host: &HostRun,
        inspect: impl FnOnce(&mut Reader<'r>) -> T,
    ) -> Result<T, ReadError> {
        let (value, errors) = self.with_reader(host, inspect)?;
        errors.first().map_or(Ok(value), |reason| Err(self.fail(host, reason)))
    }

    /// Returns the state of the files and the service of a node. A node does not start if one of its [`start_files`]
    /// cannot be read. Any other such part is only reported: a hung disk may be the reason for a reboot.
    pub(super) fn inspection(
        &self,
        host: &HostRun,
        location: &NodeLocation,
    ) -> Result<HostInspection, ReadError> {
        let depth = SurveyDepth { basics: true, node: true, ..SurveyDepth::default() };
        let ((inspection, of_settings), mut errors) = self.with_reader(host, |reader| {
            let inspection = inspect_host(self.run, host, location, depth, reader);
            (inspection, reader.errors_below(&start_files(&location.layout)))
        })?;
        errors.retain(|reason| !of_settings.contains(reason));
        for reason in &of_settings {
            self.fail(host, reason);
        }
        let errors = errors.into_iter().map(|reason| ReadError::new(host.name(), reason));
        self.gaps.borrow_mut().tolerated.extend(errors);
        Ok(inspection)
    }

    /// Describes the changed settings to which a file on `host` gives another value.
    pub(super) fn overridden_changes(
        &self,
        host: &HostRun,
        location: &NodeLocation,
    ) -> Result<Vec<String>, ReadError> {
        self.inspect(host, |reader| {
            drop_ins::overridden_changes(self.run, host, &location.layout, reader)
        })
    }

    /// Notes those reads of the first observation of `host` that have failed.
    pub(super) fn note_unread_state(&self, host: &HostRun) {
        let answers = state_reads(self.run, host)
            .into_iter()
            .filter_map(|read| host.host_state.answer(&read));
        for error in answers.filter_map(|answer| answer.as_ref().err()) {
            self.fail(host, &error.message);
        }
    }

    pub(super) fn read(&self, host: &HostRun, read: Read) -> Result<&'r ReadResult, ReadError> {
        self.inspect(host, |reader| reader.get(read))?.ok_or_else(|| self.unexpected(host.name()))
    }

    /// Returns the content of a file, or `None` if it does not exist.
    pub(super) fn file(&self, host: &HostRun, path: String) -> Result<Option<&'r [u8]>, ReadError> {
        match self.read(host, Read::File { path, bytes_max: FILE_BYTES_MAX })? {
            ReadResult::File(content) => Ok(content.as_deref()),
            _ => Err(self.unexpected(host.name())),
        }
    }

    pub(super) fn exists(&self, host: &HostRun, path: String) -> Result<bool, ReadError> {
        let found = self.read(host, Read::Path { path, follow: true, hash: false })?;
        Ok(!matches!(found, ReadResult::Path(None)))
    }

    /// Returns whether no API server works.
    pub(super) fn lacks_api(&self) -> bool {
        self.answers.lacks_api
    }

    /// Returns the part of the API's answer to `query` that `select` finds.
    pub(super) fn ask<T>(
        &self,
        query: ApiQuery,
        select: impl FnOnce(&'r ReadResult) -> Option<T>,
    ) -> Result<T, ReadError> {
        let error = match self.answers.api.get(&query).map(Observed::known) {
            Some(Ok(answer)) => return select(answer).ok_or_else(|| self.unexpected(API)),
            Some(Err(error)) => error,
            None if self.lacks_api() => ReadError::new(API, "no API server responds"),
            None => {
                self.gaps.borrow_mut().queries.push(query);
                return Err(pending());
            }
        };
        // A cluster without Kubernetes has nothing that its API could tell.
        if self.cluster().has_kubernetes() {
            self.note(error.clone(), self.lacks_api());
        }
        Err(error)
    }

    /// Returns the object at `path`, or null if there is none.
    pub(super) fn object(&self, path: &str) -> Result<Json, ReadError> {
        self.ask(ApiQuery::Get(path.to_owned()), |answer| match answer {
            ReadResult::Kubernetes(ApiAnswer::Response(Ok(body))) => {
                serde_json::from_str(&body.0).ok()
            }
            // `judge` has turned all errors but `NotFound` into failures.
            ReadResult::Kubernetes(ApiAnswer::Response(Err(_))) => Some(Json::Null),
            _ => None,
        })
    }

    /// Returns the items of the list at `path`. A kind that the cluster lacks has none.
    pub(super) fn objects(&self, path: &str) -> Result<Vec<Json>, ReadError> {
        let mut list = self.object(path)?;
        Ok(list.get_mut("items").and_then(Json::as_array_mut).map_or_default(std::mem::take))
    }

    pub(super) fn applications(&self) -> Result<&'r Applications, ReadError> {
        self.ask(ApiQuery::Applications, |answer| match answer {
            ReadResult::Kubernetes(ApiAnswer::Applications(applications)) => Some(applications),
            _ => None,
        })
    }

    fn with_reader<T>(
        &self,
        host: &HostRun,
        inspect: impl FnOnce(&mut Reader<'r>) -> T,
    ) -> Result<(T, Vec<String>), ReadError> {
        let state =
            self.answers.hosts.get(host.name()).ok_or_else(|| self.unexpected(host.name()))?;
        let mut reader = Reader::new(state);
        let value = inspect(&mut reader);
        let errors = std::mem::take(&mut reader.errors);
        let wanted = reader.into_wanted();
        if wanted.is_empty() {
            return Ok((value, errors));
        }
        self.gaps
            .borrow_mut()
            .reads
            .extend(wanted.into_iter().map(|read| (host.name().to_owned(), read)));
        Err(pending())
    }

    fn fail(&self, host: &HostRun, reason: &str) -> ReadError {
        self.note(ReadError::new(host.name(), reason), !self.is_ready(host))
    }

    pub(super) fn unexpected(&self, source: &str) -> ReadError {
        self.note(ReadError::new(source, "the host sent an unexpected reply"), false)
    }

    fn note(&self, error: ReadError, is_repair: bool) -> ReadError {
        let gaps = &mut *self.gaps.borrow_mut();
        if is_repair { &mut gaps.tolerated } else { &mut gaps.failures }.push(error.clone());
        error
    }
}

/// The name of the Kubernetes API in a [`ReadError`].
pub(super) const API: &str = "the API";

fn pending() -> ReadError {
    ReadError::new("the cluster", "it has not been asked yet")
}
