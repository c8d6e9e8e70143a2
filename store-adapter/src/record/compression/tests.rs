use std::io::Write;

use proptest::prelude::*;

use super::*;
use crate::ids::{ProducerEpoch, ProducerId, Sequence};

fn header(codec: i16) -> BatchHeader {
    BatchHeader {
        base_offset: 0,
        batch_length: 0,
        leader_epoch: 0,
        magic: 2,
        crc: 0,
        attributes: codec,
        last_offset_delta: 0,
        base_timestamp: 0,
        max_timestamp: 0,
        producer_id: ProducerId(-1),
        producer_epoch: ProducerEpoch(-1),
        base_sequence: Sequence(-1),
        records_count: 1,
    }
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn lz4(plain: &[u8]) -> Vec<u8> {
    let mut encoder = lz4::EncoderBuilder::new().build(Vec::new()).unwrap();
    encoder.write_all(plain).unwrap();
    encoder.finish().0
}

fn zstd(plain: &[u8]) -> Vec<u8> {
    zstd::encode_all(plain, 3).unwrap()
}

fn raw_snappy(plain: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new().compress_vec(plain).unwrap()
}

fn java_snappy(plain: &[u8]) -> Vec<u8> {
    let mut framed = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    for chunk in plain.chunks(1000) {
        let block = raw_snappy(chunk);
        framed.extend(u32::try_from(block.len()).unwrap().to_be_bytes());
        framed.extend(block);
    }
    framed
}

type Pack = fn(&[u8]) -> Vec<u8>;
const CODECS: [(i16, Pack); 5] = [
    (1, gzip),
    (2, raw_snappy),
    (2, java_snappy),
    (3, lz4),
    (4, zstd),
];

fn plain() -> Vec<u8> {
    (0..10_000_u32)
        .flat_map(|i| (i / 7).to_le_bytes())
        .collect()
}

#[test]
fn every_codec_comes_back() {
    for (codec, pack) in CODECS {
        let packed = Bytes::from(pack(&plain()));
        assert!(packed.len() < plain().len());
        let unpacked = unpack(&header(codec), &packed, UNPACKED_MAX).unwrap();
        assert_eq!(&unpacked[..], &plain()[..], "codec {codec}");
    }
    let plain = Bytes::from(plain());
    assert_eq!(unpack(&header(0), &plain, 1).unwrap(), plain);
}

#[test]
fn what_is_packed_here_comes_back() {
    for codec in 0..5_u8 {
        let packed = Compression::new(codec).compress(&plain().into()).unwrap();
        assert!(codec == 0 || packed.len() < plain().len(), "codec {codec}");
        let unpacked = unpack(&header(codec.into()), &packed, UNPACKED_MAX).unwrap();
        assert_eq!(&unpacked[..], &plain()[..], "codec {codec}");
    }
}

#[test]
fn frames_one_behind_the_other_are_one_stream() {
    for (codec, pack) in [(1, gzip as Pack), (2, java_snappy), (4, zstd)] {
        let two = Bytes::from([pack(b"one "), pack(b"two")].concat());
        let unpacked = unpack(&header(codec), &two, 100).unwrap();
        assert_eq!(&unpacked[..], b"one two", "codec {codec}");
    }
}

#[test]
fn padding_after_gzip_is_ignored_as_in_java() {
    let padded = Bytes::from([gzip(b"one"), vec![0; 9]].concat());
    assert_eq!(&unpack(&header(1), &padded, 100).unwrap()[..], b"one");
}

#[test]
fn lz4_without_its_end_mark_is_rejected() {
    let whole = Compression::new(3).compress(&plain().into()).unwrap();
    assert!(whole.ends_with(&[0; 4]));
    let error = unpack(&header(3), &whole.slice(..whole.len() - 4), UNPACKED_MAX).unwrap_err();
    assert!(matches!(error, UnpackError::Damaged(_)), "{error}");
}

#[test]
fn the_window_of_zstd_level_22_is_accepted() {
    // A streamed frame with a window of 128 MiB and one raw block.
    let frame = Bytes::from_static(b"\x28\xb5\x2f\xfd\x00\x88\x19\x00\x00one");
    assert_eq!(&unpack(&header(4), &frame, 100).unwrap()[..], b"one");
}

#[test]
fn a_higher_level_compresses_better() {
    let mut random = fastrand::Rng::with_seed(1);
    let words = (0..20_000).map(|_| format!("word-{} ", random.u16(..500)));
    let text = Bytes::from(words.collect::<String>());
    for (codec, low, high) in [(1, 1, 9), (3, 9, 17), (4, -5, 19)] {
        let len = |level| {
            let compression = Compression::new(codec).with_level(level);
            compression.compress(&text).unwrap().len()
        };
        assert!(len(high) < len(low), "codec {codec}");
    }
}

#[test]
fn a_limit_stops_it() {
    let bomb = vec![0; 1 << 20];
    for (codec, pack) in CODECS {
        let packed = Bytes::from(pack(&bomb));
        let max = (1 << 20) - 1;
        let refused = unpack(&header(codec), &packed, max).unwrap_err();
        assert_eq!(refused, UnpackError::TooLarge { max }, "codec {codec}");
        assert!(unpack(&header(codec), &packed, 1 << 20).is_ok());
    }
}

#[test]
fn a_length_that_is_only_claimed_costs_nothing() {
    // A block of two bytes that claims 32 MiB.
    let claim = Bytes::from_static(b"\x80\x80\x80\x10\x00");
    let refused = unpack(&header(2), &claim, UNPACKED_MAX).unwrap_err();
    assert!(matches!(refused, UnpackError::Damaged(_)), "{refused}");
}

#[test]
fn undefined_codecs_and_cut_ends_are_refused() {
    for codec in 5..8 {
        let refused = unpack(&header(codec), &Bytes::from_static(b"x"), 100).unwrap_err();
        let number = u8::try_from(codec).unwrap();
        assert_eq!(refused, UnpackError::UnknownCodec(number));
    }
    for (codec, pack) in CODECS {
        let packed = Bytes::from(pack(&plain()));
        let cut = packed.slice(..packed.len() - 5);
        let refused = unpack(&header(codec), &cut, UNPACKED_MAX).unwrap_err();
        assert!(matches!(refused, UnpackError::Damaged(_)), "codec {codec}");
    }
}

proptest! {
    #[test]
    fn no_bytes_make_it_panic_or_pass_the_limit(
        codec in 0_i16..8,
        prefix in prop::sample::select(vec![
            &b""[..],
            b"\x1f\x8b\x08\0\0\0\0\0\0\x03",
            b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01",
            b"\x04\x22\x4d\x18\x60\x40\x82",
            b"\x28\xb5\x2f\xfd",
        ]),
        noise in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let bytes = Bytes::from([prefix, &noise].concat());
        if let Ok(unpacked) = unpack(&header(codec), &bytes, 1000) {
            prop_assert!(unpacked.len() <= 1000 || codec == 0);
        }
    }
}
