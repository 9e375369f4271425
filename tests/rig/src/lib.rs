//! Starts real processes of quorate for tests and benchmarks. A failure panics, and prints the end of each process's log.
//!
//! | item | contents |
//! |---|---|
//! | [`Site`] | a temporary directory with named processes, their addresses and their logs |
//! | [`Program`] | a site with one supervisor whose node is down |
//! | [`Cluster`] | a site with `quorate dev` |
//! | [`run`], [`with`] | the CLI |
//! | [`http`] | clients of the API and the probes |
//! | [`needs`] | tools and privileges, without which a test fails |
//! | [`ports`] | ports that no other test can take |

mod cli;
mod dev;
pub mod http;
pub mod needs;
pub mod ports;
mod process;
mod program;
mod roles;
mod site;
mod wait;

pub use cli::{Output, binary, child_command, output, run, use_binary, with};
pub use dev::Cluster;
pub use process::{Process, find_processes, is_running};
pub use program::{Program, SilentNode};
pub use site::Site;
pub use wait::{until, until_value, within};
