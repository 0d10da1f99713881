//! Parses strace output into file system operations with their start and end times.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

/// The arguments of strace. Each thread gets its own file, so that no call is split across lines.
pub(super) const ARGUMENTS: &[&str] = &[
    "-D",
    "-ff",
    "--seccomp-bpf",
    "--absolute-timestamps=format:unix,precision:ns",
    "--syscall-times=ns",
    "-y",
    "-xx",
    "-s",
    "16777216",
    "-e",
    "trace=open,openat,write,writev,pwrite64,pwritev,pwritev2,lseek,ftruncate,fallocate,fsync,fdatasync,\
     rename,renameat,renameat2,unlink,unlinkat,rmdir,mkdir,mkdirat",
    "-o",
];

/// A file or directory, identified by a number like an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Node {
    File(usize),
    Directory(usize),
}

/// A file system operation. Directory 0 is the recorded root.
#[derive(Clone, Debug)]
pub(super) enum Op {
    Link {
        directory: usize,
        name: String,
        node: Node,
    },
    Unlink {
        directory: usize,
        name: String,
    },
    /// An atomic rename within one directory.
    Rename {
        directory: usize,
        from: String,
        to: String,
    },
    Write {
        file: usize,
        offset: u64,
        data: Vec<u8>,
    },
    Resize {
        file: usize,
        bytes: u64,
    },
    Sync(Node),
}

/// A timed operation. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub started_at: u64,
    pub done: u64,
    pub op: Op,
}

/// A parsed line of strace output.
struct Call<'a> {
    started_at: u64,
    done: u64,
    name: &'a str,
    arguments: Vec<&'a str>,
    result: &'a str,
}

impl<'a> Call<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (time, rest) = line.split_once(' ')?;
        let (name, rest) = rest.split_once('(')?;
        let (arguments, rest) = rest.rsplit_once(") = ")?;
        let (result, took) = rest.rsplit_once(" <")?;
        let started_at = nanoseconds(time);
        let done = started_at + nanoseconds(took.trim_end_matches('>'));
        (!result.starts_with('-')).then(|| Self {
            started_at,
            done,
            name,
            arguments: split(arguments),
            result,
        })
    }

    fn number(&self, at: usize) -> u64 {
        self.arguments[at].parse().unwrap()
    }

    /// Returns a path argument, resolved against the preceding directory descriptor if there is
    /// one.
    fn path(&self, at: usize) -> PathBuf {
        let name = text(self.arguments[at]);
        let below = at.checked_sub(1).and_then(|before| descriptor(self.arguments[before]).1);
        below.map_or_else(|| PathBuf::from(&name), |directory| directory.join(&name))
    }
}

fn nanoseconds(text: &str) -> u64 {
    let (seconds, rest) = text.split_once('.').unwrap();
    seconds.parse::<u64>().unwrap() * 1_000_000_000 + rest.parse::<u64>().unwrap()
}

