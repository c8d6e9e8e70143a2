//! A seeded search for damage that spreads, goes unreported, or turns an abort into a commit.

use std::collections::BTreeSet;
use std::time::Duration;

use blackbox::http;
use blackbox::migration::command;
use blackbox::servers::Server;
use blackbox::wallclock::{eventually, pause};
use fastrand::Rng;

use super::Archived;
use super::world::{PARTITIONS, Place, World};

fn load(world: &mut World<'_>, random: &mut Rng) {
    for _ in 0..8 {
        let partition = random.i32(0..2);
        match random.u8(..8) {
            0 | 1 => world.write(partition, None, 0),
            2..6 => world.write(partition, Some(random.usize(..2)), 0),
            _ => world.end(random.usize(..2), random.bool()),
        }
    }
}

/// Cuts a link while a partition moves, and writes to both partitions before it returns.
fn cut_link(world: &mut World<'_>, random: &mut Rng) {
    let link = random.usize(..3);
    world.await_moves();
    world.gather(1);
    world.links[link].set_cut(true);
    world.reassign(random.i32(0..2));
    pause(Duration::from_millis(random.u64(1000..4000)));
    for partition in PARTITIONS {
        world.write(partition, None, 0);
    }
    world.links[link].set_cut(false);
}

/// Commits wait while the standby is down.
fn stop_standby(world: &mut World<'_>, standby: &Server, random: &mut Rng) {
    let outage = Duration::from_millis(random.u64(1000..7000));
    world.reassign(random.i32(0..2));
    standby.kill().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            pause(outage);
            standby.restart().unwrap();
        });
        load(world, random);
    });
}

fn disturb(world: &mut World<'_>, standby: &Server, random: &mut Rng) {
    match random.u8(..6) {
        0 | 1 => cut_link(world, random),
        2 => stop_standby(world, standby, random),
        // Whatever is stable is archived meanwhile.
        _ => pause(Duration::from_millis(1200)),
    }
    if random.bool() {
        world.reassign(random.i32(0..2));
    }
}

/// The places of the rows that a query selects.
fn places(it: &Archived, rows: &str) -> BTreeSet<Place> {
    let sql = format!(
        "SELECT partition % 65536, generate_series(greatest(first_offset, start_offset), \
         last_offset) FROM ({rows}) r JOIN logs USING (shard, log)"
    );
    let text = it.sql(&sql).unwrap();
    let pairs = text.lines().filter_map(|it| it.split_once('|'));
    (pairs.map(|it| (it.0.parse().unwrap(), it.1.parse().unwrap()))).collect()
}

/// Picks a row with offsets that are not deleted. Returns a condition for it, and more `columns`.
fn pick(it: &Archived, random: &mut Rng, table: &str, columns: &str) -> Option<Vec<String>> {
    let sql = format!(
        "SELECT format('(shard, log, last_offset) = (%s, %s, %s)', shard, log, last_offset), \
         {columns} FROM {table} JOIN logs USING (shard, log) WHERE last_offset >= start_offset \
         ORDER BY partition % 65536, last_offset"
    );
    let text = it.sql(&sql).unwrap();
    let row = random.choice(text.lines().collect::<Vec<_>>())?;
    Some(row.split('|').map(str::to_owned).collect())
}

fn damage_object(it: &Archived, random: &mut Rng) -> Option<BTreeSet<Place>> {
    let key = "format('shard-%s/segment/%s-%s', home, lpad(created_ms::text, 20, '0'), nonce)";
    let row = pick(
        it,
        random,
        "archive_runs",
        &format!("{key}, nonce, at, len"),
    )?;
    let key = format!("{}/{}", it.setup.name, row[1]);
    let [at, len]: [usize; 2] = [3, 4].map(|it| row[it].parse().unwrap());
    let at = at + random.usize(..len);
    let file = it.setup.dir.path().join("object");
    let name = file.to_str().unwrap();
    it.bucket.curl(&key, &["-o", name]).ok()?;
    let mut bytes = std::fs::read(&file).unwrap();
    let condition = match random.u8(..3) {
        0 => {
            it.bucket.curl(&key, &["-X", "DELETE"]).unwrap();
            return Some(places(
                it,
                &format!("SELECT * FROM archive_runs WHERE nonce = {}", row[2]),
            ));
        }
        1 => {
            bytes.truncate(at);
            format!("nonce = {} AND at + len > {at}", row[2])
        }
        _ => {
            *bytes.get_mut(at)? ^= 1;
            row[0].clone()
        }
    };
    std::fs::write(&file, bytes).unwrap();
    it.bucket.curl(&key, &["-T", name]).unwrap();
    Some(places(
        it,
        &format!("SELECT * FROM archive_runs WHERE {condition}"),
    ))
}

