//! Fuzzes decoding of Raft, catch-up and call frames: any input is rejected or re-encodes identically, without panic.
//! Each input is also tried with a valid magic, length and checksum patched in, to reach the code behind those checks.
#![no_main]

use bytes::{Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use mortarmq_node::PeerFrame;

fuzz_target!(|input: &[u8]| {
    read(Bytes::copy_from_slice(input));
    if input.len() >= 16 {
        for magic in [b"MMQP\0\x01", b"MMQU\0\x01", b"MMQK\0\x01"] {
            let mut forged = input.to_vec();
            let length = u32::try_from(forged.len()).expect("inputs are small");
            forged[..6].copy_from_slice(magic);
            // A call frame has no length field.
            if !magic.starts_with(b"MMQK") {
                forged[8..12].copy_from_slice(&length.to_be_bytes());
            }
            let end = forged.len() - 4;
            let crc = crc32c::crc32c(&forged[..end]);
            forged[end..].copy_from_slice(&crc.to_be_bytes());
            read(forged.into());
        }
    }
});

fn read(bytes: Bytes) {
    match PeerFrame::decode(bytes.clone()) {
        Ok((shard, frame)) => {
            let mut again = BytesMut::new();
            frame.encode(shard, &mut again);
            assert_eq!(again.freeze(), bytes);
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}
