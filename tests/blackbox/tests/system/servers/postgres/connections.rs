//! Poolers, session settings, rotated credentials, and limits on the number of connections.

use std::fs;
use std::process::Command;
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::process::output;
use blackbox::servers::pgbouncer::PgBouncer;
use blackbox::servers::{PASSWORD, Product, USER};
use blackbox::wallclock::eventually;

use super::{Setup, await_sql, produce_once, with_topic};
use crate::servers::store_failures;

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
    let mut it = Setup::new(Product::Postgres);
    // The relay would accept the connections.
    it.url = it.server.url_at(it.server.port(), &it.name);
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

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn synchronous_commit_is_raised_but_never_lowered() {
    let it = Setup::new(Product::Postgres);
    let (name, sql) = (&it.name, |sql: &str| it.server.sql(sql).unwrap());
    let mut broker = with_topic(&it, &it.url);
    sql(&format!(
        "ALTER TABLE {name}.batches ADD level text DEFAULT current_setting('synchronous_commit')"
    ));
    for (server, session) in [("remote_write", "on"), ("remote_apply", "remote_apply")] {
        it.server.set("synchronous_commit", server).unwrap();
        broker.restart().unwrap();
        broker.command("produce t", "b\n").unwrap();
        let last = format!("SELECT level FROM {name}.batches ORDER BY last_offset DESC LIMIT 1");
        assert_eq!(sql(&last), session);
    }
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn new_sessions_use_the_rotated_password_and_root_certificate() {
    let it = Setup::new(Product::Postgres);
    let sql = |sql: &str| it.server.sql(sql).unwrap();
    sql("CREATE USER limited PASSWORD 'old'; GRANT CREATE ON DATABASE postgres TO limited");
    let (password, root) = (
        it.dir.path().join("password"),
        it.server.path("data/server.crt"),
    );
    fs::write(&password, "old\n").unwrap();
    let url = format!(
        "{}&sslmode=verify-ca&sslrootcert={}&password_file={}",
        it.url.replace(USER, "limited"),
        root.display(),
        password.display()
    );
    let options = GatewayOptions {
        args: ["--store", &url, "--state", &url].map(str::to_owned).into(),
        ..GatewayOptions::default()
    };
    let broker = Gateway::start(&it.dir.path().join("data"), &options).unwrap();
    let end_sessions = || {
        sql(&format!(
            "SELECT pg_terminate_backend(pid, 60000) {SESSIONS}"
        ))
    };
    fs::remove_file(&password).unwrap();
    end_sessions();
    eventually("the last password is used", || {
        broker.command("topic create t -p 1", "").is_ok()
    });
    broker.command("produce t", "a\n").unwrap();

    sql("ALTER USER limited PASSWORD 'new'");
    fs::write(&password, "ne").unwrap();
    end_sessions();
    let log = || fs::read_to_string(it.server.path("log")).unwrap();
    eventually("a login fails", || {
        log().contains("password authentication failed")
    });
    fs::write(&password, "new\n").unwrap();
    broker.command("produce t", "b\n").unwrap();

    it.server.kill().unwrap();
    let certify = "req -x509 -subj /CN=new -key data/server.key -out data/server.crt";
    output(
        Command::new("openssl")
            .args(certify.split(' '))
            .current_dir(it.server.path("")),
    )
    .unwrap();
    it.server.restart().unwrap();
    broker.command("produce t", "c\n").unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\nb\nc\n");
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn password_follows_the_files_of_config_providers() {
    let it = Setup::new(Product::Postgres);
    let sql = |sql: &str| it.server.sql(sql).unwrap();
    sql("CREATE USER limited PASSWORD 'old'; GRANT CREATE ON DATABASE postgres TO limited");
    fs::write(it.dir.path().join("password"), "old").unwrap();
    let account = format!("limited:${{dir:{}:password}}", it.dir.path().display());
    let class = "org.apache.kafka.common.config.provider.DirectoryConfigProvider";
    let options = GatewayOptions {
        args: vec!["--store".into(), it.url.replace(USER, &account)],
        overrides: vec![
            "config.providers=dir".into(),
            format!("config.providers.dir.class={class}"),
        ],
        ..GatewayOptions::default()
    };
    let broker = Gateway::start(&it.dir.path().join("data"), &options).unwrap();
    sql("ALTER USER limited PASSWORD 'new'");
    fs::write(it.dir.path().join("password"), "new").unwrap();
    sql(&format!(
        "SELECT pg_terminate_backend(pid, 60000) {SESSIONS}"
    ));
    broker.command("produce t", "a\n").unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\n");
}

#[test]
#[ignore = "stage stores: needs PostgreSQL"]
fn one_timeout_drops_all_silent_sessions() {
    let it = Setup::new(Product::Postgres);
    let mut broker = with_topic(&it, &it.url);
    broker.stop().and_then(|_| broker.restart()).unwrap();
    // Slow reads overlap, so each opens a session.
    it.server.relay.set_delay(Duration::from_millis(300));
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| broker.command("consume t -e", "").unwrap());
        }
    });
    it.server.relay.set_delay(Duration::ZERO);
    let sessions = "FROM pg_stat_activity WHERE application_name LIKE 'fencepost%'";
    await_sql(&it.server, &format!("count(*) > 2 {sessions}"));
    it.server.relay.silence_connections();
    broker.command("produce t", "b\n").unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\nb\n");
    assert_eq!(store_failures(&broker, "commit"), 1);
    assert_eq!(store_failures(&broker, "fetch"), 0);
    // The other is garbage collection, which times out before or after the commit.
    let all = broker.counter("fencepost_store_requests_failed_total");
    assert!(matches!(all, Ok(1 | 2)), "{all:?}");
}