/// Returns the offsets that it has damaged.
fn damage(world: &World<'_>, random: &mut Rng) -> Option<BTreeSet<Place>> {
    let it = world.it;
    let (table, change) = match random.u8(..12) {
        10.. => {
            // These rows only summarize others.
            let change = random.choice([
                "DELETE FROM parts",
                "DELETE FROM archive_logs",
                "UPDATE archive_logs SET archived_offset = archived_offset / 2",
                "UPDATE logs SET end_offset = (start_offset + end_offset) / 2",
            ])?;
            let log = format!("topic = 't' AND partition % 65536 = {}", random.u8(..2));
            let log = format!("(shard, log) IN (SELECT shard, log FROM logs WHERE {log})");
            it.sql(&format!("{change} WHERE {log}")).unwrap();
            return None;
        }
        0..4 => return damage_object(it, random),
        4 => ("archive_runs", "DELETE FROM archive_runs"),
        5 | 6 => ("batches", "DELETE FROM batches"),
        7 => (
            "batches",
            r"UPDATE batches SET bytes = overlay(bytes PLACING '\xfe' FROM 44)",
        ),
        _ => {
            let names = it.bucket.objects(&it.setup.name).unwrap();
            let names: Vec<_> = names
                .iter()
                .filter(|it| !it.contains("/segment/"))
                .collect();
            let name = random.choice(names)?;
            // For the generation, the latter is a rollback.
            let arguments = random.choice([["-X", "DELETE"], ["-XPUT", "-d0"]])?;
            it.bucket.curl(name, &arguments).unwrap();
            return None;
        }
    };
    let condition = &pick(it, random, table, "0")?[0];
    let lost = places(it, &format!("SELECT * FROM {table} WHERE {condition}"));
    it.sql(&format!("{change} WHERE {condition}")).unwrap();
    Some(lost)
}

/// The places on the lines with `mark`, as `t-PARTITION ... offsets FIRST to LAST`.
fn places_in(text: &str, mark: &str) -> BTreeSet<Place> {
    let lines = text.lines().filter(|it| it.contains(mark));
    let ranges = lines.filter_map(|line| {
        let partition = line.split_once("t-")?.1[..1].parse().ok()?;
        let mut words = line.split_once("offsets ")?.1.split([' ', ';', '"']);
        let offsets = words.next()?.parse().ok()?..=words.nth(1)?.parse().ok()?;
        Some(offsets.map(move |it| (partition, it)))
    });
    ranges.flatten().collect()
}

fn is_logged(world: &World<'_>, (partition, offset): Place) -> bool {
    let logs = world.cluster.brokers.iter().map(|it| it.log().unwrap());
    let is_there = |line: &str| {
        let it: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
        let offsets = it["first_offset"].as_i64()..=it["last_offset"].as_i64();
        it["partition"] == partition && offsets.contains(&Some(offset))
    };
    logs.into_iter().any(|it| it.lines().any(is_there))
}

fn readiness(world: &World<'_>) -> String {
    let get = |it: String| http::get(&it, "/readyz?verbose").unwrap().body;
    (world.cluster.running().map(|it| get(it.admin_address()))).collect()
}

fn switch_archiving(world: &World<'_>, value: bool) {
    let alter = format!("topic alter t -s remote.storage.enable={value}");
    world.broker().command(&alter, "").unwrap();
}

/// Leaves some records in the archive, and some in the database.
fn write_history<'a>(it: &'a Archived, standby: &Server, random: &mut Rng) -> World<'a> {
    let mut world = World::new(it);
    for _ in 0..3 {
        load(&mut world, random);
        disturb(&mut world, standby, random);
    }
    world.await_moves();
    for producer in [0, 1] {
        world.end(producer, random.bool());
    }
    it.await_rows("batches", 0);
    if let Some(place) = world.committed.keys().nth(random.usize(..12)) {
        world.trim(*place);
    }
    switch_archiving(&world, false);
    load(&mut world, random);
    for producer in [0, 1] {
        world.end(producer, random.bool());
    }
    eventually("all is committed", || world.read() == world.committed);
    it.await_rows("outcomes WHERE outcome IS NULL", 0);
    world
}

