//! The replicated service: a list to which each write appends a value of its own. A response shows the whole list, so that the order of
//! all calls can be read from it.

use quorate_sidecar::protocol::Executed;
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    rc::Rc,
    time::Duration,
};

pub type Values = Rc<[u64]>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Data {
    pub values: Values,
    /// Stands for the rest of the data, which corruption and a handler's own clock change.
    pub noise: u64,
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
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    Request { method: Method, value: u64, takes: Duration },
    Response { is_ok: bool, seen: Values },
}

impl Data {
    pub fn execute(&mut self, method: Method, value: u64, clock: u64) -> Executed<Body> {
        if method == Method::AppendIfOdd && self.values.len().is_multiple_of(2) {
            return self.error();
        }
        self.values = self.values.iter().copied().chain([value]).collect();
        if method == Method::AppendWithClock {
            self.noise = clock;
        }
        let mut digest = DefaultHasher::new();
        // A real response shows little of the data, so the comparison of responses must not hide a wrong list.
        (value, self.noise).hash(&mut digest);
        Executed::Applied {
            response: Body::Response { is_ok: true, seen: self.values.clone() },
            digest: digest.finish(),
        }
    }

    pub fn error(&self) -> Executed<Body> {
        Executed::Failed(Body::Response { is_ok: false, seen: self.values.clone() })
    }
}
