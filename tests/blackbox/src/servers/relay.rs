//! A TCP relay that puts a server at a distance, and counts what crosses it.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;

use crate::wallclock::{now, pause};

/// The traffic of a period.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic {
    /// The longest chain of requests of which each was sent after the response to the previous.
    pub in_sequence: u64,
    /// Bytes to the server.
    pub uploaded: u64,
    /// Bytes from the server.
    pub downloaded: u64,
}

#[derive(Debug, Default)]
struct State {
    delay: Duration,
    total: Traffic,
    is_closed: bool,
    accepted: u64,
    /// This many of the first connections pass nothing to the server.
    silent: u64,
}

/// It accepts connections until it is dropped.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Relay {
    /// Listens on another port of the server's address.
    pub fn start(server: SocketAddr, delay: Duration) -> Result<Self> {
        let listener = TcpListener::bind((server.ip(), 0))?;
        let (address, state) = (
            listener.local_addr()?,
            Arc::new(Mutex::new(State {
                delay,
                ..State::default()
            })),
        );
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for client in listener
                .incoming()
                .flatten()
                .take_while(|_| !shared.lock().is_closed)
            {
                let state = Arc::clone(&shared);
                std::thread::spawn(move || relay(&client, &TcpStream::connect(server)?, &state));
            }
        });
        Ok(Self { address, state })
    }

    /// Where it listens.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Sets the time that it adds to each round trip.
    pub fn set_delay(&self, delay: Duration) {
        self.state.lock().delay = delay;
    }

    /// While it is cut, nothing reaches the server. Afterwards everything does.
    pub fn set_cut(&self, is_cut: bool) {
        self.state.lock().silent = if is_cut { u64::MAX } else { 0 };
    }

    /// Cuts only the connections that exist, as a failover behind one address does.
    pub fn silence_connections(&self) {
        let mut state = self.state.lock();
        state.silent = state.accepted;
    }

    /// Returns a function that tells the traffic from now on.
    pub fn meter(&self) -> impl Fn() -> Traffic + use<> {
        let (before, state) = (self.state.lock().total, Arc::clone(&self.state));
        move || {
            let total = state.lock().total;
            Traffic {
                in_sequence: total.in_sequence - before.in_sequence,
                uploaded: total.uploaded - before.uploaded,
                downloaded: total.downloaded - before.downloaded,
            }
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.state.lock().is_closed = true;
        // Wakes the listener.
        drop(TcpStream::connect(self.address));
    }
}

/// Passes on what arrives until either side fails or ends.
fn pump(mut from: &TcpStream, mut pass: impl FnMut(&[u8]) -> bool) {
    let mut buffer = vec![0; 256 << 10];
    while let Ok(len @ 1..) = from.read(&mut buffer)
        && pass(&buffer[..len])
    {}
}

/// The whole delay is on the way to the server.
fn relay(mut client: &TcpStream, mut server: &TcpStream, state: &Mutex<State>) -> Result<()> {
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let number = {
        let accepted = &mut state.lock().accepted;
        *accepted += 1;
        *accepted
    };
    let is_silent = move || {
        let state = state.lock();
        number <= state.silent && !state.is_closed
    };
    // The position in the longest chain of the last request that the server has received.
    let position = &AtomicU64::new(0);
    let (sender, in_transit) = sync_channel(1024);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            pump(client, |bytes| {
                let mut state = state.lock();
                state.total.uploaded += bytes.len() as u64;
                let sent = (
                    now() + state.delay,
                    state.total.in_sequence + 1,
                    bytes.to_vec(),
                );
                drop(state);
                sender.send(sent).is_ok()
            });
        });
        scope.spawn(move || {
            for (due, next, bytes) in in_transit {
                pause(due.saturating_duration_since(now()));
                while is_silent() {
                    pause(Duration::from_millis(20));
                }
                position.store(next, Ordering::SeqCst);
                if server.write_all(&bytes).is_err() {
                    break;
                }
            }
            server.shutdown(Shutdown::Write)
        });
        pump(server, |bytes| {
            {
                let total = &mut state.lock().total;
                total.downloaded += bytes.len() as u64;
                total.in_sequence = total.in_sequence.max(position.load(Ordering::SeqCst));
            }
            client.write_all(bytes).is_ok()
        });
        Ok(client
            .shutdown(Shutdown::Both)
            .and(server.shutdown(Shutdown::Both))?)
    })
}
