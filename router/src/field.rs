//! Finds a field in the first message of a request, without its `.proto`.

use super::{call::replay::ReplayBody, refusal};
use flate2::read::{GzDecoder, ZlibDecoder};
use http::{HeaderMap, HeaderValue};
use prost::bytes::Buf;
use std::{
    collections::VecDeque,
    io::{self, BufReader, ErrorKind, Read},
};
use tonic::{Status, codegen::Bytes};

pub(super) const ENCODING_KEY: &str = "grpc-encoding";
/// A flag for compression, and four bytes of length.
const PREFIX: usize = 5;
/// Up to here a message is searched to its end, because the last one counts if a field occurs twice. Beyond, the search ends with the
/// field, and the rest of the message streams through.
const WHOLE_MAX: usize = 4 * 1_024 * 1_024;
/// Maximum number of bytes before the field, also after decompression.
const SEARCH_MAX: usize = 256 * 1_024 * 1_024;
/// Maximum length of the field.
const TEXT_MAX: u64 = 64 * 1_024;

/// The text of a nested field. `None`: it is absent or empty, or the request has no message.
pub(super) async fn first_text(
    body: &ReplayBody,
    headers: &HeaderMap,
    numbers: &[u32],
) -> Result<Option<String>, Status> {
    let unreadable = |why: &dyn std::fmt::Display| {
        refusal::invalid(format!("the first message cannot be searched for the path: {why}"))
    };
    let prefix: Vec<u8> = body.prefix(PREFIX).await?.frames.into_iter().flatten().take(PREFIX).collect();
    let Some(length) = message_length(&prefix) else { return Ok(None) };
    // With room for the end of a field that begins within `WHOLE_MAX`.
    let mut wanted = length.min(WHOLE_MAX + 2 * TEXT_MAX as usize);
    loop {
        let prefix = body.prefix(wanted).await?;
        let message = Frames(prefix.frames.into());
        let has_all = wanted >= length || prefix.is_complete;
        let mut search = Search { found: None, position: 0 };
        let searched = content(message, headers.get(ENCODING_KEY)).and_then(|content| {
            search.message(&mut BufReader::with_capacity(length.min(8_192), content), None, numbers)
        });
        match searched {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof && !has_all && search.found.is_none() => {
                if wanted >= SEARCH_MAX {
                    return Err(unreadable(&too_far()));
                }
                wanted = (wanted * 2).min(length).min(SEARCH_MAX);
            }
            Err(error) if error.kind() != ErrorKind::UnexpectedEof || has_all => return Err(unreadable(&error)),
            Ok(()) | Err(_) => {
                let text = search.found.filter(|text| !text.is_empty()).map(String::from_utf8);
                return text.transpose().map_err(|_| unreadable(&"the field is not UTF-8"));
            }
        }
    }
}

fn too_far() -> io::Error {
    io::Error::other("the field is not within its first 256 MiB: send the path as metadata")
}

/// The length of the message with which these bytes begin, its prefix included.
pub(super) fn message_length(bytes: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *bytes.first_chunk::<PREFIX>()?;
    Some(usize::try_from(u32::from_be_bytes(length)).ok()?.saturating_add(PREFIX))
}

/// The content of the first message, decompressed. Reading fails with `UnexpectedEof` if a part of it is missing.
pub(super) fn content<'a>(
    mut messages: impl Read + 'a,
    encoding: Option<&HeaderValue>,
) -> io::Result<Box<dyn Read + 'a>> {
    let mut prefix = [0; PREFIX];
    messages.read_exact(&mut prefix)?;
    let [is_compressed, length @ ..] = prefix;
    let content = Exactly(messages.take(u32::from_be_bytes(length).into()));
    Ok(match (is_compressed, encoding.map_or(&b""[..], HeaderValue::as_bytes)) {
        (0, _) => Box::new(content),
        (_, b"gzip") => Box::new(GzDecoder::new(content)),
        (_, b"deflate") => Box::new(ZlibDecoder::new(content)),
        (_, other) => {
            let name = String::from_utf8_lossy(other);
            return Err(io::Error::other(format!("its compression {name:?} is not known: use gzip or deflate")));
        }
    })
}

