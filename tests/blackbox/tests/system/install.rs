//! The binary as users install it. The install stages run these with each installed copy.

use blackbox::gatewayproc::{Gateway, GatewayOptions};

#[test]
fn a_transaction_is_committed_and_read_outside_the_checkout() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    gateway
        .command("produce greetings --txn first", "hello\n")
        .unwrap();
    let read = gateway.command("consume greetings -c 1", "").unwrap();
    assert_eq!(read, "hello\n");
}
