//! A TCP proxy in front of a server, which mishandles one request.

pub mod http;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

/// A request is complete after this much silence.
const SILENCE: Duration = Duration::from_millis(300);

/// The fault that is injected into a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The server carries it out, and the client's connection is closed.
    LoseResponse,
    /// The client's connection is closed, and the server gets it on release.
    Delay,
    /// The server gets its last five bytes on release. In PostgreSQL they are the Sync message.
    Stall,
}

/// It runs until its runtime ends.
#[derive(Debug, Default)]
pub struct Proxy {
    /// Where it listens.
    pub port: u16,
    armed: Mutex<Option<(&'static [u8], Fault)>>,
    triggered: Notify,
    released: Notify,
    delivered: Notify,
}

impl Proxy {
    /// Forwards to a port of 127.0.0.1.
    pub async fn start(server: u16) -> Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let proxy = Arc::new(Self {
            port: listener.local_addr()?.port(),
            ..Self::default()
        });
        let shared = Arc::clone(&proxy);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).forward(client, server));
            }
        });
        Ok(proxy)
    }

    /// Applies to the next request that contains `text`.
    pub fn arm(&self, text: &'static str, fault: Fault) {
        *self.armed.lock() = Some((text.as_bytes(), fault));
    }

    /// Waits until the armed fault has been injected.
    pub async fn triggered(&self) {
        self.triggered.notified().await;
    }

    /// Lets it through, and waits for the server's response.
    pub async fn release(&self) {
        self.released.notify_one();
        self.delivered.notified().await;
    }

    fn fault_of(&self, bytes: &[u8]) -> Option<Fault> {
        let has = |text: &[u8]| bytes.windows(text.len()).any(|window| window == text);
        Some(self.armed.lock().take_if(|(text, _)| has(text))?.1)
    }

    async fn forward(self: Arc<Self>, mut client: TcpStream, port: u16) -> Result<()> {
        let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
        let (mut request, mut response) =
            (Vec::with_capacity(1 << 16), Vec::with_capacity(1 << 16));
        let fault = loop {
            let read = tokio::select! {
                read = client.read_buf(&mut request) => read?,
                read = server.read_buf(&mut response) => read?,
            };
            if read == 0 {
                return Ok(());
            }
            if let Some(fault) = self.fault_of(&request) {
                break fault;
            }
            server.write_all(&request).await?;
            client.write_all(&response).await?;
            request.clear();
            response.clear();
        };
        while let Ok(Ok(1..)) = tokio::time::timeout(SILENCE, client.read_buf(&mut request)).await {
        }
        let (early, late) = request.split_at(match fault {
            Fault::LoseResponse => request.len(),
            Fault::Delay => 0,
            Fault::Stall => request.len() - 5,
        });
        server.write_all(early).await?;
        if fault == Fault::LoseResponse {
            server.read_buf(&mut response).await?;
        }
        let _kept = Some(client).filter(|_| fault == Fault::Stall);
        self.triggered.notify_one();
        self.released.notified().await;
        // The server may have closed the connection.
        if !late.is_empty() && server.write_all(late).await.is_ok() {
            response.clear();
            server.read_buf(&mut response).await.ok();
        }
        self.delivered.notify_one();
        Ok(())
    }
}
