//! Keeps facts between runs in the files of Ansible's `jsonfile` cache.
//!
//! Cached facts came from hosts, so they are restored as data, like the facts that a module returns.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::path::PathBuf;
use std::time::Duration;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::fs;
use k3sup_rs_core::limits::YAML_BYTES_MAX;
use k3sup_rs_core::pki::files::write_private;
use k3sup_rs_inventory::config::Config;
use serde_json::{Map, Value as Json, json};

use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::run::Run;

/// The version of the format, which is part of each file's name.
const SCHEMA: &str = "s1_";

/// The key of the JSON text that holds the facts.
const PAYLOAD: &str = "__payload__";

/// The key that marks an object as a value with Ansible's metadata.
const TYPE_KEY: &str = "__ansible_type";

type Facts = Map<String, Json>;

/// A directory with a file for each host.
pub(crate) struct FactCache {
    directory: PathBuf,
    prefix: String,
    /// The age at which a file expires.
    lifetime: Option<Duration>,
    /// The facts that were read, by host.
    loaded: BTreeMap<String, Facts>,
}

impl FactCache {
    /// Opens the cache, if `config` enables it.
    pub(crate) fn open(config: &Config) -> Result<Option<Self>, Failure> {
        if config.text("CACHE_PLUGIN").as_deref() != Some("jsonfile") {
            return Ok(None);
        }
        let bad_input = |message: String| Failure::new(ExitCode::BadInput, message);
        let directory = config.text("jsonfile._uri").map(PathBuf::from).ok_or_else(|| {
            bad_input("the `jsonfile` fact cache has no directory".to_owned())
                .hint("set `fact_caching_connection` in ansible.cfg")
        })?;
        fs::create_private_dir(&directory).map_err(|error| {
            bad_input(format!("cannot create the fact cache {}: {error}", directory.display()))
        })?;
        let seconds = config.integer("jsonfile._timeout").and_then(|it| u64::try_from(it).ok());
        Ok(Some(Self {
            directory,
            prefix: config.text("jsonfile._prefix").unwrap_or_default(),
            lifetime: seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs),
            loaded: BTreeMap::new(),
        }))
    }

    /// Returns the file of `host`. A name from `add_host` must not lead out of the directory.
    fn path(&self, host: &str) -> PathBuf {
        self.directory.join(format!("{}{SCHEMA}{}", self.prefix, host.replace('/', "%2F")))
    }

    /// Returns the facts of `host`, which are empty if its file is missing or has expired.
    fn read(&self, host: &str) -> io::Result<Facts> {
        let file = match std::fs::File::open(self.path(host)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Facts::new()),
            file => file?,
        };
        let age = file.metadata()?.modified()?.elapsed().unwrap_or_default();
        if self.lifetime.is_some_and(|lifetime| age > lifetime) {
            return Ok(Facts::new());
        }
        let outer: Json =
            serde_json::from_reader(io::BufReader::new(file.take(YAML_BYTES_MAX as u64)))?;
        let payload = outer.get(PAYLOAD).and_then(Json::as_str).unwrap_or_default();
        Ok(serde_json::from_value(without_metadata(serde_json::from_str(payload)?))?)
    }

    fn write(&self, host: &str, facts: Facts) -> io::Result<()> {
        if facts.is_empty() {
            return fs::remove_file(&self.path(host));
        }
        let text = json!({ PAYLOAD: Json::Object(facts).to_string() }).to_string();
        write_private(&self.path(host), text.as_bytes())
    }
}

/// Replaces each value that Ansible has wrapped with its metadata by the value itself.
fn without_metadata(value: Json) -> Json {
    match value {
        Json::Object(mut map) if map.contains_key(TYPE_KEY) => {
            let inner = map.remove("value").or_else(|| map.remove("iso8601"));
            inner.map_or_default(without_metadata)
        }
        Json::Object(map) => map.into_iter().map(|(key, it)| (key, without_metadata(it))).collect(),
        Json::Array(items) => items.into_iter().map(without_metadata).collect(),
        scalar => scalar,
    }
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Gives all hosts their cached facts, or removes those with `--flush-cache`.
    pub(crate) fn load_facts(&mut self, cache: &mut FactCache) {
        let (context, distribution) = (&self.context, self.fleet.distribution);
        let mut restore = |host: &mut HostRun| {
            let name = host.name().to_owned();
            let facts = if context.options.plays.flush_cache {
                cache.write(&name, Facts::new()).map(|()| Facts::new())
            } else {
                cache.read(&name)
            };
            match facts {
                Ok(facts) if facts.is_empty() => {}
                Ok(facts) => {
                    host.set_fact_injection(
                        context.options.plays.config.flag("INJECT_FACTS_AS_VARS"),
                    );
                    host.restore_facts(facts.clone());
                    cache.loaded.insert(name, facts);
                }
                Err(error) => context.warn(format!(
                    "{name}: ignored the cached facts in {}: {error}",
                    cache.path(&name).display()
                )),
            }
        };
        self.hosts.iter_mut().for_each(&mut restore);
        // The facts of the hosts outside `--limit` are in `hostvars` too.
        let in_run: BTreeSet<&str> = self.hosts.iter().map(HostRun::name).collect();
        for host in self.fleet.hosts.iter_mut().filter(|host| !in_run.contains(host.name.as_str()))
        {
            let mut state = HostRun::new(host.clone(), distribution, true);
            restore(&mut state);
            host.vars.push(state.fact_vars.take().unwrap_or_default());
        }
    }

    /// Writes the facts that have changed. The other files keep their age.
    pub(crate) fn save_facts(&self, cache: &FactCache) {
        for host in &self.hosts {
            let (name, facts) = (host.name(), host.cacheable_facts());
            let is_cached = cache.loaded.get(name).map_or(facts.is_empty(), |old| *old == facts);
            if !is_cached && let Err(error) = cache.write(name, facts) {
                self.context.warn(format!("{name}: cannot cache the facts: {error}"));
            }
        }
    }
}
