//! What a sidecar and a keeper send over their socket. Both run the same binary, so the format may change.
//!
//! The keeper first sends one byte with the FUSE connection, as `fusermount3` does, or else the text of an error. Frames follow.

use crate::tree::Ino;
use rustix::net::{self, RecvAncillaryBuffer, RecvAncillaryMessage, SendAncillaryBuffer, SendAncillaryMessage};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    ffi::OsString,
    io::{self, IoSlice, IoSliceMut, Read as _, Write as _},
    mem::MaybeUninit,
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// More than the numbers of all inodes take.
const FRAME_BYTES_MAX: u32 = 16 << 20;

/// To the keeper.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Request {
    /// The first one starts the program, the second `--after-start`.
    Start {
        command: Vec<OsString>,
        uid: u32,
        gid: u32,
    },
    /// In place of a program. Its standard input, output and error follow as descriptors.
    StartTool {
        command: Vec<OsString>,
        uid: u32,
        gid: u32,
    },
    /// Sends the program SIGTERM.
    Terminate,
    Flush {
        number: u64,
        files: Vec<Ino>,
        has_writers: bool,
    },
    Retire(Vec<Ino>),
}

/// To the sidecar.
#[derive(Serialize, Deserialize)]
pub(super) enum Event {
    /// With the keeper's process id, as FUSE requests have it.
    Ready(u32),
    Flushed(u64),
    Retired,
    AfterStartSucceeded,
    /// All processes have ended, after [`Request::Terminate`] or a tool's success. The mount is still there.
    Exited,
    /// With the cause.
    Ended(String),
}

pub(crate) fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    ciborium::into_writer(message, &mut body).map_err(io::Error::other)?;
    Ok([&(body.len() as u32).to_be_bytes(), body.as_slice()].concat())
}

pub(crate) fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    socket.write_all(&encode(message)?)
}

pub(crate) fn receive<T: DeserializeOwned>(mut socket: &UnixStream) -> io::Result<T> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let mut body = buffer(u32::from_be_bytes(length))?;
    socket.read_exact(&mut body)?;
    ciborium::from_reader(body.as_slice()).map_err(io::Error::other)
}

pub(super) async fn next_event(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Event> {
    let mut body = buffer(socket.read_u32().await?)?;
    socket.read_exact(&mut body).await?;
    ciborium::from_reader(body.as_slice()).map_err(io::Error::other)
}

fn buffer(length: u32) -> io::Result<Vec<u8>> {
    if length <= FRAME_BYTES_MAX { Ok(vec![0; length as usize]) } else { Err(io::ErrorKind::InvalidData.into()) }
}

pub(crate) fn send_descriptor(socket: &UnixStream, descriptor: BorrowedFd) -> io::Result<()> {
    let descriptors = [descriptor];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    net::sendmsg(socket, &[IoSlice::new(&[0])], &mut control, net::SendFlags::empty())?;
    Ok(())
}

pub(crate) fn receive_descriptor(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut first = [0];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::io::retry_on_intr(|| {
        net::recvmsg(socket, &mut [IoSliceMut::new(&mut first)], &mut control, net::RecvFlags::CMSG_CLOEXEC)
    })?;
    if let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = control.drain().next()
        && let Some(descriptor) = descriptors.next()
    {
        return Ok(descriptor);
    }
    if received.bytes == 0 {
        return Err(io::Error::other("the keeper process has ended"));
    }
    Err(io::Error::other(io::read_to_string(io::Read::chain(first.as_slice(), socket))?))
}

pub(crate) fn receive_stdio(socket: &UnixStream) -> io::Result<[OwnedFd; 3]> {
    Ok([receive_descriptor(socket)?, receive_descriptor(socket)?, receive_descriptor(socket)?])
}