struct Frames(VecDeque<Bytes>);

impl Read for Frames {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(frame) = self.0.front_mut() else { return Ok(0) };
        let read = frame.reader().read(into)?;
        self.0.pop_front_if(|frame| frame.is_empty());
        Ok(read)
    }
}

/// Fails if its source ends before the limit.
struct Exactly<R>(io::Take<R>);

impl<R: Read> Read for Exactly<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self.0.read(into)? {
            0 if self.0.limit() > 0 && !into.is_empty() => Err(ErrorKind::UnexpectedEof.into()),
            read => Ok(read),
        }
    }
}

struct Search {
    found: Option<Vec<u8>>,
    /// Number of bytes that were read.
    position: u64,
}

impl Search {
    /// Searches a message that ends at the position `end`, or with the content.
    fn message(&mut self, content: &mut impl Read, end: Option<u64>, numbers: &[u32]) -> io::Result<()> {
        let Some((number, nested)) = numbers.split_first() else { return Ok(()) };
        while end.is_none_or(|end| self.position < end) && !self.is_done(0) {
            let Some(key) = self.varint(content)? else {
                return if end.is_none() { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) };
            };
            let length = match key & 7 {
                0 => self.varint(content)?.map(|_| 0),
                1 => Some(8),
                2 => self.varint(content)?,
                5 => Some(4),
                _ => return Err(io::Error::other("it is no message of Protocol Buffers, or has a group")),
            };
            let length = length.ok_or(ErrorKind::UnexpectedEof)?;
            if key != u64::from(*number) << 3 | 2 {
                if self.is_done(length) {
                    self.position = self.position.saturating_add(length);
                } else {
                    self.copy(content, length, &mut io::sink())?;
                }
            } else if !nested.is_empty() {
                self.message(content, Some(self.position.saturating_add(length)), nested)?;
            } else if length > TEXT_MAX {
                return Err(io::Error::other(format!(
                    "the field has {length} bytes, and at most {TEXT_MAX} are allowed"
                )));
            } else {
                let mut text = Vec::new();
                self.copy(content, length, &mut text)?;
                self.found = Some(text);
            }
        }
        Ok(())
    }

    /// Whether the search ends before this many further bytes.
    fn is_done(&self, more: u64) -> bool {
        self.found.is_some() && self.position.saturating_add(more) > WHOLE_MAX as u64
    }

    fn copy(&mut self, content: &mut impl Read, length: u64, to: &mut impl io::Write) -> io::Result<()> {
        self.position = self.position.saturating_add(length);
        if self.position > SEARCH_MAX as u64 {
            return Err(too_far());
        }
        io::copy(&mut Exactly(content.take(length)), to).map(drop)
    }

    /// `None`: the content has ended before it.
    fn varint(&mut self, content: &mut impl Read) -> io::Result<Option<u64>> {
        let mut value = 0;
        for place in 0..10 {
            let mut byte = [0];
            if content.read(&mut byte)? == 0 {
                return if place == 0 { Ok(None) } else { Err(ErrorKind::UnexpectedEof.into()) };
            }
            self.position += 1;
            value |= u64::from(byte[0] & 127) << (7 * place);
            if byte[0] < 128 {
                return Ok(Some(value));
            }
        }
        Err(io::Error::other("it is no message of Protocol Buffers"))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::call::replay::BufferedTotal, *};
    use flate2::{Compression, write::GzEncoder};
    use futures_util::{FutureExt as _, StreamExt as _, stream};
    use http_body::Frame;
    use http_body_util::StreamBody;
    use std::io::Write as _;
    use tonic::body::Body;

    /// `{1: 150, 2: {3: "old", 3: "tenant/7"}, 4: <eight bytes>}`
    const MESSAGE: &[u8] = b"\x08\x96\x01\x12\x0f\x1a\x03old\x1a\x08tenant/7\x21abcdefgh";

    fn framed(compressed: u8, content: &[u8]) -> Vec<u8> {
        let length = u32::try_from(content.len()).unwrap().to_be_bytes();
        [&[compressed][..], &length, content].concat()
    }

    fn gzipped(content: &[u8]) -> Vec<u8> {
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(content).unwrap();
        framed(1, &packed.finish().unwrap())
    }

    fn field(number: u32, content: &[u8]) -> Vec<u8> {
        let mut field = Vec::new();
        prost::encoding::bytes::encode(number, &content.to_vec(), &mut field);
        field
    }

    /// Searches a request that goes on after these bytes. `None`: the search waits for more.
    fn search(bytes: &[u8], frame: usize, numbers: &[u32], encoding: &str) -> Option<Result<Option<String>, String>> {
        let frames: Vec<_> = bytes.chunks(frame).map(|data| Frame::data(Bytes::copy_from_slice(data))).collect();
        let frames = stream::iter(frames).map(Ok::<_, Status>).chain(stream::pending());
        let body = ReplayBody::new(Body::new(StreamBody::new(frames)), BufferedTotal::default());
        let headers = HeaderMap::from_iter([(ENCODING_KEY.parse().unwrap(), encoding.parse().unwrap())]);
        Some(first_text(&body, &headers, numbers).now_or_never()?.map_err(|status| status.message().to_owned()))
    }

    fn found(text: &str) -> Option<Result<Option<String>, String>> {
        Some(Ok(Some(text.to_owned())))
    }

    #[test]
    fn only_the_first_message_names_the_path_whatever_the_frames_are() {
        let later = framed(0, &field(2, &field(3, b"other")));
        for first in [framed(0, MESSAGE), gzipped(MESSAGE)] {
            for frame in [1, 4, 7, 1_000] {
                assert_eq!(search(&[&first[..], &later].concat(), frame, &[2, 3], "gzip"), found("tenant/7"));
            }
        }
        for (numbers, message) in [(&[1][..], MESSAGE), (&[2, 4], MESSAGE), (&[5], MESSAGE), (&[2, 3], b"")] {
            assert_eq!(search(&[&framed(0, message)[..], &later].concat(), 1_000, numbers, ""), Some(Ok(None)));
        }
        // Parts of a nested message are merged.
        let merged = [field(2, &field(3, b"a")), field(2, &field(4, b"b"))].concat();
        assert_eq!(search(&framed(0, &merged), 1_000, &[2, 3], ""), found("a"));
    }

    #[test]
    fn the_field_is_found_before_and_after_megabytes_of_data() {
        let (path, data) = (field(1, b"a"), field(2, &vec![7; 3 * WHOLE_MAX]));
        for content in [[&path[..], &data].concat(), [&data[..], &path].concat()] {
            assert_eq!(search(&framed(0, &content), 16_384, &[1], ""), found("a"));
            assert_eq!(search(&gzipped(&content), 16_384, &[1], "gzip"), found("a"));
            assert_eq!(search(&framed(0, &field(3, &content)), 16_384, &[3, 1], ""), found("a"));
        }
        let message = framed(0, &[&path[..], &data].concat());
        assert_eq!(search(&message[..2 * WHOLE_MAX], 16_384, &[1], ""), found("a"), "the rest is not waited for");
    }

    #[test]
    fn a_message_that_cannot_be_searched_is_refused_with_the_reason() {
        let far = framed(0, b"\x12\xff\xff\xff\xff\x01");
        for (message, reason) in [(framed(1, MESSAGE), "zstd"), (framed(0, b"\x0a\x01\xff"), "UTF-8"), (far, "256 MiB")]
        {
            let error = search(&message, 1_000, &[1], "zstd").unwrap().unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn any_message_is_searched_without_a_panic() {
        for length in 0..MESSAGE.len() {
            for change in 0..=255_u8 {
                assert!(search(&framed(0, &[&MESSAGE[..length], &[change]].concat()), 9, &[2, 3], "").is_some());
            }
        }
    }
}
