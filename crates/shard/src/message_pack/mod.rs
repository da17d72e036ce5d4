//! MessagePack, for the parts of the log, the snapshot and the peer protocol that are off the data path.
//!
//! `rmp_serde` encodes. Its decoder compiles a branch for every MessagePack type into every Rust type, which was a seventh of the
//! binary. The `decoder` here follows the type that serde asks for instead.

mod decoder;

use bytes::{BufMut as _, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use decoder::{DecodeError, decode};

/// Appends a value, with its fields by position.
pub(crate) fn pack(out: &mut BytesMut, value: &impl Serialize) {
    rmp_serde::encode::write(&mut out.writer(), value).expect("the value serializes");
}

/// Decodes the output of [`pack`]; `None` for any other bytes, so that equal values have equal encodings.
pub(crate) fn unpack<T: DeserializeOwned + Serialize>(bytes: &[u8]) -> Option<T> {
    let value = decode(bytes).ok()?;

    let mut canonical = BytesMut::new();
    pack(&mut canonical, &value);
    (canonical == bytes).then_some(value)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use serde::de::IgnoredAny;
    use serde::{Deserialize, Serialize};

    use super::decode;

    #[derive(Debug, PartialEq, Deserialize, Serialize)]
    enum Shape {
        Unit,
        Newtype(Option<u64>),
        Tuple(i64, f64, bool, ()),
        Struct { text: String, bytes: Bytes, array: [u8; 2], nested: BTreeMap<u16, Vec<Self>> },
    }

    /// A value with every kind of item, and with lengths and numbers that need each width of marker.
    fn sample(length: usize) -> Shape {
        let mut nested = vec![Shape::Unit, Shape::Newtype(None), Shape::Tuple(0, 0.0, false, ())];
        for bits in [4, 7, 8, 16, 32, 62] {
            nested.push(Shape::Newtype(Some(1 << bits)));
            nested.push(Shape::Tuple(-(1 << bits), 0.5, true, ()));
        }

        Shape::Struct {
            text: "é".repeat(length),
            bytes: vec![7; length].into(),
            array: [1, 200],
            nested: BTreeMap::from([(300, nested), (1, (0..length).map(|_| Shape::Unit).collect())]),
        }
    }

    #[test]
    fn both_layouts_round_trip() {
        for length in [0, 20, 300, 70_000] {
            let value = sample(length);
            for bytes in [rmp_serde::to_vec(&value), rmp_serde::to_vec_named(&value)] {
                assert!(decode::<Shape>(&bytes.unwrap()).unwrap() == value, "length {length}");
            }
        }
    }

    #[test]
    fn unknown_fields_are_skipped() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Older {
            last: Shape,
        }

        let newer = BTreeMap::from([("added", sample(1)), ("last", Shape::Unit)]);
        assert_eq!(decode(&rmp_serde::to_vec_named(&newer).unwrap()), Ok(Older { last: Shape::Unit }));
    }

    #[test]
    #[ignore = "slow"]
    fn p11_damaged_input_is_rejected_or_read_as_by_the_library() {
        let bytes = rmp_serde::to_vec_named(&sample(2)).unwrap();

        for index in 0..bytes.len() {
            assert!(decode::<Shape>(&bytes[..index]).is_err(), "cut at {index}");

            for byte in 0..=u8::MAX {
                let mut damaged = bytes.clone();
                damaged[index] = byte;
                if let Ok(value) = decode::<Shape>(&damaged) {
                    let expected = rmp_serde::from_slice::<Shape>(&damaged).ok();
                    assert_eq!(format!("{:?}", Some(value)), format!("{expected:?}"), "{byte} at {index}");
                }
            }
        }
    }

    #[test]
    fn p11_size_and_depth_are_bounded() {
        assert!(decode::<Vec<u64>>(b"\xdd\xff\xff\xff\xff\x01").is_err(), "an array of 2^32 - 1 items");
        assert!(decode::<(u8, u8)>(b"\x93\x01\x02\x03").is_err(), "a surplus item");

        let error = decode::<IgnoredAny>(&vec![0x91; 1 << 20]).unwrap_err();
        assert_eq!(error.to_string(), "more than 256 levels of nesting");
    }
}
