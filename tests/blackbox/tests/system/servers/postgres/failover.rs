//! A primary with a streaming standby.

use blackbox::servers::{Product, Server};
use blackbox::wallclock::eventually;

use super::{Setup, await_sql, produce_once, with_topic};

fn both_hosts(it: &Setup, standby: &Server) -> String {
    let hosts = format!(",127.0.0.1:{}/postgres?", standby.port());
    it.url.replace("/postgres?", &hosts)
}

pub(crate) fn await_replay(primary: &Server, standby: &Server) {
    let written = primary.sql("SELECT pg_current_wal_flush_lsn()").unwrap();
    await_sql(standby, &format!("pg_last_wal_replay_lsn() >= '{written}'"));
}

/// Cancels the wait of a statement that begins with `start`, once there is one.
#[track_caller]
fn cancel_wait(primary: &Server, start: &str) {
    let cancel = format!(
        "count(pg_cancel_backend(pid)) = 1 FROM pg_stat_activity \
         WHERE wait_event = 'SyncRep' AND query LIKE '{start}%'"
    );
    await_sql(primary, &cancel);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL with a standby"]
fn a_canceled_wait_for_the_standby_is_not_acknowledged() {
    let it = Setup::new(Product::Postgres);
    let (primary, standby) = (&it.server, it.server.start_standby().unwrap());
    primary.set("synchronous_standby_names", "*").unwrap();
    let mut broker = with_topic(&it, &both_hosts(&it, &standby));
    let address = broker.address();

    standby.kill().unwrap();
    std::thread::scope(|scope| {
        let producer = scope.spawn(|| produce_once(&address, "b"));
        cancel_wait(primary, "-- The changes of a round");
        let mut canceled = 0;
        eventually("the commit waits again, or has a response", || {
            let cancel = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity \
                          WHERE wait_event = 'SyncRep'";
            canceled += primary.sql(cancel).unwrap().parse::<u32>().unwrap();
            canceled >= 3 || producer.is_finished()
        });
        // On a slow machine, the broker has reported an unknown outcome by now.
        if producer.is_finished() {
            assert_ne!(producer.join().unwrap(), 0, "acknowledged without a copy");
        }
        standby.restart().unwrap();
    });
    broker.command("produce t", "c\n").unwrap();

    broker.stop().unwrap();
    standby.kill().unwrap();
    broker.begin_restart().unwrap();
    // The claim of the shard is repeated too.
    cancel_wait(primary, "COMMIT");
    cancel_wait(primary, "COMMIT");
    standby.restart().unwrap();
    broker.await_start().unwrap();

    primary.kill().unwrap();
    standby.sql("SELECT pg_promote()").unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\nb\nc\n");
}

#[test]
#[ignore = "stage stores: needs PostgreSQL with a standby"]
fn a_list_of_hosts_follows_the_primary() {
    let it = Setup::new(Product::Postgres);
    let (first, second) = (&it.server, it.server.start_standby().unwrap());
    let url = both_hosts(&it, &second);
    let mut broker = with_topic(&it, &url);
    broker.stop().unwrap();
    await_replay(first, &second);
    let standby = second.url(&it.name);
    it.rejects(1, ("data", &standby), &[], "is a standby");
    let check = format!("store check --deep --store {standby}");
    it.expect(0, &check, &[], "no problems found");
    broker.restart().unwrap();
    await_replay(first, &second);

    first.kill().unwrap();
    std::fs::write(first.path("data/standby.signal"), "").unwrap();
    first.restart().unwrap();
    second.sql("SELECT pg_promote()").unwrap();
    broker.command("produce t", "b\n").unwrap();
    broker.stop().unwrap();

    broker.options().args[1] = format!("{url}&target_session_attrs=read-write");
    broker.restart().unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\nb\n");
    broker.stop().unwrap();

    second.kill().unwrap();
    let cause = "error connecting to server: database does not allow writes";
    let both = format!(
        "{}: {cause}; 127.0.0.1:{}: ",
        first.relay.port(),
        second.port()
    );
    it.rejects(1, ("data", &url), &[], &both);
    let strict = format!("{}&target_session_attrs=read-write", it.url);
    it.expect(1, &format!("store check --store {strict}"), &[], cause);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL"]
fn a_host_that_accepts_connections_but_hangs_is_skipped() {
    let it = Setup::new(Product::Postgres);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let hosts = format!("@{},", silent.local_addr().unwrap());
    let url = it.url.replace('@', &hosts);
    let broker = with_topic(&it, &url);
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\n");
}

#[test]
#[ignore = "stage stores: needs PostgreSQL with a standby"]
fn a_primary_that_cannot_commit_is_left_for_the_next_host() {
    let it = Setup::new(Product::Postgres);
    let primary = &it.server;
    let standby = primary.start_standby().unwrap();
    primary.set("synchronous_standby_names", "*").unwrap();
    let broker = with_topic(&it, &both_hosts(&it, &standby));
    await_replay(primary, &standby);
    standby.sql("SELECT pg_promote()").unwrap();
    broker.command("produce t", "b\n").unwrap();
    primary.kill().unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\nb\n");
}
