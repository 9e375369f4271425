//! HTTP API, probes, metrics and a live page for a quorate supervisor, as services of any actix-web application.
//!
//! ```no_run
//! use actix_web::{App, HttpServer};
//! use quorate::{Config, Supervisor};
//! use quorate_server::Api;
//!
//! #[actix_web::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let supervisor = Supervisor::start(Config::load("quorate.toml")?).await?;
//!     let api = Api::new(supervisor.clone())?;
//!     // The page is at http://127.0.0.1:8080/quorate/
//!     let server = HttpServer::new(move || App::new().service(api.scope("/quorate")));
//!     server.bind("127.0.0.1:8080")?.run().await?;
//!     supervisor.stop().await;
//!     Ok(())
//! }
//! ```
//!
//! Without [`Api::with_access`] every client may read and none may change anything.
//!
//! | module | contents |
//! |---|---|
//! | [`model`] | the answers, shared with the command line |
//! | [`operations`] | what operators change: checked, carried out once, and recorded |
//! | [`Router`] | the router, from the crate `quorate-router` |
//! | `api` | routes: requests in, answers out |
//! | `observer` | reads the cluster's state, at most once a second for all clients together |
//! | `overview`, `words` | turn that state into answers and sentences, without any input or output |

#![forbid(unsafe_code)]
#![deny(missing_docs, clippy::unwrap_used, clippy::expect_used, clippy::todo, clippy::dbg_macro)]

pub mod access;
mod api;
#[doc(hidden)] // Shared with the command line.
pub mod checksum;
pub mod direct;
mod explain;
pub mod model;
mod observer;
pub mod operations;
mod overview;
mod probes;
#[doc(hidden)] // For the command line.
pub mod text;
pub mod words;

pub use access::{Access, Caller, Role};
pub use api::Api;
#[doc(hidden)] // For the program's tests.
pub use api::describe;
#[doc(hidden)]
pub use quorate_router::certificate;
pub use quorate_router::{FieldPath, LocalRouter, Router, RouterOptions, RouterPort, RouterStatus};
