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

type CompressFn = fn(&[u8]) -> Vec<u8>;
const CODECS: [(i16, CompressFn); 5] = [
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
fn every_codec_decompresses() {
    for (codec, compress) in CODECS {
        let compressed = Bytes::from(compress(&plain()));
        assert!(compressed.len() < plain().len());
        let decompressed = decompress(&header(codec), &compressed, DECOMPRESSED_MAX).unwrap();
        assert_eq!(&decompressed[..], &plain()[..], "codec {codec}");
    }
    let plain = Bytes::from(plain());
    assert_eq!(decompress(&header(0), &plain, 1).unwrap(), plain);
}

#[test]
fn compression_round_trips() {
    for codec in 0..5_u8 {
        let compressed = Compression::new(codec).compress(&plain().into()).unwrap();
        assert!(
            codec == 0 || compressed.len() < plain().len(),
            "codec {codec}"
        );
        let decompressed =
            decompress(&header(codec.into()), &compressed, DECOMPRESSED_MAX).unwrap();
        assert_eq!(&decompressed[..], &plain()[..], "codec {codec}");
    }
}

#[test]
fn concatenated_frames_decompress_as_one_stream() {
    for (codec, compress) in [(1, gzip as CompressFn), (2, java_snappy), (4, zstd)] {
        let two = Bytes::from([compress(b"one "), compress(b"two")].concat());
        let decompressed = decompress(&header(codec), &two, 100).unwrap();
        assert_eq!(&decompressed[..], b"one two", "codec {codec}");
    }
}

#[test]
fn padding_after_gzip_is_ignored_as_in_java() {
    let padded = Bytes::from([gzip(b"one"), vec![0; 9]].concat());
    assert_eq!(&decompress(&header(1), &padded, 100).unwrap()[..], b"one");
}

#[test]
fn lz4_without_its_end_mark_is_rejected() {
    let whole = Compression::new(3).compress(&plain().into()).unwrap();
    assert!(whole.ends_with(&[0; 4]));
    let error = decompress(
        &header(3),
        &whole.slice(..whole.len() - 4),
        DECOMPRESSED_MAX,
    )
    .unwrap_err();
    assert!(matches!(error, CompressionError::Damaged(_)), "{error}");
}

#[test]
fn the_window_of_zstd_level_22_is_accepted() {
    // A streamed frame with a window of 128 MiB and one raw block.
    let frame = Bytes::from_static(b"\x28\xb5\x2f\xfd\x00\x88\x19\x00\x00one");
    assert_eq!(&decompress(&header(4), &frame, 100).unwrap()[..], b"one");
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
fn decompression_stops_at_the_size_limit() {
    let bomb = vec![0; 1 << 20];
    for (codec, compress) in CODECS {
        let compressed = Bytes::from(compress(&bomb));
        let max = (1 << 20) - 1;
        let error = decompress(&header(codec), &compressed, max).unwrap_err();
        assert_eq!(error, CompressionError::TooLarge { max }, "codec {codec}");
        assert!(decompress(&header(codec), &compressed, 1 << 20).is_ok());
    }
}

#[test]
fn impossible_snappy_length_is_rejected() {
    // A block of two bytes that claims 32 MiB.
    let claim = Bytes::from_static(b"\x80\x80\x80\x10\x00");
    let error = decompress(&header(2), &claim, DECOMPRESSED_MAX).unwrap_err();
    assert!(matches!(error, CompressionError::Damaged(_)), "{error}");
}

#[test]
fn unknown_codec_or_truncated_input_is_rejected() {
    for codec in 5..8 {
        let error = decompress(&header(codec), &Bytes::from_static(b"x"), 100).unwrap_err();
        let number = u8::try_from(codec).unwrap();
        assert_eq!(error, CompressionError::UnknownCodec(number));
    }
    for (codec, compress) in CODECS {
        let compressed = Bytes::from(compress(&plain()));
        let cut = compressed.slice(..compressed.len() - 5);
        let error = decompress(&header(codec), &cut, DECOMPRESSED_MAX).unwrap_err();
        assert!(
            matches!(error, CompressionError::Damaged(_)),
            "codec {codec}"
        );
    }
}

proptest! {
    #[test]
    fn random_bytes_never_panic_or_exceed_the_limit(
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
        if let Ok(decompressed) = decompress(&header(codec), &bytes, 1000) {
            prop_assert!(decompressed.len() <= 1000 || codec == 0);
        }
    }
}
