//! Log lines and metrics of a supervisor, with a paused clock and scripted nodes.

mod log;
mod log_lines;
mod metrics;
mod page;
mod recording;
mod suspicion;

use crate::world;
use quorate_test_support::subscriber;
