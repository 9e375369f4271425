//! The store's part of [`crate::fuzzing`].

#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

use super::{
    Durable, Head, Payload, StoredEntry,
    end::End,
    fjall_files::readable_length,
    records::{Tally, decode_value, encode_value},
    recovery::Run,
};
use serde::{Serialize, de::DeserializeOwned};

fn record<T: Serialize + DeserializeOwned>(input: &[u8]) -> bool {
    let Ok(value) = decode_value::<T>(b"key", input) else { return false };
    let mut sealed = encode_value(b"key", &value).unwrap().to_vec();
    assert!(encode_value(b"key", &decode_value::<T>(b"key", &sealed).unwrap()).unwrap() == sealed);
    assert!(decode_value::<T>(b"other key", &sealed).is_err());
    let bit = crate::payload::checksum::of(input, 0) as usize % (8 * sealed.len());
    sealed[bit / 8] ^= 1 << (bit % 8);
    assert!(decode_value::<T>(b"key", &sealed).is_err());
    true
}

/// No input causes a panic, as a journal or as a record. A record that is accepted survives being stored, and no flipped bit does.
/// Returns whether it was accepted as a record.
pub fn log(input: &[u8]) -> bool {
    let length = readable_length(&mut &input[..]).unwrap();
    assert_eq!(readable_length(&mut &input[..length as usize]).unwrap(), length);
    record::<Head>(input)
        | record::<(Durable, String)>(input)
        | record::<StoredEntry>(input)
        | record::<Payload>(input)
        | record::<(String, u64)>(input)
        | record::<std::time::Duration>(input)
        | record::<Tally>(input)
        | record::<Run>(input)
        | record::<End>(input)
}
