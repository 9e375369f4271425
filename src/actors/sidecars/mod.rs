//! A control stream to each sidecar, the watcher that starts and ends them, and the table by which the supervisor reaches them.

mod control;
mod table;
#[cfg(test)]
#[cfg(feature = "testing")]
mod tests;
mod watcher;

pub(crate) use control::{ControlConfig, ControlStream};
pub(crate) use table::Sidecars;
pub(crate) use watcher::SidecarWatcher;
