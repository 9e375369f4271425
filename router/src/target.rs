//! Which repository a call is for, by its metadata.

use super::{
    metadata::VIRTUAL_STORAGE,
    options::{RouterOptions, named_or_only},
    refusal::{self, PATH_MISSING},
};
use http::HeaderMap;
use percent_encoding::percent_decode;
use quorate::{
    Config,
    rules::ids::{RelativePath, VirtualStorage},
};
use tonic::{Code, Status};

/// The text of a metadata key, which may be percent-encoded.
pub(super) fn value(headers: &HeaderMap, key: &str) -> Result<Option<String>, Status> {
    let mut values = headers.get_all(key).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(refusal::invalid(format!("the call carries `{key}` more than once")));
    }
    let text = percent_decode(value.as_bytes()).decode_utf8();
    text.map(|text| Some(text.into_owned())).map_err(|_| refusal::invalid(format!("`{key}` is not UTF-8")))
}

pub(super) fn relative(path: &str) -> Result<RelativePath, Status> {
    path.parse().map_err(|error| refusal::invalid(format!("the path of the repository is not valid: {error}")))
}

/// The virtual storage that the call names, or the only one.
pub(super) fn virtual_storage(headers: &HeaderMap, config: &Config) -> Result<VirtualStorage, Status> {
    let name = value(headers, VIRTUAL_STORAGE)?;
    named_or_only(name.as_deref(), config).map_err(|why| refusal::invalid(format!("`{VIRTUAL_STORAGE}` {why}")))
}

/// The path that a call has named, or else the default one.
pub(super) fn path(named: Option<String>, options: &RouterOptions) -> Result<RelativePath, Status> {
    match named {
        Some(text) => relative(&text),
        None => options.default_path.clone().ok_or_else(|| missing(options)),
    }
}

/// The error for a call without a path.
fn missing(options: &RouterOptions) -> Status {
    let key = &options.path_key;
    let field = options.field.as_ref().map_or("", |_| ", and the configured field of its first message is empty");
    let message =
        format!("the call does not say which repository it is for: the metadata key `{key}` is missing{field}");
    refusal::status(Code::InvalidArgument, PATH_MISSING, message)
}
