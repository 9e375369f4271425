//! The messages of a tunnel. Each is a gRPC message whose first byte gives its kind.

use tonic::codegen::Bytes;

/// Maximum size of [`Message::Data`].
pub(super) const DATA_MAX: usize = 64 << 10;
/// gRPC's flag for compression, and the length.
const PREFIX: usize = 5;

const DATA: u8 = 1;
const CLOSE: u8 = 2;
const ACKNOWLEDGE: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Message<'a> {
    /// The sidecar's first message, which is empty.
    Open,
    /// Bytes from the sender's socket.
    Data(&'a [u8]),
    /// The sender's socket has reached its end. Counts as one byte, like TCP's FIN.
    Close,
    /// So many further bytes are written to the sender's socket.
    Acknowledge(u32),
}

/// The other end has broken the protocol.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation;

impl<'a> Message<'a> {
    pub(super) fn encode(self) -> Bytes {
        let framed = |kind: u8, payload: &[u8]| {
            debug_assert!(payload.len() <= DATA_MAX);
            let length = u32::try_from(1 + payload.len()).unwrap_or(u32::MAX);
            [&[0], &length.to_be_bytes()[..], &[kind], payload].concat().into()
        };
        match self {
            Self::Open => Bytes::from_static(&[0; PREFIX]),
            Self::Data(data) => framed(DATA, data),
            Self::Close => framed(CLOSE, &[]),
            Self::Acknowledge(bytes) => framed(ACKNOWLEDGE, &bytes.to_be_bytes()),
        }
    }

    /// Takes the first message off `bytes`. `None`: it is not complete yet.
    pub(super) fn decode(bytes: &mut &'a [u8]) -> Result<Option<Self>, Violation> {
        let Some(([flag, length @ ..], rest)) = bytes.split_first_chunk::<PREFIX>() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if *flag != 0 || length > 1 + DATA_MAX {
            return Err(Violation);
        }
        let Some((message, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        *bytes = rest;

        Ok(Some(match message {
            [] => Self::Open,
            [DATA, data @ ..] => Self::Data(data),
            [CLOSE] => Self::Close,
            [ACKNOWLEDGE, count @ ..] => Self::Acknowledge(u32::from_be_bytes(count.try_into().or(Err(Violation))?)),
            _ => return Err(Violation),
        }))
    }
}
