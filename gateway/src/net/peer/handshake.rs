//! Mutual authentication of brokers with the cluster secret. Each side sends a random challenge and
//! proves that it knows the secret with an HMAC over both challenges. The client sends its proof
//! first, so an unauthenticated client never receives an HMAC.
//!
//! With TLS, the HMAC also covers keying material exported from the connection (RFC 5705). A man in
//! the middle cannot relay such a proof, so the certificate needs no verification.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use coordinator::service::cluster::{ClusterNode, PEER_VERSION, Secret};
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{read_body, read_head, write_frame};

/// How long connecting and authenticating may take.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// The largest frame before authentication.
const HANDSHAKE_FRAME_MAX: usize = 1024;

/// This broker's credentials for one connection.
#[derive(Debug, Clone)]
pub(super) struct Identity {
    cluster_id: String,
    broker: i32,
    secret: Secret,
    /// TLS channel binding (exported keying material). Empty without TLS.
    binding: Vec<u8>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hello {
    version: u16,
    cluster_id: String,
    from: i32,
    to: i32,
    challenge: [u8; 16],
}

impl Identity {
    pub(super) fn of(node: &ClusterNode) -> io::Result<Self> {
        let unknown = || io::Error::other("this broker has not read __cluster/secret.json yet");
        Ok(Self {
            cluster_id: node.view().cluster_id.to_string(),
            broker: node.broker().0,
            secret: node.secret().ok_or_else(unknown)?,
            binding: Vec::new(),
        })
    }

    /// Makes the proofs valid on this TLS connection only.
    pub(super) fn bind<T>(&mut self, tls: &rustls::ConnectionCommon<T>) -> io::Result<()> {
        let binding = tls.export_keying_material(vec![0; 32], b"EXPORTER-fencepost-peer", None);
        self.binding = binding.map_err(io::Error::other)?;
        Ok(())
    }

    /// Authenticates a connection to the broker `to`.
    pub(super) async fn connect(&self, stream: &mut impl Stream, to: i32) -> io::Result<()> {
        let hello = serde_json::to_vec(&Hello {
            version: PEER_VERSION,
            cluster_id: self.cluster_id.clone(),
            from: self.broker,
            to,
            challenge: challenge()?,
        })?;
        write_frame(stream, 0, &hello).await?;
        let server_challenge = receive(stream).await?;
        let proof = self
            .proof(b'c', &hello, &server_challenge)?
            .finalize()
            .into_bytes();
        write_frame(stream, 0, &proof).await?;
        verify(
            self.proof(b's', &hello, &server_challenge)?,
            &receive(stream).await?,
        )
    }

    /// Authenticates an incoming connection.
    pub(super) async fn accept(&self, stream: &mut impl Stream) -> io::Result<()> {
        let hello = receive(stream).await?;
        let parsed: Hello = serde_json::from_slice(&hello)
            .map_err(|_| io::Error::other("it did not begin with a peer handshake"))?;
        let expected = (PEER_VERSION, &self.cluster_id, self.broker);
        if (parsed.version, &parsed.cluster_id, parsed.to) != expected {
            return Err(io::Error::other(
                "it is for another cluster, broker or protocol version",
            ));
        }
        let server_challenge = challenge()?;
        write_frame(stream, 0, &server_challenge).await?;
        verify(
            self.proof(b'c', &hello, &server_challenge)?,
            &receive(stream).await?,
        )?;
        let proof = self
            .proof(b's', &hello, &server_challenge)?
            .finalize()
            .into_bytes();
        write_frame(stream, 0, &proof).await
    }

    /// `role` (`c` for client, `s` for server) keeps one proof from being replayed as the other.
    fn proof(&self, role: u8, hello: &[u8], challenge: &[u8]) -> io::Result<Hmac<Sha256>> {
        let mac = Hmac::new_from_slice(self.secret.bytes()).map_err(io::Error::other)?;
        Ok(mac
            .chain_update([role])
            .chain_update(hello)
            .chain_update(challenge)
            .chain_update(&self.binding))
    }
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

fn challenge() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

async fn receive(stream: &mut impl Stream) -> io::Result<Bytes> {
    let (len, _) = read_head(stream, HANDSHAKE_FRAME_MAX).await?;
    read_body(stream, len).await
}

fn verify(expected: Hmac<Sha256>, proof: &[u8]) -> io::Result<()> {
    let wrong = |_| io::Error::other("it does not know the cluster's secret");
    expected.verify_slice(proof).map_err(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster_id: &str, broker: i32, key: u8) -> Identity {
        Identity {
            cluster_id: cluster_id.to_owned(),
            broker,
            secret: Secret::new([key; 32]),
            binding: Vec::new(),
        }
    }

    /// Whether the client and the server accept each other.
    async fn accepted(client: Identity, to: i32) -> (bool, bool) {
        let (mut near, mut far) = tokio::io::duplex(4096);
        let connect = async move { client.connect(&mut near, to).await.is_ok() };
        let accept = async move { identity("a", 1, 7).accept(&mut far).await.is_ok() };
        tokio::join!(connect, accept)
    }

    #[tokio::test]
    async fn handshake_requires_matching_cluster_broker_secret_and_binding() {
        assert_eq!(accepted(identity("a", 0, 7), 1).await, (true, true));
        assert_eq!(accepted(identity("a", 0, 8), 1).await, (false, false));
        assert_eq!(accepted(identity("b", 0, 7), 1).await, (false, false));
        assert_eq!(accepted(identity("a", 0, 7), 2).await, (false, false));
        let mut relayed = identity("a", 0, 7);
        relayed.binding = vec![1; 32];
        assert_eq!(accepted(relayed, 1).await, (false, false));
    }

    #[tokio::test]
    async fn a_server_that_echoes_the_clients_proof_is_rejected() {
        let (mut near, mut far) = tokio::io::duplex(4096);
        let impostor = async move {
            receive(&mut far).await.unwrap();
            write_frame(&mut far, 0, &[0; 16]).await.unwrap();
            let proof = receive(&mut far).await.unwrap();
            write_frame(&mut far, 0, &proof).await.unwrap();
        };
        let client = identity("a", 0, 7);
        let (connected, ()) = tokio::join!(client.connect(&mut near, 1), impostor);
        assert_eq!(
            connected.unwrap_err().to_string(),
            "it does not know the cluster's secret"
        );
    }
}
