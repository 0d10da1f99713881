//! Network inspection on the host: whether an address accepts connections, and which process
//! listens on a port.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{COMMAND, HostError, PortListener};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

/// The time that an orphaned executor may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval at which its exit is polled.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The size of a read from a table of sockets: about one line. Listeners come first, and to fill a
/// larger buffer the kernel would search its whole hash table of connections.
const TABLE_READ_BYTES: usize = 150;

/// Returns whether `host`:`port` accepts a connection within the timeout.
pub async fn is_reachable(host: &str, port: u16, timeout_ms: u64) -> bool {
    let attempt = TcpStream::connect((host, port));
    matches!(timeout(Duration::from_millis(timeout_ms), attempt).await, Ok(Ok(_)))
}

/// Returns the listener that would conflict with binding `address`:`port`, or `None` if the port is
/// free.
pub fn listener(address: &str, port: u16) -> HostResult<Option<PortListener>> {
    let address: IpAddr = address
        .parse()
        .map_err(|_| HostError::other(format!("{address:?} is not an IP address")))?;
    // Reading the tables walks all of the kernel's connections, which is slow on a busy host.
    if can_bind(SocketAddr::new(address, port)) {
        return Ok(None);
    }
    // Without IPv6 there is no second table.
    let inode = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().find_map(|path| {
        let table = BufReader::with_capacity(TABLE_READ_BYTES, fs::File::open(path).ok()?);
        listening_inode(table, address, port)
    });
    Ok(inode.map(owner_of))
}

/// Returns whether a socket can bind `address`, which Linux refuses if another socket listens
/// there. The test socket never listens, so it cannot block a server.
fn can_bind(address: SocketAddr) -> bool {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    socket.and_then(|socket| socket.set_reuseaddr(true).and_then(|()| socket.bind(address))).is_ok()
}

/// Like `listener`, but waits for processes that are exiting. The executor of a killed run keeps
/// its probe listeners open until it notices that its caller is gone, and an exiting process can
/// still hold its ports after its open files are no longer visible.
pub fn listener_after_exits(address: &str, port: u16) -> HostResult<Option<PortListener>> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        let port_listener = listener(address, port)?;
        let is_exiting = match port_listener.as_ref().map(|port_listener| port_listener.pid) {
            Some(Some(pid)) => pid != std::process::id() && is_executor(pid),
            // Root can see the files of every live process, so this one is exiting.
            Some(None) => rustix::process::geteuid().is_root(),
            None => false,
        };
        if !is_exiting || Instant::now() > deadline {
            return Ok(port_listener);
        }
        std::thread::sleep(EXIT_POLL_INTERVAL);
    }
}

/// Returns whether the process is an executor, by its arguments. The binary is not enough, because
/// a node may run from the same file.
fn is_executor(pid: u32) -> bool {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let leading_args: Vec<&[u8]> = arguments.split(|byte| *byte == 0).skip(1).take(2).collect();
    leading_args == COMMAND.map(str::as_bytes)
}

/// Returns `: NAME (pid N) has it` for an error message if a visible process listens on `address`,
/// or else an empty string.
pub fn describe_port_owner(address: SocketAddr) -> String {
    match listener(&address.ip().to_string(), address.port()) {
        Ok(Some(PortListener { pid: Some(pid), process, .. })) => {
            format!(": {} (pid {pid}) has it", process.as_deref().unwrap_or("a process"))
        }
        _ => String::new(),
    }
}

/// Returns the inode of the first socket in state LISTEN (0A) on `port` whose address overlaps
/// `address`.
fn listening_inode(table: impl BufRead, address: IpAddr, port: u16) -> Option<u64> {
    let parse = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
        let (ip, local_port) = local.split_once(':')?;
        let is_conflicting = *state == "0A"
            && u16::from_str_radix(local_port, 16).ok()? == port
            && overlap(parse_ip(ip)?, address);
        is_conflicting.then_some(inode.parse().ok()?)
    };
    table.lines().map_while(Result::ok).find_map(|line| parse(&line))
}

/// Parses an address as the kernel prints it: 32-bit words in native byte order.
fn parse_ip(hex_text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::with_capacity(16);
    for word in hex::decode(hex_text).ok()?.chunks(4) {
        let word: [u8; 4] = word.try_into().ok()?;
        bytes.extend(u32::from_be_bytes(word).to_ne_bytes());
    }
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(|octets| IpAddr::V4(Ipv4Addr::from(octets))),
        16 => <[u8; 16]>::try_from(bytes).ok().map(|all| IpAddr::V6(Ipv6Addr::from(all))),
        _ => None,
    }
}

