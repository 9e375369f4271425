//! Log lines and metrics of a supervisor, with a paused clock and scripted nodes.

mod log;
mod log_lines;
mod metrics;
mod page;
mod recording;
#[path = "../support/subscriber.rs"]
mod subscriber;
mod suspicion;
#[allow(dead_code, reason = "what the actors' tests need beside")]
#[path = "../actors/world.rs"]
mod world;
