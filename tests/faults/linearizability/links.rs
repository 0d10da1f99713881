//! TCP proxies between the members that simulate partitions. Data on a cut link is delayed, like
//! retransmitted packets.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

/// The polling interval of a cut link.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A member's PID and partition state.
#[derive(Default)]
struct LinkEnd {
    process: AtomicU32,
    is_cut: AtomicBool,
}

/// The links between members 1 to 3.
#[derive(Clone, Default)]
pub(super) struct PeerLinks(Arc<[LinkEnd; 4]>);

impl PeerLinks {
    /// Starts forwarding `<net>.1<member>:2380` to `<net>.<member>:2380`.
    pub(super) fn open(net: &str) -> Self {
        let links = Self::default();
        for member in 1..=3 {
            let listener = TcpListener::bind(format!("{net}.1{member}:2380")).unwrap();
            let (links, target) = (links.clone(), format!("{net}.{member}:2380"));
            std::thread::spawn(move || {
                for near in listener.incoming().flatten() {
                    let (links, target) = (links.clone(), target.clone());
                    std::thread::spawn(move || links.carry(&near, member, &target));
                }
            });
        }
        links
    }

    /// Records a member's PID, which identifies its connections.
    pub(super) fn name(&self, member: usize, process: u32) {
        self.0[member].process.store(process, SeqCst);
    }

    /// Cuts a member off from the others, or connects it again. Its clients still reach it.
    pub(super) fn cut(&self, member: usize, is_cut: bool) {
        self.0[member].is_cut.store(is_cut, SeqCst);
    }

    fn carry(&self, near: &TcpStream, to: usize, target: &str) -> Option<()> {
        let port = near.peer_addr().ok()?.port();
        let from = (1..=3).find(|member| owns(self.0[*member].process.load(SeqCst), port));
        self.wait(from, to);
        let far = TcpStream::connect(target).ok()?;
        let (links, back) = (self.clone(), (far.try_clone().ok()?, near.try_clone().ok()?));
        std::thread::spawn(move || links.copy(&back.0, &back.1, from, to));
        self.copy(near, &far, from, to);
        None
    }

    fn copy(&self, mut one: &TcpStream, mut other: &TcpStream, from: Option<usize>, to: usize) {
        let mut bytes = vec![0; 64 * 1024];
        while let Ok(read @ 1..) = one.read(&mut bytes) {
            self.wait(from, to);
            if other.write_all(&bytes[..read]).is_err() {
                break;
            }
        }
        let _ = one.shutdown(std::net::Shutdown::Both);
        let _ = other.shutdown(std::net::Shutdown::Both);
    }

    fn wait(&self, from: Option<usize>, to: usize) {
        let is_cut = |member: usize| self.0[member].is_cut.load(SeqCst);
        while is_cut(to) || from.is_some_and(is_cut) {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns whether a process owns the connection with this local port.
fn owns(process: u32, port: u16) -> bool {
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let local = format!(":{port:04X}");
    let inode = table.lines().skip(1).find_map(|line| {
        let mut words = line.split_whitespace();
        words.nth(1).filter(|address| address.ends_with(&local))?;
        words.nth(7).map(|inode| format!("socket:[{inode}]"))
    });
    let Some(inode) = inode else { return false };
    let files = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    files
        .filter_map(|file| std::fs::read_link(file.path()).ok())
        .any(|to| to.to_string_lossy() == inode)
}