/// Returns whether sockets bound to these addresses conflict. `::` also covers IPv4 unless
/// `IPV6_V6ONLY` is set, which the table does not show.
fn overlap(a: IpAddr, b: IpAddr) -> bool {
    let (a, b) = (a.to_canonical(), b.to_canonical());
    match (a, b) {
        (IpAddr::V6(any), IpAddr::V4(_)) | (IpAddr::V4(_), IpAddr::V6(any)) => any.is_unspecified(),
        _ => a == b || a.is_unspecified() || b.is_unspecified(),
    }
}

/// Returns the process that has this socket open, if it is visible.
fn owner_of(inode: u64) -> PortListener {
    let link = format!("socket:[{inode}]");
    let holds_socket = |pid: &u32| {
        fs::read_dir(format!("/proc/{pid}/fd")).is_ok_and(|files| {
            files.flatten().any(|file| {
                fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == link.as_str())
            })
        })
    };
    let pid = fs::read_dir("/proc").ok().and_then(|processes| {
        let pids = processes.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.into_iter().find(holds_socket)
    });
    // Some builds of K3s run their components as child processes.
    let is_k3s =
        |pid: &u32| command_of(*pid).is_some_and(|name| name.starts_with("k3s-") || name == "k3s");
    let pid = pid.map(|pid| parent_of(pid).filter(is_k3s).unwrap_or(pid));
    PortListener { pid, process: pid.and_then(command_of) }
}

fn command_of(pid: u32) -> Option<String> {
    Some(fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim().to_owned())
}

fn parent_of(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[tokio::test]
    async fn a_listener_is_found_and_named() {
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = socket.local_addr().unwrap().port();
        assert!(is_reachable("127.0.0.1", port, 2_000).await);
        let port_listener = listener("127.0.0.1", port).unwrap().unwrap();
        assert_eq!(port_listener.pid, Some(std::process::id()));
        assert!(listener("0.0.0.0", port).unwrap().is_some());
        assert_eq!(listener("127.0.0.2", port).unwrap(), None);
        drop(socket);
        // A process that another test is just starting may hold the socket for a moment longer.
        while listener("127.0.0.1", port).unwrap().is_some() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        assert!(!is_reachable("127.0.0.1", port, 2_000).await);
        assert!(listener("localhost", port).is_err());
    }

    #[test]
    fn the_port_of_a_child_of_k3s_belongs_to_k3s() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        // The shell takes the name of K3s, and leaves the socket to its child.
        let script = "printf k3s-server >/proc/$$/comm; exec 3<&0; cat <&2 >/dev/null & exec 0<&- 3<&-; echo; wait";
        let (end, input) = std::os::unix::net::UnixStream::pair().unwrap();
        let mut shell = Command::new("sh")
            .args(["-c", script])
            .stdin(std::os::fd::OwnedFd::from(socket))
            .stdout(Stdio::piped())
            .stderr(std::os::fd::OwnedFd::from(input))
            .spawn()
            .unwrap();
        shell.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        // A process that another test is just starting may hold the socket too, for a moment.
        let is_k3s = |_| {
            std::thread::sleep(Duration::from_millis(10));
            listener("127.0.0.1", port).unwrap().unwrap().pid == Some(shell.id())
        };
        assert!((0..500).any(is_k3s));
        drop(end);
        shell.wait().unwrap();
    }

    #[test]
    fn executor_is_distinguished_from_a_node_of_the_same_binary() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("host"), "echo started; read until").unwrap();
        let is_seen = |arguments: &[&str]| {
            let mut shell = Command::new("sh");
            let shell = shell.args(arguments).current_dir(&directory);
            let shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = shell.spawn().unwrap();
            child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
            let seen = is_executor(child.id());
            drop(child.stdin.take());
            child.wait().unwrap();
            seen
        };
        assert!(is_seen(&["host", "--marker", "x"]));
        assert!(!is_seen(&["host", "server"]));
        assert!(!is_executor(std::process::id()));
    }

    #[test]
    fn unspecified_addresses_overlap_all_others() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert!(overlap(ip("::"), ip("10.0.0.1")));
        assert!(overlap(ip("::ffff:10.0.0.1"), ip("10.0.0.1")));
        assert!(!overlap(ip("10.0.0.1"), ip("10.0.0.2")));
        assert!(!overlap(ip("::1"), ip("127.0.0.1")));
        assert!(!overlap(ip("0.0.0.0"), ip("::1")));
    }
}
