//! Missing and damaged files.

use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};

use rustix::process::Signal;

use super::Fault;
use crate::chaos::generator::Target::{Agent, Node, RedundantServer, Server};
use crate::chaos::hosts::Platform;
use crate::chaos::testbed::Testbed;

const BINARY: &str = "BINARY";
const CONFIG: &str = "CONFIG/config.yaml";
const DROP_IN: &str = "CONFIG/config.yaml.d/local.yaml";
const AGENT_KEY: &str = "DATA/agent/client.key";
const TOKEN: &str = "CONFIG/token";
const CERTIFICATE: &str = "DATA/server/tls/etcd/peer-server-client.crt";
const DATA: &str = "DATA";
const STORE: &str = "DATA/server/db/etcd";

/// The content of a damaged file.
const GARBAGE: &[u8] = b"{garbage\n";

pub const FILES: &[Fault] = &[
    Fault::new("binary-missing", Node, "binary|bin/k3s", |testbed, host| {
        delete(testbed, host, BINARY);
    }),
    Fault::new("binary-damaged", Node, "binary|bin/k3s", |testbed, host| {
        damage(testbed, host, BINARY);
    }),
    Fault::new("binary-not-executable", Node, "binary|bin/k3s", |testbed, host| {
        fs::set_permissions(testbed.path(host, BINARY), fs::Permissions::from_mode(0o644)).unwrap();
        testbed.hosts.signal_node(host, Signal::KILL);
    }),
    Fault::new("drop-in-invalid", Node, "local.yaml", |testbed, host| {
        // A K3s server skips unknown keys.
        let text = if testbed.platform == Platform::K3s { GARBAGE } else { b"no-such-key: 1" };
        fs::write(testbed.path(host, DROP_IN), text).unwrap();
        testbed.hosts.signal_node(host, Signal::KILL);
    })
    // `remove` may have deleted the file already.
    .by_hand("local.yaml", |testbed, host| _ = fs::remove_file(testbed.path(host, DROP_IN))),
    Fault::new("config-missing", Node, "config", |testbed, host| delete(testbed, host, CONFIG)),
    Fault::new("config-damaged", Node, "config", |testbed, host| damage(testbed, host, CONFIG)),
    Fault::new("token-missing", Node, "token", |testbed, host| delete(testbed, host, TOKEN))
        .gone_if(|testbed, host| is_intact(testbed, host, TOKEN))
        .latent(),
    Fault::new("token-wrong", Node, "token", |testbed, host| damage(testbed, host, TOKEN))
        .gone_if(|testbed, host| is_intact(testbed, host, TOKEN))
        .latent(),
    Fault::new("certificate-damaged", Server, "certificate|.crt", |testbed, host| {
        // The node keeps running, because the built-in one issues a new certificate when it starts.
        fs::write(testbed.path(host, CERTIFICATE), GARBAGE).unwrap();
    })
    .by_hand("delete", |testbed, host| {
        if !is_intact(testbed, host, CERTIFICATE) {
            _ = fs::remove_file(testbed.path(host, CERTIFICATE));
        }
    })
    .gone_if(|testbed, host| is_intact(testbed, host, CERTIFICATE)),
    Fault::new("agent-key-damaged", Agent, "certificate|key", |testbed, host| {
        damage(testbed, host, AGENT_KEY);
    })
    .by_hand("delete", |testbed, host| {
        // An operation may have replaced or deleted the key.
        if !is_intact(testbed, host, AGENT_KEY) {
            _ = fs::remove_file(testbed.path(host, AGENT_KEY));
        }
    })
    .built_in_only(),
    Fault::new("store-wiped", RedundantServer, "data|store", |testbed, host| {
        wipe(testbed, host, STORE);
    })
    .gone_if(has_rejoined),
    Fault::new("store-damaged", RedundantServer, "damaged|corrupt", damage_log),
    Fault::new("server-disk-wiped", RedundantServer, "data|store", |testbed, host| {
        wipe(testbed, host, DATA);
    })
    .gone_if(has_rejoined),
    // K3s keeps the node's password elsewhere, and only loses the air-gap images.
    Fault::new("agent-disk-wiped", Agent, "data|password|pause image", |testbed, host| {
        wipe(testbed, host, DATA);
    })
    .slow(),
];

/// Deletes a file, and kills the node so that it has to start without it.
fn delete(testbed: &Testbed, host: &str, file: &str) {
    fs::remove_file(testbed.path(host, file)).unwrap();
    testbed.hosts.signal_node(host, Signal::KILL);
}

/// Overwrites a file, and kills the node so that it has to read it.
fn damage(testbed: &Testbed, host: &str, file: &str) {
    let path = testbed.path(host, file);
    let permissions = fs::metadata(&path).unwrap().permissions();
    // A running program cannot be opened for writing.
    fs::remove_file(&path).unwrap();
    fs::write(&path, GARBAGE).unwrap();
    fs::set_permissions(&path, permissions).unwrap();
    testbed.hosts.signal_node(host, Signal::KILL);
}

fn is_intact(testbed: &Testbed, host: &str, file: &str) -> bool {
    fs::read(testbed.path(host, file)).is_ok_and(|content| content != GARBAGE)
}

fn has_rejoined(testbed: &Testbed, host: &str) -> bool {
    let has_data = testbed.path(host, STORE).exists() && testbed.credentials(host).cert.exists();
    has_data && testbed.probe(host).is_ok()
}

/// Boots a host without one of its directories.
pub fn wipe(testbed: &mut Testbed, host: &str, directory: &str) {
    testbed.hosts.switch_off(host);
    fs::remove_dir_all(testbed.path(host, directory)).unwrap();
    testbed.hosts.switch_on(host);
}

/// Overwrites the start of each segment of the write-ahead log.
fn damage_log(testbed: &mut Testbed, host: &str) {
    testbed.hosts.switch_off(host);
    let log = if testbed.platform == Platform::K3s { "member/wal" } else { "wal" };
    for segment in fs::read_dir(testbed.path(host, STORE).join(log)).unwrap() {
        let file = fs::File::options().write(true).open(segment.unwrap().path()).unwrap();
        file.write_all_at(&GARBAGE.repeat(100), 0).unwrap();
    }
    testbed.hosts.switch_on(host);
}
