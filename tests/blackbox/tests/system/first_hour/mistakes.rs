//! Addresses, arguments and files that are nearly right.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::{Broker, fencepost, run};

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn an_admin_url_works_and_a_wrong_port_is_named() {
    let broker = Broker::start(&[]);
    let admin = broker.gateway.admin_address();
    for command in ["health", "txn explain"] {
        for path in ["/", "/console/topics"] {
            let arguments = format!("{command} --admin http://{admin}{path}");
            run(fencepost(&arguments), b"").assert(0, "");
        }
    }
    run(fencepost(&format!("topic list -b {admin}")), b"").assert(3, "admin port");
    run(fencepost("topic list -b 9092"), b"").assert(3, "HOST:PORT");
    run(fencepost("health --admin 9644"), b"").assert(3, "HOST:PORT");
}

#[test]
fn a_header_with_a_colon_is_named() {
    let broker = Broker::start(&[]);
    run(broker.command("produce t -H a:b"), b"v\n").assert(0, "-H a=b");
    assert_eq!(run(broker.command("produce t -H a:b=c"), b"v\n").err, "");
}

#[test]
fn an_invalid_database_url_names_its_flag() {
    for url in ["postgres://127.0.0.1:1/db", "mysql://127.0.0.1:1"] {
        let outcome = run(fencepost(&format!("table status --db {url}")), b"");
        outcome.assert(2, "fencepost: --db ");
        assert!(!outcome.err.contains("state"), "{outcome:?}");
    }
}

#[test]
fn utf16_lines_are_named_and_binary_input_is_unchanged() {
    let broker = Broker::start(&[]);
    for arguments in ["produce t", r"produce t -D \r\n"] {
        run(broker.command(arguments), &utf16("\u{feff}a\r\nb\r\n")).assert(2, "UTF-16");
    }
    let binary = b"\xff\xfe\x01\0\n\0\xff\n";
    assert_eq!(run(broker.command("produce t"), binary).err, "");
    assert_eq!(
        broker.command("consume t -e").output().unwrap().stdout,
        binary
    );
    run(broker.command("produce t"), &utf16("ab\n")).assert(0, "UTF-16");
}

#[test]
fn a_fault_rule_may_have_a_byte_order_mark() {
    let broker = Broker::start(&["enable.faults=true"]);
    let post = |body: &[u8]| {
        let admin = broker.gateway.admin_address();
        let head = format!(
            "POST /api/v1/faults HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let mut stream = TcpStream::connect(admin).unwrap();
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    };
    let rule = "\u{feff}{\"kind\":\"disconnect\",\"api\":\"EndTxn\"}\r\n";
    let response = post(rule.as_bytes());
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    let response = post(&utf16(rule));
    assert!(response.contains("UTF-16"), "{response}");
}

#[test]
fn spaces_around_a_password_are_named() {
    let broker = Broker::start(&[]);
    let set = || broker.command("user set a --mechanism SCRAM-SHA-256 --password-file /dev/stdin");
    run(set(), b"secret  \n").assert(0, "ends with a space");
    assert_eq!(run(set(), b"two words\r\n \r\n").err, "");
}

#[test]
fn the_connection_limit_is_named() {
    let broker = Broker::start(&["max.connections.per.ip=1"]);
    let _held = TcpStream::connect(broker.gateway.address()).unwrap();
    run(broker.command("topic list"), b"").assert(3, "max.connections.per.ip");
}
