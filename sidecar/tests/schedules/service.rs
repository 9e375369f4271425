//! The replicated service: a list to which each write appends a value of its own. A response shows the whole list, so that the order of
//! all calls can be read from it. The protocol sees only its digest.

use crate::program::Image;
use quorate_sidecar::protocol::{Executed, Position, Purpose};
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    rc::Rc,
    time::Duration,
};

pub type Values = Rc<[u64]>;

/// The optional methods.
#[derive(Debug, Clone, Copy, Default)]
pub struct Service {
    pub has_digest: bool,
    pub has_position: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Data {
    pub values: Values,
    /// Stands for the rest of the data, which corruption and a handler's own clock change.
    pub noise: u64,
    /// Of its last write.
    pub position: Option<Position>,
    pub image: Image,
    /// Whether the checksums of an image fail, so that it neither serves nor exports.
    pub is_corrupt: bool,
}

impl PartialEq for Data {
    fn eq(&self, other: &Self) -> bool {
        (&self.values, self.noise, &self.image) == (&other.values, other.noise, &other.image)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Append,
    /// Fails if the list has an even length.
    AppendIfOdd,
    /// Is not deterministic.
    AppendWithClock,
    /// Crashes the service.
    Poison,
    /// Has an empty response, which shows no difference between replicas.
    Push,
    /// Is applied, and ends with an ambiguous status on every node.
    Oversized,
    /// Clears the stored position.
    Restore,
    /// In files mode.
    Cut,
    Verify,
    Settle {
        has_digest: bool,
    },
}

impl Method {
    pub fn purpose(self) -> Purpose {
        match self {
            Method::Restore => Purpose::Restore,
            Method::Verify => Purpose::Verification,
            Method::Settle { .. } => Purpose::Settlement,
            _ => Purpose::Write,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    Request {
        method: Method,
        value: u64,
        takes: Duration,
    },
    Response {
        is_ok: bool,
        seen: Values,
    },
    /// A status that says nothing about the data.
    Ambiguous,
    /// The result of a comparison.
    Compared,
}

impl Body {
    pub fn purpose(&self) -> Purpose {
        let Body::Request { method, .. } = self else { panic!("{self:?} is no request") };
        method.purpose()
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Data {
    pub fn digest(&self) -> u64 {
        hash((&self.values, self.noise, self.image.run))
    }

    pub fn execute(&mut self, method: Method, value: u64, clock: u64, position: Option<Position>) -> Executed<Body> {
        if let Method::Verify | Method::Settle { .. } = method {
            let digest = if method == (Method::Settle { has_digest: false }) { 0 } else { self.digest() };
            return Executed::Applied { response: Body::Compared, digest };
        }
        let is_new = position.is_none() || position > self.position;
        assert!(is_new, "the service gets a position that is not after its own, which it would refuse");
        if method == Method::AppendIfOdd && self.values.len().is_multiple_of(2) {
            return self.error();
        }
        self.values = self.values.iter().copied().chain([value]).collect();
        if method == Method::AppendWithClock {
            self.noise = clock;
        }
        self.image.run = None;
        self.position = position.or(self.position).filter(|_| method != Method::Restore);
        // A real response shows little of the data, so the comparison of responses must not hide a wrong list.
        let digest = if method == Method::Push { 0 } else { hash((value, self.noise)) };
        Executed::Applied { response: Body::Response { is_ok: true, seen: self.values.clone() }, digest }
    }

    pub fn error(&self) -> Executed<Body> {
        Executed::Failed(Body::Response { is_ok: false, seen: self.values.clone() })
    }
}