/// Reads each lost offset until a broker has logged it. Returns those that were logged.
fn await_reports(
    world: &World<'_>,
    lost: &BTreeSet<Place>,
    local: &BTreeSet<Place>,
) -> BTreeSet<Place> {
    // A partition that has lost a batch in the database may fail to open, and then reports no more.
    let is_blocked = |partition| lost.intersection(local).any(|it| it.0 == partition);
    let mut reported = BTreeSet::new();
    for &(partition, offset) in lost {
        let read = format!("consume t -p {partition} -o {offset} -n 1 --timeout 300 -b");
        eventually(&format!("t-{partition} reports offset {offset}"), || {
            reported.extend(lost.iter().filter(|it| is_logged(world, **it)));
            let is_excused =
                is_blocked(partition) && reported.iter().any(|it: &Place| it.0 == partition);
            reported.contains(&(partition, offset)) || is_excused || {
                let output = command(&read).arg(world.broker().address()).output();
                assert!(output.unwrap().stdout.is_empty());
                false
            }
        });
    }
    reported
}

fn play(it: &Archived, standby: &Server, random: &mut Rng) {
    let mut world = write_history(it, standby, random);
    let urls = it.urls(&it.setup.name);
    let is_live = random.bool();
    if !is_live {
        world.stop();
    }
    let local = places(it, "TABLE batches");
    let mut lost: BTreeSet<Place> = (0..3)
        .filter_map(|_| damage(&world, random))
        .flatten()
        .collect();
    if is_live {
        // Writes and a move meet the damage, which a cache may hide or the copy may heal.
        for partition in PARTITIONS {
            world.write(partition, None, 0);
        }
        world.reassign(random.i32(0..2));
        pause(Duration::from_secs(2));
        world.stop();
        // The owners rebuild the summaries.
        world.cluster.heal().unwrap();
        world.stop();
        let list = format!("recover --deep --original-is-gone --store {urls}");
        let found = world.store(&list).unwrap();
        let remaining = places_in(&found, "it holds");
        assert!(remaining.is_subset(&lost), "{lost:?}: {found}");
        lost = remaining;
    }
    world.cluster.heal().unwrap();
    let reported = await_reports(&world, &lost, &local);
    let flags = "--original-is-gone --accept-missing-objects";
    eventually("/readyz names the remedy", || {
        lost.is_empty() || readiness(&world).contains(flags)
    });
    world.stop();

    let loses_state = random.bool();
    if loses_state {
        std::fs::remove_dir_all(world.data()).unwrap();
    }
    let cluster = it.sql("SELECT cluster_id FROM format").unwrap();
    let deep = if reported == lost { "" } else { "--deep" };
    let report = world.store(&format!(
        "recover --execute {flags} {deep} --cluster-id={cluster} --store {urls}"
    ));
    let report = report.unwrap();
    assert_eq!(places_in(&report, "it holds"), lost, "{report}");
    let doubts = places_in(&report, "outcome lost");
    assert!(doubts.is_empty() || !lost.is_disjoint(&local), "{report}");

    world.cluster.heal().unwrap();
    for partition in PARTITIONS {
        world.write(partition, None, 0);
    }
    let served = world.read();
    let mut expected = world.committed.clone();
    expected
        .retain(|it, _| !lost.contains(it) && (!doubts.contains(it) || served.contains_key(it)));
    assert_eq!(served, expected, "{report}");
    world.await_moves();
    switch_archiving(&world, true);
    it.await_rows("batches", 0);
    world.await_export(&served);
    assert!(!readiness(&world).contains(flags));
    world.stop();
    let check = format!("check --deep --store {urls}");
    world.store(&check).unwrap();
    // Nothing is uploaded again and again.
    let objects = it.bucket.objects(&it.setup.name).unwrap();
    assert!(objects.len() < 80, "{objects:?}");
}

fn search(seeds: impl Iterator<Item = u64>) {
    let mut it = Archived::new();
    let standby = it.setup.server.start_standby().unwrap();
    (it.setup.server.set("synchronous_standby_names", "*")).unwrap();
    for seed in seeds {
        println!("seed {seed}");
        it.setup.dir = tempfile::tempdir().unwrap();
        it.setup.name = Server::name_for(&it.setup.dir.path().join("data"));
        it.setup.url = it.setup.server.url(&it.setup.name);
        play(&it, &standby, &mut Rng::with_seed(seed));
    }
}

#[test]
#[ignore = "stage servers: needs PostgreSQL and MinIO"]
fn damage_stays_where_it_is() {
    search(0..1);
}

/// `FENCEPOST_DAMAGE_SEEDS` is the first seed and the last, as in `1-100`.
#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn damage_stays_where_it_is_for_many_seeds() {
    let seeds = std::env::var("FENCEPOST_DAMAGE_SEEDS").unwrap_or("1-4".to_owned());
    let (first, last) = seeds.split_once('-').unwrap();
    search(first.parse().unwrap()..=last.parse().unwrap());
}
