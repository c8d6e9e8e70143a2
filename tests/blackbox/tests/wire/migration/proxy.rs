//! A proxy that rewrites a broker's responses, to stand in for other brokers and for outages. It
//! expects one request at a time, as the commands send them.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use blackbox::raw::decode_response;
use bytes::Bytes;
use kafka_protocol::messages::{
    FindCoordinatorRequest, MetadataRequest, RequestHeader, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, HeaderVersion as _, Request};
use parking_lot::Mutex;

/// Makes a response frame from the version, the request and the broker's response.
type Rule = Box<dyn FnMut(i16, Bytes, Bytes) -> Result<Bytes> + Send>;

#[derive(Default)]
pub(crate) struct Proxy {
    pub(crate) address: String,
    rules: Mutex<BTreeMap<i16, Rule>>,
    is_down: AtomicBool,
}

impl Proxy {
    /// Forwards to `broker` until the test program ends, and advertises itself in its place.
    pub(crate) fn start(broker: &str) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let proxy = Arc::new(Self {
            address: address.to_string(),
            ..Self::default()
        });
        let port = i32::from(address.port());
        proxy.rewrite(move |_: &MetadataRequest, response| {
            response.brokers.iter_mut().for_each(|it| it.port = port);
        });
        proxy.rewrite(move |_: &FindCoordinatorRequest, response| {
            let found = response.coordinators.iter_mut();
            found.for_each(|it| it.port = port);
        });
        let (shared, broker) = (Arc::clone(&proxy), broker.to_owned());
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (proxy, broker) = (Arc::clone(&shared), broker.clone());
                std::thread::spawn(move || proxy.forward(client, &broker));
            }
        });
        proxy
    }

    /// Replaces the rule for one API.
    pub(crate) fn rewrite<R: Request + 'static>(
        &self,
        mut change: impl FnMut(&R, &mut R::Response) + Send + 'static,
    ) {
        let rule = move |version: i16, mut request: Bytes, response: Bytes| -> Result<Bytes> {
            RequestHeader::decode(&mut request, R::header_version(version))?;
            let (id, mut response) = decode_response::<R>(response, version)?;
            change(&R::decode(&mut request, version)?, &mut response);
            let (header, mut frame) = (ResponseHeader::default(), Vec::new());
            let header = header.with_correlation_id(id);
            header.encode(&mut frame, R::Response::header_version(version))?;
            response.encode(&mut frame, version)?;
            Ok(frame.into())
        };
        self.rules.lock().insert(R::KEY, Box::new(rule));
    }

    /// While it is down, every request closes its connection.
    pub(crate) fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::Relaxed);
    }

    fn forward(&self, mut client: TcpStream, broker: &str) -> Result<()> {
        let mut broker = TcpStream::connect(broker)?;
        loop {
            let request = read(&mut client)?;
            if self.is_down.load(Ordering::Relaxed) {
                return Ok(());
            }
            write(&mut broker, &request)?;
            let mut response = read(&mut broker)?;
            let [key, version] =
                [0, 2].map(|at| i16::from_be_bytes([request[at], request[at + 1]]));
            if let Some(rule) = self.rules.lock().get_mut(&key) {
                response = rule(version, request, response).unwrap();
            }
            write(&mut client, &response)?;
        }
    }
}

fn read(stream: &mut TcpStream) -> Result<Bytes> {
    let mut len = [0; 4];
    stream.read_exact(&mut len)?;
    let mut frame = vec![0; u32::from_be_bytes(len).try_into()?];
    stream.read_exact(&mut frame)?;
    Ok(frame.into())
}

fn write(stream: &mut TcpStream, frame: &[u8]) -> Result<()> {
    let len = u32::try_from(frame.len())?.to_be_bytes();
    Ok(stream.write_all(&[&len[..], frame].concat())?)
}
