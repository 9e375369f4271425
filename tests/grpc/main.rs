//! The gRPC transport with real servers, in real time: on a paused clock socket timeouts would fire at once.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod address_changes;
mod auth;
mod credentials;
#[cfg(feature = "sqlite")]
mod dialing;
mod evidence;
mod fence;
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
#[allow(dead_code, reason = "its drills are for SQL stores")]
#[path = "../support/restored.rs"]
mod restored;
mod round_robin;
mod storage_node;
#[path = "../support/subscriber.rs"]
mod subscriber;
mod tls;
mod traffic;
#[cfg(feature = "sqlite")]
mod unhealthy_nodes;
