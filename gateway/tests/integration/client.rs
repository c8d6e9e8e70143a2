//! A long-lived Kafka client, against a broker that the test plays.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use gateway::client::error::ClientError;
use gateway::client::{Client, ConnectOptions};
use kafka_protocol::messages::ApiVersionsRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The signature checks that a multi-threaded server can use the client.
fn call(client: &mut Client) -> impl Future<Output = Result<impl Sized, ClientError>> + Send {
    client.call(None, |_| ApiVersionsRequest::default())
}

async fn read_request(stream: &mut TcpStream) -> Vec<u8> {
    let mut request = vec![0; stream.read_u32().await.unwrap() as usize];
    stream.read_exact(&mut request).await.unwrap();
    request
}

/// Responds that only ApiVersions v0 is supported.
async fn respond(stream: &mut TcpStream) {
    let request = read_request(stream).await;
    let body = [0, 0, 0, 0, 0, 1, 0, 18, 0, 0, 0, 0];
    let frame = [&[0, 0, 0, 16], &request[4..8], &body].concat();
    stream.write_all(&frame).await.unwrap();
}

async fn call_on_new_connection(client: &mut Client, listener: &TcpListener) -> TcpStream {
    let broker = async {
        let mut stream = listener.accept().await.unwrap().0;
        respond(&mut stream).await;
        respond(&mut stream).await;
        Ok(stream)
    };
    tokio::try_join!(call(client), broker).unwrap().1
}

#[tokio::test]
async fn connection_is_replaced_after_cancellation_or_close() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut client = Client::new(&ConnectOptions::to(&address, None, 30_000));
    let mut first = call_on_new_connection(&mut client, &listener).await;
    tokio::select! {
        _ = call(&mut client) => panic!("a healthy connection must be reused"),
        _ = read_request(&mut first) => {}
    }
    drop(call_on_new_connection(&mut client, &listener).await);
    call_on_new_connection(&mut client, &listener).await;
}

#[tokio::test]
async fn an_impossible_array_length_is_an_error() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut client = Client::new(&ConnectOptions::to(&address, None, 30_000));
    let broker = async {
        let mut stream = listener.accept().await.unwrap().0;
        let request = read_request(&mut stream).await;
        let frame = [
            &[0, 0, 0, 10],
            &request[4..8],
            &[0, 0, 0x7f, 0xff, 0xff, 0xff],
        ];
        stream.write_all(&frame.concat()).await.unwrap();
    };
    let error = tokio::join!(call(&mut client), broker).0.err().unwrap();
    let expected = format!("invalid response from {address}: a field extends past its end");
    assert_eq!(error, ClientError::Unreachable(expected));
}
