//! Poolers, and limits on the number of connections.

use blackbox::gatewayproc::Gateway;
use blackbox::servers::pgbouncer::PgBouncer;
use blackbox::servers::{PASSWORD, Product, USER};

use super::{Setup, await_sql, eventually, produce_once, with_topic};

/// Two sessions are fewer than the broker may open. PgBouncer makes further clients wait.
#[test]
#[ignore = "stage servers: needs PostgreSQL and PgBouncer"]
fn session_pooler_keeps_settings_and_transaction_pooler_is_rejected() {
    let it = Setup::new(Product::Postgres);
    let (name, sql) = (&it.name, |sql: &str| it.server.sql(sql).unwrap());
    it.server.set("synchronous_commit", "off").unwrap();
    let dropping = PgBouncer::start(&it.server, "ignore_startup_parameters = options").unwrap();
    let mut broker = with_topic(&it, &it.server.url_at(dropping.port(), name));
    let schemas = "SELECT schemaname FROM pg_tables WHERE tablename = 'batches'";
    assert_eq!(sql(schemas), *name);
    broker.stop().unwrap();

    sql(&format!(
        "ALTER TABLE {name}.batches ADD settings text DEFAULT \
         current_setting('synchronous_commit') || ' ' || current_setting('lock_timeout')"
    ));
    let small = PgBouncer::start(&it.server, "default_pool_size = 2").unwrap();
    broker.options().args[1] = it.server.url_at(small.port(), name);
    broker.restart().unwrap();
    broker.command("produce t", "b\n").unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| assert_eq!(broker.command("consume t -e", "").unwrap(), "a\nb\n"));
        }
    });
    let settings = format!("SELECT settings FROM {name}.batches WHERE last_offset = 1");
    assert_eq!(sql(&settings), "on 2s");
    broker.stop().unwrap();

    for order in [0, 1] {
        let settings = format!("pool_mode = transaction\nserver_round_robin = {order}");
        let sharing = PgBouncer::start(&it.server, &settings).unwrap();
        let url = it.server.url_at(sharing.port(), name);
        it.rejects(1, ("data", &url), &[], "a pooler in transaction mode");
    }
}

const SESSIONS: &str = "FROM pg_stat_activity WHERE usename = 'limited'";

/// Runs `meanwhile` while at least `blocked` of eight consumers are in the middle of a query.
fn while_reading(it: &Setup, broker: &Gateway, blocked: u32, meanwhile: impl FnOnce()) {
    it.server.sql("INSERT INTO gate DEFAULT VALUES").unwrap();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let records = broker.command("consume t -e", "").unwrap();
                assert!(records.starts_with("a\n"), "{records}");
            });
        }
        let waiting = format!("count(*) >= {blocked} {SESSIONS} AND wait_event = 'PgSleep'");
        await_sql(&it.server, &waiting);
        meanwhile();
        it.server.sql("DELETE FROM gate").unwrap();
    });
}

#[test]
#[ignore = "stage stores: needs PostgreSQL, and waits for idle connections to close"]
fn readers_leave_writers_a_connection_within_the_limit_of_the_role() {
    let it = Setup::new(Product::Postgres);
    let (name, sql) = (&it.name, |sql: &str| it.server.sql(sql).unwrap());
    sql(&format!(
        "CREATE USER limited PASSWORD '{PASSWORD}' CONNECTION LIMIT 5; \
         CREATE SCHEMA {name} AUTHORIZATION limited"
    ));
    let url = it.url.replace(USER, "limited");
    let mut broker = with_topic(&it, &url);
    broker.stop().unwrap();
    await_sql(&it.server, &format!("count(*) = 0 {SESSIONS}"));
    // A read of batches waits while `gate` has a row.
    sql(&format!(
        "CREATE TABLE gate (); GRANT SELECT ON gate TO limited; \
         CREATE FUNCTION pass() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN \
             WHILE current_query() LIKE 'SELECT first%' AND EXISTS (SELECT FROM public.gate) \
             LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN true; END $$; \
         CREATE POLICY gate ON {name}.batches USING (pass()); \
         ALTER TABLE {name}.batches ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
    ));
    broker.restart().unwrap();
    let address = broker.address();
    while_reading(&it, &broker, 3, || {
        await_sql(&it.server, &format!("count(*) = 5 {SESSIONS}"));
        assert_eq!(produce_once(&address, "b"), 0);
        // The writer loses its connection, and a reader takes the place.
        let writer = format!("{SESSIONS} AND query LIKE '-- The changes of a round%'");
        let end = format!("SELECT pg_terminate_backend(pid, 60000) {writer}");
        assert_eq!(sql(&end), "t");
        await_sql(&it.server, &format!("count(*) = 5 {SESSIONS}"));
    });
    assert_eq!(produce_once(&address, "c"), 0);
    await_sql(&it.server, &format!("count(*) = 2 {SESSIONS}"));
    broker.stop().unwrap();

    await_sql(&it.server, &format!("count(*) = 0 {SESSIONS}"));
    broker.options().args[1] = format!("{url}&pool_size=3");
    broker.restart().unwrap();
    while_reading(&it, &broker, 1, || {
        assert_eq!(produce_once(&address, "d"), 0);
    });
    assert_eq!(sql(&format!("SELECT count(*) <= 3 {SESSIONS}")), "t");
}

#[test]
#[ignore = "stage stores: needs PostgreSQL"]
fn startup_waits_for_a_server_that_is_out_of_connections() {
    let it = Setup::new(Product::Postgres);
    let (name, sql) = (&it.name, |sql: &str| it.server.sql(sql).unwrap());
    sql(&format!(
        "CREATE USER limited PASSWORD '{PASSWORD}'; CREATE SCHEMA {name} AUTHORIZATION limited"
    ));
    let mut broker = with_topic(&it, &it.url.replace(USER, "limited"));
    broker.stop().unwrap();
    sql("ALTER USER limited CONNECTION LIMIT 0");
    broker.begin_restart().unwrap();
    eventually("the log names the cause", || {
        broker.log().unwrap().contains("too many connections")
    });
    sql("ALTER USER limited CONNECTION LIMIT 2");
    broker.await_start().unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\n");
}

#[test]
#[ignore = "stage stores: needs PostgreSQL"]
fn startup_waits_for_a_server_that_is_down_but_not_forever() {
    let it = Setup::new(Product::Postgres);
    let mut broker = with_topic(&it, &it.url);
    broker.stop().unwrap();
    it.server.kill().unwrap();
    it.rejects(1, ("data", &it.url), &[], "refused");
    broker.begin_restart().unwrap();
    eventually("the log names the cause", || {
        broker.log().unwrap().contains("refused")
    });
    it.server.restart().unwrap();
    broker.await_start().unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\n");
}
