//! The checksum of all that the sidecar stores and sends. It detects accidents, not attacks.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Appends the checksum. The seed binds the bytes to their place, such as a key.
pub(crate) fn seal(mut bytes: Vec<u8>, seed: u64) -> Vec<u8> {
    bytes.extend(of(&bytes, seed).to_be_bytes());
    bytes
}

/// The bytes before the checksum, if it matches.
pub(crate) fn unseal(sealed: &[u8], seed: u64) -> Option<&[u8]> {
    let (bytes, checksum) = sealed.split_last_chunk()?;
    (of(bytes, seed) == u64::from_be_bytes(*checksum)).then_some(bytes)
}

pub(crate) fn of(bytes: &[u8], seed: u64) -> u64 {
    xxh3_64_with_seed(bytes, seed)
}
