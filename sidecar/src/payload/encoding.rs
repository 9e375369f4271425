//! The CBOR of what the sidecar stores and sends.

use serde::{Serialize, de::DeserializeOwned};
use std::io;

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    encode_after(Vec::new(), value)
}

pub(crate) fn encode_after(mut bytes: Vec<u8>, value: &impl Serialize) -> io::Result<Vec<u8>> {
    ciborium::into_writer(value, &mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// Ignores what follows the value.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    // The decoder's own message can quote the input, which holds credentials.
    ciborium::from_reader(bytes)
        .map_err(|_| invalid(format!("{} bytes cannot be decoded as {}", bytes.len(), std::any::type_name::<T>())))
}

pub(crate) fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}
