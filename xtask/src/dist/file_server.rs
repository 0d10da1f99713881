//! A minimal HTTP server that stands in for a release's download location.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::thread;

use anyhow::Result;

/// Serves the files of `dir` on a free loopback port until the process exits, and returns the URL.
pub(super) fn start(dir: &Path) -> Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let url = format!("http://{}", listener.local_addr()?);
    let dir = dir.to_owned();
    thread::spawn(move || {
        for stream in listener.incoming() {
            if let Err(error) = stream.and_then(|stream| respond(&stream, &dir)) {
                eprintln!("warning: cannot serve a file of {}: {error}", dir.display());
            }
        }
    });
    Ok(url)
}

fn respond(mut stream: &TcpStream, dir: &Path) -> io::Result<()> {
    // Closing a connection with unread headers would reset it.
    let request = BufReader::new(stream)
        .lines()
        .take_while(|line| !line.as_ref().is_ok_and(String::is_empty))
        .collect::<io::Result<Vec<_>>>()?;
    let name = request.first().and_then(|line| line.split(' ').nth(1)?.strip_prefix('/'));
    let path = name.filter(|name| !name.contains('/')).map(|name| dir.join(name));
    let Some(path) = path.filter(|path| path.is_file()) else {
        return stream.write_all(b"HTTP/1.0 404 Not Found\r\n\r\n");
    };
    let mut file = File::open(path)?;
    write!(stream, "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n", file.metadata()?.len())?;
    io::copy(&mut file, &mut stream).map(drop)
}
