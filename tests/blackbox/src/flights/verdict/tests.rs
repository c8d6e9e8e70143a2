use super::*;

const PLANES: usize = 40;

fn flights() -> Flights {
    let mut text = b"columns\n".to_vec();
    for n in 0..400 {
        text.extend(format!("2013,1,1,5,5,2,8,8,{n},UA,{n},N{},EWR\n", n % PLANES).bytes());
    }
    Flights::parse(text)
}

fn written(flights: &Flights, placement: Placement) -> Consumed {
    let mut read = vec![Vec::new(); PARTITIONS];
    for (n, value) in flights.values().enumerate() {
        let (partition, key) = match placement {
            Placement::Explicit => (n % PARTITIONS, Vec::new()),
            Placement::Keyed => (n % PLANES % PARTITIONS, key_of(value).to_vec()),
        };
        let offset = read[partition].len() as u64;
        read[partition].push(ConsumedRecord {
            offset,
            key,
            value: value.to_vec(),
        });
    }
    read
}

fn renumber(partition: &mut [ConsumedRecord]) {
    partition
        .iter_mut()
        .enumerate()
        .for_each(|(n, seen)| seen.offset = n as u64);
}

#[track_caller]
fn assert_rejected(placement: Placement, corrupt: impl FnOnce(&mut Consumed), expected: &str) {
    let flights = flights();
    let mut read = written(&flights, placement);
    corrupt(&mut read);
    let finding = verify(&flights, placement, &read).unwrap_err().to_string();
    assert!(finding.contains(expected), "{finding}");
}

#[test]
fn the_input_itself_is_accepted() {
    let flights = flights();
    for placement in [Placement::Explicit, Placement::Keyed] {
        verify(&flights, placement, &written(&flights, placement)).unwrap();
    }
}

#[test]
fn loss_duplication_reordering_and_corruption_are_detected() {
    for placement in [Placement::Explicit, Placement::Keyed] {
        assert_rejected(placement, |read| drop(read[3].pop()), "1 missing, 0 twice");
        let lose = |read: &mut Consumed| {
            read[3].remove(7);
            renumber(&mut read[3]);
        };
        assert_rejected(
            placement,
            lose,
            "1 missing, 0 twice or foreign; first difference at offset 7",
        );
        let twice = |read: &mut Consumed| {
            let again = read[2][5].clone();
            read[2].insert(6, again);
            renumber(&mut read[2]);
        };
        assert_rejected(
            placement,
            twice,
            "0 missing, 1 twice or foreign; first difference at offset 6",
        );
        let swap = |read: &mut Consumed| {
            read[1].swap(4, 9);
            renumber(&mut read[1]);
        };
        assert_rejected(
            placement,
            swap,
            "0 missing, 0 twice or foreign; first difference at offset 4",
        );
        assert_rejected(
            placement,
            |read| read[0][3].value[0] ^= 1,
            "1 missing, 1 twice or foreign",
        );
        assert_rejected(
            placement,
            |read| read[0][3].offset += 1,
            "record 3 is at offset 4",
        );
        assert_rejected(placement, |read| read[0][3].key = b"other".to_vec(), "key");
    }
}

#[test]
fn key_in_two_partitions_or_in_none_is_rejected() {
    let move_last = |read: &mut Consumed| {
        let seen = read[3].pop().unwrap();
        read[4].push(seen);
    };
    assert_rejected(Placement::Keyed, move_last, "is in partitions 3 and 4");
    assert_rejected(
        Placement::Keyed,
        |read| read[6].clear(),
        "no key went to partition 6",
    );
    let forget = |read: &mut Consumed| read[0].retain(|seen| seen.key != b"N8");
    assert_rejected(Placement::Keyed, forget, "no record with key N8");
}

#[test]
fn output_of_every_reader_is_parsed() {
    let mut read = Consumed::new();
    parse(
        b"3\t17\t\ta,b\nPartition:3\tOffset:18\tnull\tc\td\n",
        &mut read,
    )
    .unwrap();
    parse(b"0\t0\tk\tv\n", &mut read).unwrap();
    let seen = |offset, key: &str, value: &str| ConsumedRecord {
        offset,
        key: key.as_bytes().to_vec(),
        value: value.as_bytes().to_vec(),
    };
    assert_eq!(read[3], [seen(17, "", "a,b"), seen(18, "", "c\td")]);
    assert_eq!(read[0], [seen(0, "k", "v")]);
}

#[test]
fn malformed_lines_are_rejected() {
    for line in [
        "",
        "8\t0\t\tv",
        "x\t0\t\tv",
        "0\t-1\t\tv",
        "0\t0\tv",
        "% Reached end",
    ] {
        let is_rejected = parse(line.as_bytes(), &mut Consumed::new()).is_err();
        assert_eq!(is_rejected, !line.is_empty(), "{line:?}");
    }
}
