//! The metadata of a request or response, in one allocation.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeSeq as _};

/// Nearly every write has these keys, which would each be allocated.
static COMMON_KEYS: [HeaderName; 7] = [
    HeaderName::from_static("grpc-status"),
    HeaderName::from_static("quorate-path"),
    HeaderName::from_static("quorate-repository"),
    HeaderName::from_static("quorate-request-id"),
    HeaderName::from_static("quorate-seed"),
    HeaderName::from_static("quorate-time"),
    HeaderName::from_static(quorate::transport::grpc::CORRELATION_ID_KEY),
];

/// Keys and values in turn, each after its length in four big-endian bytes. It is serialized as a list of pairs.
#[derive(Clone, Default)]
pub(crate) struct Metadata(Bytes);

impl From<&HeaderMap> for Metadata {
    fn from(headers: &HeaderMap) -> Self {
        Self::of(|| headers.iter().flat_map(|(key, value)| [key.as_ref(), value.as_bytes()]))
    }
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?);
    rest.split_off(..length as usize)
}

impl Metadata {
    fn of<'a, I: Iterator<Item = &'a [u8]>>(fields: impl Fn() -> I) -> Self {
        let mut bytes = Vec::with_capacity(fields().map(|field| 4 + field.len()).sum());
        for field in fields() {
            bytes.extend((field.len() as u32).to_be_bytes());
            bytes.extend_from_slice(field);
        }
        Self(bytes.into())
    }

    pub(crate) fn from_packed(bytes: Bytes) -> Self {
        Self(bytes)
    }

    pub(crate) fn packed(&self) -> &[u8] {
        &self.0
    }

    fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || Some((take_field(&mut rest)?, take_field(&mut rest)?)))
    }

    pub(crate) fn headers(&self) -> HeaderMap {
        self.headers_with_room(0)
    }

    /// So many more keys fit without another allocation.
    pub(crate) fn headers_with_room(&self, more: usize) -> HeaderMap {
        let mut headers = HeaderMap::try_with_capacity(self.pairs().count() + more).unwrap_or_default();
        for (key, value) in self.pairs() {
            let common = COMMON_KEYS.iter().find(|common| common.as_str().as_bytes() == key).cloned();
            let key = common.or_else(|| HeaderName::from_bytes(key).ok());
            if let (Some(key), Ok(value)) = (key, HeaderValue::from_maybe_shared(self.0.slice_ref(value))) {
                headers.append(key, value);
            }
        }
        headers
    }

    pub(crate) fn get(&self, key: &str) -> Option<&[u8]> {
        self.pairs().find(|(known, _)| *known == key.as_bytes()).map(|(_, value)| value)
    }

    pub(super) fn size(&self) -> usize {
        self.pairs().map(|(key, value)| key.len() + value.len()).sum()
    }
}

impl Serialize for Metadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.pairs().count()))?;
        for (key, value) in self.pairs() {
            list.serialize_element(&(str::from_utf8(key).unwrap_or_default(), serde_bytes::Bytes::new(value)))?;
        }
        list.end()
    }
}

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let pairs = Vec::<(String, Bytes)>::deserialize(deserializer)?;
        Ok(Self::of(|| pairs.iter().flat_map(|(key, value)| [key.as_bytes(), value])))
    }
}
