//! An endpoint that moves to a new CA.

use std::net::TcpStream;
use std::process::Command;

use blackbox::process::{Process, free_port, output};
use blackbox::servers::{Product, credentials};
use blackbox::wallclock::eventually;

use super::super::Setup;

const CERTIFY: &str = "
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    $new -subj /CN=ca -keyout ca.key -out ca.pem &&
    $new -subj /CN=s3 -keyout key -out crt -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:false -addext subjectAltName=IP:127.0.0.1";

/// Accepts TLS on one port, and relays it to another.
const RELAY: &str = "
import asyncio, ssl, sys
async def copy(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()
async def relay(*client):
    server = await asyncio.open_connection('127.0.0.1', sys.argv[2])
    await asyncio.gather(copy(client[0], server[1]), copy(server[0], client[1]))
async def main():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain('crt', 'key')
    await (await asyncio.start_server(relay, '127.0.0.1', sys.argv[1], ssl=tls)).serve_forever()
asyncio.run(main())";

#[test]
#[ignore = "stage servers: needs MinIO, Python and openssl"]
fn rotated_ca_file_is_used_without_a_restart() {
    let (it, reserved) = (Setup::new(Product::Minio), free_port().unwrap());
    let port = reserved.number();
    let serve_with_new_ca = || {
        output(
            Command::new("sh")
                .args(["-c", CERTIFY])
                .current_dir(&it.dir),
        )
        .unwrap();
        let mut python = Command::new("python3");
        python.args([
            "-c",
            RELAY,
            &port.to_string(),
            &it.server.port().to_string(),
        ]);
        let relay = Process::new(python.current_dir(&it.dir).spawn().unwrap());
        eventually("it listens", || {
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        relay
    };
    let (relay, mut env) = (serve_with_new_ca(), credentials());
    let ca = it.dir.path().join("ca.pem");
    env.push(("SSL_CERT_FILE".into(), ca.display().to_string()));
    let url = it.server.url_at(port, &it.name).replace("http:", "https:");
    let mut broker = it.start(&url, env);
    broker.command("produce t", "a\n").unwrap();
    drop(relay);
    let _relay = serve_with_new_ca();
    broker.command("produce t", "b\n").unwrap();
    assert_eq!(
        broker.command("consume t -e", "").unwrap().lines().count(),
        2
    );
    broker.stop().unwrap();
    let mut env = credentials();
    env.push(("AWS_CA_BUNDLE".into(), ca.display().to_string()));
    it.start(&url, env).command("produce t", "c\n").unwrap();
}
