//! A proxy for a broker's peer port that drops wake-up hints and passes everything else on.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread::spawn;

/// Serves until the process ends, and returns its address.
pub(super) fn start(target: String) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr();
    spawn(move || {
        for client in listener.incoming().flatten() {
            let target = target.clone();
            spawn(move || relay(client, &target));
        }
    });
    address
}

fn relay(mut client: TcpStream, target: &str) -> io::Result<()> {
    let mut server = TcpStream::connect(target)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    spawn(move || io::copy(&mut from, &mut to));
    loop {
        let mut len = [0; 4];
        client.read_exact(&mut len)?;
        // The request id, then the body.
        let mut rest = vec![0; 8 + u32::from_be_bytes(len) as usize];
        client.read_exact(&mut rest)?;
        if !rest[8..].starts_with(b"{\"hint\"") {
            server.write_all(&[&len[..], &rest].concat())?;
        }
    }
}