/// Splits the top-level arguments. Strings are hex-escaped, so they contain no commas or brackets.
fn split(arguments: &str) -> Vec<&str> {
    let (mut found, mut start, mut depth) = (Vec::new(), 0, 0);
    let mut at = 0;
    while let Some(byte) = arguments.as_bytes().get(at) {
        match byte {
            // Strings are nearly all of a trace, and `find` is fast even without optimisation.
            b'"' => at += 1 + arguments[at + 1..].find('"').unwrap(),
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            b',' if depth == 0 => {
                found.push(arguments[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
        at += 1;
    }
    found.push(arguments[start..].trim());
    found
}

/// Decodes `\x61\x62` between quotes or angle brackets.
fn bytes(text: &str) -> Vec<u8> {
    let digits = |pair: &[u8]| {
        let digit = |byte: u8| char::from(byte).to_digit(16).unwrap();
        u8::try_from(digit(pair[0]) * 16 + digit(pair[1])).unwrap()
    };
    let inner = text.trim_matches(['"', '<', '>']);
    inner.as_bytes().as_chunks::<4>().0.iter().map(|escape| digits(&escape[2..])).collect()
}

fn text(quoted: &str) -> String {
    String::from_utf8(bytes(quoted)).unwrap()
}

/// Parses `12<path>`. A deleted file has no path.
fn descriptor(text: &str) -> (Option<i32>, Option<PathBuf>) {
    let (number, rest) = text.split_once('<').unwrap_or((text, ""));
    let path = rest
        .split('>')
        .next()
        .filter(|path| path.starts_with("\\x") && !rest.ends_with("(deleted)"));
    (number.parse().ok(), path.map(|path| PathBuf::from(self::text(path))))
}

/// Returns the concatenated buffers of `writev` and similar calls.
fn buffers(argument: &str) -> Vec<u8> {
    let parts = argument.split("iov_base=").skip(1);
    parts.flat_map(|part| bytes(part.split(',').next().unwrap())).collect()
}

/// The events and file system state parsed so far.
#[derive(Default)]
struct Recording {
    events: Vec<Event>,
    directories: Vec<HashMap<String, Node>>,
    files: usize,
    /// The current offset of each open descriptor.
    places: HashMap<(i32, Node), u64>,
}

/// Returns all operations below `root`, in order. `traces` are the contents of strace's files.
pub(super) fn read(traces: &[String], root: &Path) -> Vec<Event> {
    let mut calls: Vec<Call<'_>> =
        traces.iter().flat_map(|trace| trace.lines()).filter_map(Call::parse).collect();
    calls.sort_by_key(|call| call.started_at);
    let mut recording = Recording { directories: vec![HashMap::new()], ..Recording::default() };
    for call in &calls {
        recording.call(call, root);
    }
    recording.events
}

impl Recording {
    fn call(&mut self, call: &Call<'_>, root: &Path) {
        match call.name {
            "open" | "openat" => self.opened(call, root),
            "write" | "writev" | "pwrite64" | "pwritev" | "pwritev2" => self.written(call, root),
            "lseek" => {
                if let Some(open) = self.subject(call, root) {
                    self.places.insert(open, call.result.parse().unwrap());
                }
            }
            "ftruncate" | "fallocate" => {
                if let Some((_, Node::File(file))) = self.subject(call, root) {
                    let bytes = call.number(call.arguments.len() - 1);
                    self.add(call, Op::Resize { file, bytes });
                }
            }
            "fsync" | "fdatasync" => {
                if let Some((_, node)) = self.subject(call, root) {
                    self.add(call, Op::Sync(node));
                }
            }
            "mkdir" | "mkdirat" => {
                if let Some((directory, name)) =
                    self.place(&call.path(call.arguments.len() - 2), root)
                {
                    self.directories.push(HashMap::new());
                    let node = Node::Directory(self.directories.len() - 1);
                    self.link(call, directory, name, node);
                }
            }
            "unlink" | "rmdir" | "unlinkat" => {
                let path = call.path(usize::from(call.name == "unlinkat"));
                if let Some((directory, name)) = self.place(&path, root) {
                    self.directories[directory].remove(&name);
                    self.add(call, Op::Unlink { directory, name });
                }
            }
            "rename" => self.renamed(call, &call.path(0), &call.path(1), root),
            "renameat" | "renameat2" => self.renamed(call, &call.path(1), &call.path(3), root),
            other => panic!("{other} is not understood"),
        }
    }

    /// Returns a call's descriptor and its file. The file is found by path, because descriptors are
    /// reused and the timestamps of different threads are too coarse to order them.
    fn subject(&self, call: &Call<'_>, root: &Path) -> Option<(i32, Node)> {
        let (number, path) = descriptor(call.arguments[0]);
        let (number, path) = (number?, path?);
        if path == root {
            return Some((number, Node::Directory(0)));
        }
        let (directory, name) = self.place(&path, root)?;
        Some((number, *self.directories[directory].get(&name)?))
    }

    fn add(&mut self, call: &Call<'_>, op: Op) {
        self.events.push(Event { started_at: call.started_at, done: call.done, op });
    }

    fn link(&mut self, call: &Call<'_>, directory: usize, name: String, node: Node) {
        self.directories[directory].insert(name.clone(), node);
        self.add(call, Op::Link { directory, name, node });
    }

    /// Returns a path's parent directory and name, or `None` if the path is not below `root`.
    fn place(&self, path: &Path, root: &Path) -> Option<(usize, String)> {
        let below = path.strip_prefix(root).ok()?;
        let name = below.file_name()?.to_str().unwrap().to_owned();
        let mut directory = 0;
        for part in below.parent()? {
            match self.directories[directory].get(part.to_str().unwrap())? {
                Node::Directory(next) => directory = *next,
                Node::File(_) => return None,
            }
        }
        Some((directory, name))
    }

    fn opened(&mut self, call: &Call<'_>, root: &Path) {
        let (number, path) = descriptor(call.result);
        let (Some(number), Some(path)) = (number, path) else { return };
        let Some((directory, name)) = self.place(&path, root) else { return };
        let flags = call.arguments.iter().find(|argument| argument.starts_with("O_")).unwrap();
        let known = self.directories[directory].get(&name).copied();
        let node = known.unwrap_or_else(|| {
            self.files += 1;
            let node = Node::File(self.files - 1);
            self.link(call, directory, name, node);
            node
        });
        if let (Node::File(file), true) = (node, flags.contains("O_TRUNC")) {
            self.add(call, Op::Resize { file, bytes: 0 });
        }
        assert!(!flags.contains("O_APPEND"), "the offsets of O_APPEND writes are not recorded");
        self.places.insert((number, node), 0);
    }

    fn written(&mut self, call: &Call<'_>, root: &Path) {
        let Some(open @ (_, Node::File(file))) = self.subject(call, root) else { return };
        let place = self.places.entry(open).or_default();
        let mut data = match call.name {
            "write" | "pwrite64" => bytes(call.arguments[1]),
            _ => buffers(call.arguments[1]),
        };
        data.truncate(call.result.parse().unwrap());
        let offset = if call.name.starts_with('p') {
            call.number(3)
        } else {
            *place += data.len() as u64;
            *place - data.len() as u64
        };
        self.add(call, Op::Write { file, offset, data });
    }

    fn renamed(&mut self, call: &Call<'_>, from: &Path, to: &Path, root: &Path) {
        let (Some((directory, from)), Some((into, to))) =
            (self.place(from, root), self.place(to, root))
        else {
            return;
        };
        let node = self.directories[directory].remove(&from).unwrap();
        self.directories[into].insert(to.clone(), node);
        if directory == into {
            self.add(call, Op::Rename { directory, from, to });
        } else {
            self.add(call, Op::Link { directory: into, name: to, node });
            self.add(call, Op::Unlink { directory, name: from });
        }
    }
}
