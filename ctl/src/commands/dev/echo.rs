//! A server for trying out balanced services, inside the recorder. It answers each line of a TCP connection and each
//! UDP datagram with the name of its container and the address of the client.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;

/// Bytes read at a time. Lines may have any length, so that a client can measure throughput.
const BUFFER: usize = 64 << 10;

/// Serves `port` of all addresses, on threads of its own.
pub fn serve(port: u16, name: &str) -> io::Result<()> {
    // IPv6 and IPv4, if the kernel has both.
    let listener = TcpListener::bind(("::", port)).or_else(|_| TcpListener::bind(("0.0.0.0", port)))?;
    let datagrams = UdpSocket::bind(listener.local_addr()?)?;
    let (for_streams, name) = (name.to_owned(), name.to_owned());
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let name = for_streams.clone();
            thread::spawn(move || converse(&client, &name));
        }
    });
    thread::spawn(move || {
        while let Ok((_, client)) = datagrams.recv_from(&mut [0; 1]) {
            // The client asks again.
            let _ = datagrams.send_to(answer(&name, client).as_bytes(), client);
        }
    });
    Ok(())
}

fn converse(mut client: &TcpStream, name: &str) -> io::Result<()> {
    let answer = answer(name, client.peer_addr()?);
    let mut lines = BufReader::with_capacity(BUFFER, client);
    while lines.skip_until(b'\n')? > 0 {
        client.write_all(answer.as_bytes())?;
    }
    Ok(())
}

fn answer(name: &str, client: SocketAddr) -> String {
    format!("{name} {}\n", client.ip().to_canonical())
}
