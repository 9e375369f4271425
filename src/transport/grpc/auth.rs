//! Signed calls: `authorization: Bearer v2.<hex HMAC-SHA256 of the time>.<Unix time in seconds>`, version 2 of
//! Praefect's and Gitaly's format.
//!
//! The secret is never sent, and a signature is valid for half a minute. It covers only the time, not the call, so an
//! eavesdropper can reuse it for that long. Use it on a trusted network or with TLS. Praefect has the same limitation.
//!
//! Storage nodes check signatures with a [`Verifier`], an interceptor for any tonic service. The node libraries read the same signature
//! from `quorate-token`, which leaves `authorization` to the service's clients.

use crate::config::Secret;
use aws_lc_rs::hmac;
use std::{
    fmt::Write,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tonic::{Request, Status, metadata::MetadataMap, service::Interceptor};

/// Maximum difference between a signature's time and the verifier's clock, in both directions. With a larger clock
/// difference every call fails.
pub const WINDOW: Duration = Duration::from_secs(30);

const VERSION: &str = "v2";

/// Returns the time of day. Tests replace it.
pub type WallClock = Arc<dyn Fn() -> SystemTime + Send + Sync>;

/// The system's clock.
#[must_use]
pub fn system_clock() -> WallClock {
    // The verifier uses its own wall clock, so a monotonic clock would not work.
    #[allow(clippy::disallowed_methods, reason = "a signature carries the time of day")]
    Arc::new(SystemTime::now)
}

fn unix_seconds(clock: &WallClock) -> u64 {
    clock().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// The HMAC keys of a secret's tokens. They are derived again when its file has changed.
struct Keys {
    secret: Secret,
    derived: Mutex<Derived>,
}

struct Derived {
    tokens: Arc<[String]>,
    keys: Arc<[hmac::Key]>,
}

impl Derived {
    fn of(tokens: Arc<[String]>) -> Self {
        let usable = tokens.iter().filter(|token| !token.is_empty());
        let keys = usable.map(|token| hmac::Key::new(hmac::HMAC_SHA256, token.as_bytes())).collect();
        Self { tokens, keys }
    }
}

impl Keys {
    fn of(secret: &Secret) -> Arc<Self> {
        let derived = Mutex::new(Derived::of([secret.expose().to_owned()].into()));
        Arc::new(Self { secret: secret.clone(), derived })
    }

    /// The first signs, and all are accepted. An empty secret has none.
    fn current(&self) -> Arc<[hmac::Key]> {
        let mut derived = self.derived.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(tokens) = self.secret.of_file().filter(|tokens| !Arc::ptr_eq(tokens, &derived.tokens)) {
            *derived = Derived::of(tokens);
        }
        Arc::clone(&derived.keys)
    }
}

#[derive(Clone)]
pub(crate) struct Signer {
    keys: Arc<Keys>,
    clock: WallClock,
}

impl Signer {
    /// `None` for an empty secret, which would protect nothing.
    pub(crate) fn new(token: &Secret, clock: WallClock) -> Option<Self> {
        (!token.expose().is_empty()).then(|| Self { keys: Keys::of(token), clock })
    }

    pub(crate) fn sign(&self) -> Signature {
        let now = unix_seconds(&self.clock).to_string();
        let mut value = format!("{VERSION}.");
        let tag = self.keys.current().first().map(|key| hmac::sign(key, now.as_bytes()));
        for byte in tag.iter().flat_map(hmac::Tag::as_ref) {
            let _ = write!(value, "{byte:02x}");
        }
        value.push('.');
        value.push_str(&now);
        Signature(value)
    }
}

/// Hexadecimal digits and dots, so it is always a valid header.
pub(crate) struct Signature(String);

impl Signature {
    /// The value of `quorate-token`.
    pub(crate) fn token(&self) -> Option<http::HeaderValue> {
        sensitive(&self.0)
    }

    /// The value of `authorization`.
    pub(super) fn bearer(&self) -> Option<http::HeaderValue> {
        sensitive(&format!("Bearer {}", self.0))
    }
}

fn sensitive(text: &str) -> Option<http::HeaderValue> {
    let mut header = http::HeaderValue::try_from(text).ok()?;
    header.set_sensitive(true);
    Some(header)
}

/// Why a call was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum AuthError {
    /// The call has no `authorization`.
    #[error("no authorization")]
    Missing,
    /// The value is not a signature.
    #[error("malformed authorization")]
    Malformed,
    /// The signature has another version.
    #[error("wrong version")]
    WrongVersion,
    /// The signature was made with another secret.
    #[error("wrong hmac signature")]
    WrongSignature,
    /// The signed value is not a time.
    #[error("cannot parse timestamp")]
    NoTimestamp,
    /// The signature is older than [`WINDOW`]: it is being reused, or the caller's clock is slow.
    #[error("timestamp too old")]
    TooOld,
    /// The signature is more than [`WINDOW`] in the future: the caller's clock is fast.
    #[error("timestamp too new")]
    TooNew,
}

impl From<AuthError> for Status {
    /// Hides from the caller which check failed, as Gitaly does.
    fn from(error: AuthError) -> Status {
        match error {
            AuthError::Missing | AuthError::Malformed => Status::unauthenticated("authentication required"),
            AuthError::WrongVersion
            | AuthError::WrongSignature
            | AuthError::NoTimestamp
            | AuthError::TooOld
            | AuthError::TooNew => Status::permission_denied("permission denied"),
        }
    }
}

/// Checks signatures on a storage node. It accepts all tokens of a [file](Secret::from_file), and with an empty secret no call.
///
/// ```
/// use quorate::{config::Secret, transport::grpc::auth::Verifier};
/// use tonic::service::interceptor::InterceptedService;
///
/// let (_, health) = tonic_health::server::health_reporter();
/// let guarded = InterceptedService::new(health, Verifier::new(&Secret::new("secret")));
/// ```
#[derive(Clone)]
pub struct Verifier {
    keys: Arc<Keys>,
    clock: WallClock,
}

debug_fields!(Verifier {});

impl Verifier {
    /// Creates a verifier with the system's clock.
    #[must_use]
    pub fn new(token: &Secret) -> Self {
        Self::with_clock(token, system_clock())
    }

    /// Creates a verifier with another clock.
    #[must_use]
    pub fn with_clock(token: &Secret, clock: WallClock) -> Self {
        Self { keys: Keys::of(token), clock }
    }

    /// Checks a call's metadata. The error's text equals the label of Gitaly's metric.
    pub fn verify(&self, metadata: &MetadataMap) -> Result<(), AuthError> {
        let header = metadata.get(http::header::AUTHORIZATION.as_str()).ok_or(AuthError::Missing)?;
        let header = header.to_str().map_err(|_| AuthError::Malformed)?;
        let (scheme, credentials) = header.split_once(' ').ok_or(AuthError::Malformed)?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return Err(AuthError::Malformed);
        }
        self.verify_signature(credentials.trim_start(), WINDOW)
    }

    /// Checks a signature whose time may differ from the clock by `window`.
    pub(crate) fn verify_signature(&self, credentials: &str, window: Duration) -> Result<(), AuthError> {
        let mut parts = credentials.splitn(3, '.');
        let (Some(version), Some(signature), Some(signed)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(AuthError::Malformed);
        };
        if version != VERSION {
            return Err(AuthError::WrongVersion);
        }
        let signature = unhex(signature).ok_or(AuthError::WrongSignature)?;
        if !self.keys.current().iter().any(|key| hmac::verify(key, signed.as_bytes(), &signature).is_ok()) {
            return Err(AuthError::WrongSignature);
        }
        let signed: u64 = signed.parse().map_err(|_| AuthError::NoTimestamp)?;
        let now = unix_seconds(&self.clock);
        if now.saturating_sub(signed) > window.as_secs() {
            return Err(AuthError::TooOld);
        }
        if signed.saturating_sub(now) > window.as_secs() {
            return Err(AuthError::TooNew);
        }
        Ok(())
    }
}

impl Interceptor for Verifier {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        self.verify(request.metadata())?;
        Ok(request)
    }
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    text.as_bytes()
        .chunks(2)
        .map(|pair| match pair {
            [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
            _ => None,
        })
        .collect()
}

#[cfg(test)]
#[path = "auth_tests.rs"]
mod tests;
