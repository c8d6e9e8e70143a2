//! The parameters of the URL.

use blackbox::servers::{Product, credentials};

use super::{Setup, produce_once, with_topic};

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn trusted_roots_are_never_ignored() {
    let (it, none) = (Setup::new(Product::Postgres), &[]);
    let url = |query: &str| it.url.replace("127.0.0.1", "localhost") + query;
    let rejects = |code, query: &str, env, part| it.rejects(code, ("data", &url(query)), env, part);
    // The server's certificate is self-signed, and names this host.
    rejects(1, "&sslrootcert=system", none, "TLS handshake");
    let system: &[_] = &[("PGSSLROOTCERT", "system")];
    rejects(1, "", system, "TLS handshake");
    for mode in ["disable", "prefer", "require", "verify-ca"] {
        let query = format!("&sslmode={mode}");
        rejects(2, &query, system, "system has sslmode=verify-full");
    }
    rejects(2, "&sslmode=verify-ca", none, "with a file in sslrootcert");
    let other = it.server.path("other.crt");
    let mut certify = std::process::Command::new("openssl");
    let arguments = "req -x509 -newkey ed25519 -nodes -subj /CN=other -keyout /dev/null -out";
    let made = certify.args(arguments.split(' ')).arg(&other).output();
    assert!(made.unwrap().status.success());
    let query = format!("&sslrootcert={}", other.display());
    rejects(1, &query, none, "TLS handshake");

    // This variable replaces the system's roots.
    let own = it.server.path("data/server.crt").display().to_string();
    let env = [credentials(), vec![("SSL_CERT_FILE".to_owned(), own)]].concat();
    let mut broker = it.start(&url("&sslrootcert=system"), env);
    assert!(broker.stop().unwrap().success());
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn the_url_of_a_hosted_database_without_fsync_takes_effect() {
    let it = Setup::new(Product::Postgres);
    let (url, name) = (&it.url, &it.name);
    let sql = |sql: &str| it.server.sql(sql).unwrap();
    it.server.set("fsync", "off").unwrap();
    it.rejects(1, ("data", url), &[], "add allow_fsync_off=true");
    let (plain, binding) = ("&sslmode=disable", [("PGCHANNELBINDING", "require")]);
    let unbound = "did not use channel binding";
    it.rejects(1, ("data", &format!("{url}{plain}")), &binding, unbound);
    for (query, part) in [
        ("pool_size=2", "pool_size is from 3 to 100"),
        ("target_session_attrs=standby", "is read-write or primary"),
        ("allow_fsync_off=yes", "is true or false"),
    ] {
        it.rejects(2, ("data", &format!("{url}&{query}")), &[], part);
    }

    let hosted = format!(
        "{url}&sslmode=require&channel_binding=require&connect_timeout=10\
         &application_name=orders%20eu&allow_fsync_off=true&interval_ms=200"
    );
    let broker = with_topic(&it, &hosted);
    let names = "SELECT DISTINCT application_name FROM pg_stat_activity \
                 WHERE backend_type = 'client backend' AND application_name <> 'psql'";
    assert_eq!(sql(names), "orders eu");

    // Such warnings precede a wraparound of transaction ids, and must not stop commits.
    sql(&format!(
        "CREATE FUNCTION warn() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN RAISE WARNING 'database must be vacuumed'; RETURN NEW; END $$; \
         CREATE TRIGGER warn BEFORE UPDATE ON {name}.shards FOR EACH ROW EXECUTE FUNCTION warn()"
    ));
    assert_eq!(produce_once(&broker.address(), "b"), 0);
}

/// The bound is a lower one, which a slow machine cannot break.
#[test]
#[ignore = "stage stores: needs PostgreSQL"]
fn an_interval_spaces_out_commits() {
    let it = Setup::new(Product::Postgres);
    let broker = with_topic(&it, &format!("{}&interval_ms=400", it.url));
    let batches = format!("{}.batches", it.name);
    let stamp = format!("ALTER TABLE {batches} ADD at timestamptz DEFAULT clock_timestamp()");
    it.server.sql(&stamp).unwrap();
    let began = it.server.sql("SELECT clock_timestamp()").unwrap();
    for value in ["b", "c", "d", "e"] {
        assert_eq!(produce_once(&broker.address(), value), 0);
    }
    let spread = format!("SELECT max(at) - '{began}' >= '1200 ms' FROM {batches}");
    assert_eq!(it.server.sql(&spread).unwrap(), "t");
}

#[test]
#[ignore = "stage stores: needs PostgreSQL"]
fn a_server_that_comes_back_without_fsync_gets_no_writes() {
    let it = Setup::new(Product::Postgres);
    let broker = with_topic(&it, &it.url);
    it.server.sql("ALTER SYSTEM SET fsync = off").unwrap();
    it.server.kill().unwrap();
    it.server.restart().unwrap();
    assert_ne!(produce_once(&broker.address(), "rejected"), 0);
    assert!(broker.log().unwrap().contains("fsync=off"));
    it.server.set("fsync", "on").unwrap();
    broker.command("produce t", "b\n").unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\nb\n");
}
