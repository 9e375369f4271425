//! The gRPC transport with real servers, in real time: on a paused clock socket timeouts would fire at once.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod address_changes;
mod auth;
mod backchannel;
mod credentials;
mod dialing;
mod evidence;
mod fence;
mod fencing;
mod graceful_shutdown;
mod health_streams;
mod hooks;
mod missed_writes;
mod node_protocol;
mod nodes;
mod packets;
mod ping;
mod reconnecting;
mod relay;
mod round_robin;
mod storage_node;
mod stored_node;
mod tls;
mod traffic;
mod unhealthy_nodes;

use quorate_test_support::{restored, subscriber};
