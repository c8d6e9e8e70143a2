//! Seeded searches that withhold evidence. Each seed builds topics with a known truth, and takes
//! rights, APIs, a broker and the admin port away from the command. With `--strict`, it must never
//! destroy a committed record or report a wrong cut-over. With nothing withheld, it must do what is
//! safe.

mod aborts;
mod promotions;
mod source;

use std::ops::Range;

use blackbox::raw::txn::Dialect;
use blackbox::scaled;

use self::source::Source;

/// Every seed makes the later ones on its cluster slower.
const SEEDS_PER_CLUSTER: u64 = 20;

/// Half of the clusters use each transaction protocol.
fn search(seeds: Range<u64>, start: fn() -> Source, run: fn(&mut Source, Range<u64>, Dialect)) {
    let count = SEEDS_PER_CLUSTER.min(seeds.end - seeds.start);
    for first in seeds.step_by(count.try_into().unwrap()) {
        let source = &mut start();
        let half = first + count / 2;
        run(source, first..half, Dialect::V1);
        run(source, half..first + count, Dialect::V2);
    }
}

#[test]
fn no_abort_destroys_a_committed_record() {
    search(0..16, Source::fencepost, aborts::search);
}

#[test]
fn no_promotion_is_contradicted() {
    search(0..12, Source::fencepost, promotions::search);
}

#[test]
#[ignore = "stage rehearsal: many seeds"]
fn many_aborts_on_fencepost() {
    search(20..scaled(60, 220), Source::fencepost, aborts::search);
}

#[test]
#[ignore = "stage rehearsal: many seeds"]
fn many_promotions_from_fencepost() {
    search(20..scaled(40, 220), Source::fencepost, promotions::search);
}

#[test]
#[ignore = "stage rehearsal: needs Apache Kafka"]
fn aborts_on_kafka() {
    search(0..scaled(20, 60), Source::kafka, aborts::search);
}

#[test]
#[ignore = "stage rehearsal: needs Apache Kafka"]
fn promotions_from_kafka() {
    search(0..scaled(20, 60), Source::kafka, promotions::search);
}
