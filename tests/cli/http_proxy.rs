//! The control node's downloads behind an HTTP proxy.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;

use crate::support::mirror::Mirror;
use crate::support::{Lab, shown};

/// Reports the line of a `CONNECT` request, and connects the client to `server`.
fn tunnel(mut client: TcpStream, server: &str, requests: &mpsc::Sender<String>) -> io::Result<u64> {
    let lines = BufReader::new(&client).lines().map_while(Result::ok);
    requests.send(lines.take_while(|line| !line.is_empty()).collect()).unwrap();
    let mut server = TcpStream::connect(server)?;
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
    std::thread::spawn(move || io::copy(&mut from, &mut to));
    io::copy(&mut server, &mut client)
}

#[test]
fn releases_come_through_the_proxy_unless_their_server_is_exempt() {
    let lab = Lab::new(1, 0);
    let Mirror { url, certificate } = Mirror::start(lab.dir.path());
    lab.add_vars(&format!(
        "    distribution: k3s\n    k3s_version: v1.34.3+k3s1\n    k3s_artifact_url: {url}\n"
    ));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // The client reports a failed request.
            let _ = tunnel(client, url.trim_start_matches("https://"), &sender);
        }
    });
    for (exempt, is_proxied) in [("localhost", true), ("127.0.0.1", false)] {
        let mut up = lab.command(lab.args("up", &[]));
        up.env("SSL_CERT_FILE", &certificate).env("HTTPS_PROXY", &proxy).env("NO_PROXY", exempt);
        // This response is the empty mirror's.
        let output = shown(&up.output().unwrap());
        assert!(output.contains("404 Not Found"), "{output}");
        let seen: String = requests.try_iter().collect();
        assert_eq!(seen.starts_with("CONNECT 127.0.0.1:"), is_proxied, "{seen}");
    }
}
