//! Hides quorate's own services in a node's reflection.

use super::{call::response::trailers, field};
use futures_util::stream;
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message;
use std::{convert::Infallible, io::Read as _};
use tonic::{Code, Status, body::Body, codegen::Bytes};

/// The packages of the services that supervisors and nodes call among themselves.
const INTERNAL: [&str; 3] = ["quorate.node.", "quorate.fence.", "quorate.snapshot."];

/// Whether a service, or another name of Protocol Buffers, is one that clients must not reach.
pub(super) fn is_internal(name: &str) -> bool {
    INTERNAL.iter().any(|package| name.starts_with(package))
}

/// Maximum length of one response, also after decompression.
const MESSAGE_MAX: usize = 64 * 1_024 * 1_024;

/// `ServerReflectionResponse`, which is the same in `v1` and `v1alpha`.
#[derive(Clone, PartialEq, Message)]
struct Reflected {
    #[prost(string, tag = "1")]
    valid_host: String,
    #[prost(bytes = "vec", optional, tag = "2")]
    original_request: Option<Vec<u8>>,
    #[prost(message, optional, tag = "4")]
    files: Option<Files>,
    #[prost(message, optional, tag = "6")]
    services: Option<Services>,
    #[prost(message, optional, tag = "7")]
    error: Option<ReflectionError>,
}

#[derive(Clone, PartialEq, Message)]
struct Files {
    /// The file that was asked for, and those that it imports.
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Clone, PartialEq, Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
}

#[derive(Clone, PartialEq, Message)]
struct Services {
    #[prost(message, repeated, tag = "1")]
    services: Vec<Service>,
}

#[derive(Clone, PartialEq, Message)]
struct Service {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Clone, PartialEq, Message)]
struct ReflectionError {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

pub(super) fn without_internal(response: http::Response<Body>) -> http::Response<Body> {
    let (head, body) = response.into_parts();
    if head.headers.contains_key(Status::GRPC_STATUS) {
        return http::Response::from_parts(head, body);
    }
    let messages = Messages { body, received: Vec::new(), encoding: head.headers.get(field::ENCODING_KEY).cloned() };
    let frames = stream::unfold(Some(messages), async |messages| {
        let mut messages = messages?;
        Some(match messages.next().await {
            Ok(message) => (Ok::<_, Infallible>(Frame::data(message)), Some(messages)),
            Err(trailers) => (Ok(Frame::trailers(trailers)), None),
        })
    });
    http::Response::from_parts(head, Body::new(StreamBody::new(futures_util::StreamExt::fuse(frames))))
}

struct Messages {
    body: Body,
    received: Vec<u8>,
    encoding: Option<HeaderValue>,
}

impl Messages {
    /// The next message as the client may see it, or the trailers.
    async fn next(&mut self) -> Result<Bytes, HeaderMap> {
        loop {
            let length = field::message_length(&self.received).unwrap_or(5);
            if length > MESSAGE_MAX {
                return Err(trailers(&Status::resource_exhausted("the node's reflection has more than 64 MiB")));
            }
            if self.received.len() >= length {
                let message: Vec<u8> = self.received.drain(..length).collect();
                return self.filtered(message).map_err(|status| trailers(&status));
            }
            match self.body.frame().await.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => self.received.extend_from_slice(&data),
                Some(Ok(Err(frame))) => return Err(frame.into_trailers().unwrap_or_default()),
                Some(Err(status)) => return Err(trailers(&status)),
                None => return Err(HeaderMap::new()),
            }
        }
    }

    fn filtered(&self, message: Vec<u8>) -> Result<Bytes, Status> {
        let unreadable =
            |error: &dyn std::fmt::Display| Status::internal(format!("the node's reflection cannot be read: {error}"));
        let mut content = Vec::new();
        let reader = field::content(message.as_slice(), self.encoding.as_ref()).map_err(|error| unreadable(&error))?;
        reader.take(MESSAGE_MAX as u64).read_to_end(&mut content).map_err(|error| unreadable(&error))?;
        let mut reflected = Reflected::decode(content.as_slice()).map_err(|error| unreadable(&error))?;
        if let Some(Services { services }) = &mut reflected.services {
            services.retain(|service| !is_internal(&service.name));
        } else if reflected
            .files
            .take()
            .is_some_and(|all| all.files.first().is_some_and(|file| is_internal(&file.package)))
        {
            reflected.error = Some(ReflectionError { code: Code::NotFound.into(), message: "not found".to_owned() });
        } else {
            return Ok(message.into());
        }
        let content = reflected.encode_to_vec();
        let length = u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes();
        Ok([&[0][..], &length, &content].concat().into())
    }
}
