//! The format of streams between engines: frames of CBOR, each after its length. A large body follows the frame that names it.

use crate::{
    payload::{self, Payload, Spool},
    protocol::Claim,
    throttle::Throttle,
};
use futures_util::{TryStreamExt as _, future::OptionFuture};
use quorate::rules::ids::Storage;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{io, pin::pin, time::Duration};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Far above an entry with two inline bodies and a megabyte of metadata each.
const FRAME_MAX: u32 = 16 << 20;
/// How long a transfer may make no progress. No transport notices a frozen process.
const STALLED_AFTER: Duration = Duration::from_secs(60);

pub(crate) async fn unless_stalled<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(STALLED_AFTER, step).await?
}

/// The first frame of a stream, from the engine that has opened it.
#[derive(Serialize, Deserialize)]
pub(crate) enum Hello {
    /// Messages follow, each with its path and the number of its entries. Nothing is sent back.
    Messages { from: Storage },
    /// The response is a snapshot.
    Export { from: Storage, path: String, claim: Claim },
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(2_048);
    ciborium::into_writer(value, &mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    ciborium::from_reader(bytes).map_err(invalid)
}

pub(crate) fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

pub(crate) async fn write_bytes(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    unless_stalled(to.write_u32(u32::try_from(bytes.len()).map_err(invalid)?)).await?;
    unless_stalled(to.write_all(bytes)).await
}

pub(crate) async fn read_bytes(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = from.read_u32().await?;
    if length > FRAME_MAX {
        return Err(invalid(format!("a frame has {length} bytes, and {FRAME_MAX} are allowed")));
    }
    let mut bytes = vec![0; length as usize];
    unless_stalled(from.read_exact(&mut bytes)).await?;
    Ok(bytes)
}

pub(crate) async fn write(to: &mut (impl AsyncWrite + Unpin), value: &impl Serialize) -> io::Result<()> {
    write_bytes(to, &encode(value)?).await
}

pub(crate) async fn read<T: DeserializeOwned>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    decode(&read_bytes(from).await?)
}

pub(crate) async fn write_body(
    to: &mut (impl AsyncWrite + Unpin),
    payload: &Payload,
    rate: Option<&Throttle>,
) -> io::Result<()> {
    let Some(file) = payload.file.clone() else { return Ok(()) };
    let (mut chunks, mut length) = (pin!(file.chunks()), 0);
    while let Some(chunk) = chunks.try_next().await? {
        length += chunk.len() as u64;
        OptionFuture::from(rate.map(|rate| rate.pass(chunk.len()))).await;
        unless_stalled(to.write_all(&chunk)).await?;
    }
    if length != payload.length {
        return Err(invalid(format!("a body in the log has {length} bytes instead of {}", payload.length)));
    }
    Ok(())
}

pub(crate) async fn read_body(
    from: &mut (impl AsyncRead + Unpin),
    spool: &Spool,
    payload: &mut Payload,
) -> io::Result<()> {
    if payload.needs_file() {
        let (file, mut left) = (spool.create().await?, payload.length);
        while left > 0 {
            let mut chunk = vec![0; usize::try_from(left).unwrap_or(usize::MAX).min(payload::CHUNK)];
            left -= unless_stalled(from.read_exact(&mut chunk)).await? as u64;
            file.write(chunk.into()).await?;
        }
        payload.file = Some(file.finish().await?);
    }
    Ok(())
}
