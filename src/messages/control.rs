//! Starting and stopping.

use actix::Message;
use std::collections::BTreeMap;

/// To the HealthManager: remove this supervisor's row and votes. Returns whether the row was still its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Message)]
#[rtype(result = "bool")]
pub struct Leave;

/// To the guardian: returns how often each actor was rebuilt.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Message)]
#[rtype(result = "BTreeMap<String, u64>")]
pub struct GetRestarts;

/// To the guardian: end all actors for good.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub struct StopAll;

/// Makes the stall reporter store what the router observes.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct StoreStalls;
