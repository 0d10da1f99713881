//! The balancer's servers, their health, and the active server.

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::BackendHealth;

/// The servers' addresses (host names or IP addresses, without port) and their health.
#[derive(Debug)]
pub struct ServerPool {
    inner: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    servers: Vec<PooledServer>,
    /// The registration address. It is tried last, because it may be a load balancer or a removed
    /// server.
    default: Option<PooledServer>,
    active: Option<String>,
}

#[derive(Debug)]
struct PooledServer {
    name: String,
    /// Whether the server can be dialed.
    healthy: bool,
    /// Whether no other server reports better health.
    has_best_health: bool,
    /// Closes the connections to this server when cancelled.
    connections: CancellationToken,
}

impl PooledServer {
    fn new(name: &str) -> Self {
        let connections = CancellationToken::new();
        Self { name: name.to_owned(), healthy: true, has_best_health: true, connections }
    }

    fn fail(&mut self) {
        self.healthy = false;
        self.disconnect();
    }

    fn disconnect(&mut self) {
        std::mem::take(&mut self.connections).cancel();
    }
}

impl ServerPool {
    /// Creates a pool of these servers. `default` is the agent's registration address.
    pub fn new<S: AsRef<str>>(servers: impl IntoIterator<Item = S>, default: Option<&str>) -> Self {
        let servers = servers.into_iter().map(|name| PooledServer::new(name.as_ref())).collect();
        let default = default.map(PooledServer::new);
        Self { inner: Mutex::new(PoolState { servers, default, active: None }) }
    }

    /// Replaces the server list. Remaining servers keep their health and connections; removed ones
    /// lose both. An empty list is ignored, because it can only be a mistake and would disconnect
    /// the agent.
    pub fn set_servers(&self, names: &[String]) {
        if names.is_empty() {
            return;
        }
        let mut inner = self.inner.lock();
        let mut old = std::mem::take(&mut inner.servers);
        for name in names {
            let old_index = old.iter().position(|server| server.name == *name);
            let server =
                old_index.map_or_else(|| PooledServer::new(name), |index| old.swap_remove(index));
            inner.servers.push(server);
        }
        for mut removed_server in old {
            removed_server.fail();
        }
        if inner.active.as_ref().is_some_and(|active| !names.contains(active)) {
            inner.active = None;
        }
    }

    /// Returns the servers' addresses, without the default.
    pub fn servers(&self) -> Vec<String> {
        self.inner.lock().servers.iter().map(|server| server.name.clone()).collect()
    }

    /// Returns the server that new connections go to.
    pub fn active(&self) -> Option<String> {
        self.inner.lock().active.clone()
    }

    /// Returns the servers in dialing order: the active one, the healthy ones, the failed or less
    /// healthy ones, and finally the default.
    pub fn candidates(&self) -> Vec<String> {
        let inner = self.inner.lock();
        let is_active = |server: &&PooledServer| inner.active.as_ref() == Some(&server.name);
        let active = inner.servers.iter().filter(is_active);
        let rest = || inner.servers.iter().filter(|server| !is_active(server));
        let healthy = rest().filter(|server| server.healthy && server.has_best_health);
        let failed = rest().filter(|server| !(server.healthy && server.has_best_health));
        let mut names: Vec<String> =
            active.chain(healthy).chain(failed).map(|server| server.name.clone()).collect();
        if let Some(default) = inner.default.as_ref().filter(|d| !names.contains(&d.name)) {
            names.push(default.name.clone());
        }
        names
    }

    /// Records a successful connection and makes the server active. The returned token is cancelled
    /// when the connection must close.
    pub(super) fn record_connection(&self, name: &str) -> CancellationToken {
        let mut inner = self.inner.lock();
        let Some(server) = inner.find(name) else {
            // The server was removed from the list while being dialed, so close the connection
            // immediately.
            let cancelled_token = CancellationToken::new();
            cancelled_token.cancel();
            return cancelled_token;
        };
        server.healthy = true;
        let token = server.connections.child_token();
        inner.active = Some(name.to_owned());
        token
    }

    /// Records a successful connection check.
    pub(super) fn mark_healthy(&self, name: &str) {
        if let Some(server) = self.inner.lock().find(name) {
            server.healthy = true;
        }
    }

    /// Applies the results of the health probes. Servers in worse health than the best lose their
    /// connections. If none responds, nothing changes, because the fault may be local.
    pub(super) fn apply_health(&self, results: &[(String, BackendHealth)]) {
        let best = results.iter().map(|(_, health)| *health).max().unwrap_or(BackendHealth::Silent);
        if best == BackendHealth::Silent {
            return;
        }
        let mut inner = self.inner.lock();
        for (name, health) in results {
            let Some(server) = inner.find(name) else { continue };
            server.has_best_health = *health == best;
            if server.has_best_health {
                continue;
            }
            server.disconnect();
            if inner.active.as_ref() == Some(name) {
                inner.active = None;
            }
        }
    }

    /// Records a failed dial: the server's connections are closed and another server takes over.
    pub(super) fn mark_failed(&self, name: &str) {
        let mut inner = self.inner.lock();
        if let Some(server) = inner.find(name) {
            server.fail();
        }
        if inner.active.as_deref() == Some(name) {
            inner.active = None;
        }
    }
}

impl PoolState {
    fn find(&mut self, name: &str) -> Option<&mut PooledServer> {
        self.servers.iter_mut().chain(self.default.as_mut()).find(|server| server.name == name)
    }
}
