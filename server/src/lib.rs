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
//! Each module uses only those in the rows below its own. [`Router`] is from the crate `quorate-router`.
//!
//! | module | contents |
//! |---|---|
//! | `api` | routes and their handlers |
//! | [`operations`] | what operators change: checked, carried out once, and recorded |
//! | `observer`, `trends` | reads the cluster's state, at most once a second for all clients together; follows calls, rebuilds and sizes |
//! | `overview` | turns that state into responses and sentences, without any input or output |
//! | `facts`, `history`, `target` | that state as values; recorded operations; the repository or node of a request |
//! | `refusal` | errors with their HTTP status |
//! | [`model`] | requests and responses, shared with the CLI |

#![forbid(unsafe_code)]
#![deny(missing_docs, clippy::unwrap_used, clippy::expect_used, clippy::todo, clippy::dbg_macro)]

pub mod access;
mod api;
#[doc(hidden)] // Shared with the command line.
pub mod checksum;
pub mod direct;
mod explain;
mod facts;
mod history;
pub mod model;
mod observer;
pub mod operations;
mod overview;
mod probes;
mod refusal;
mod response;
mod target;
#[doc(hidden)] // For the command line.
pub mod text;
mod trends;
pub mod words;

pub use access::{Access, Caller, Role};
pub use api::Api;
#[doc(hidden)] // For the program's tests.
pub use api::describe;
#[doc(hidden)]
pub use quorate_router::certificate;
pub use quorate_router::{FieldPath, LocalRouter, Router, RouterOptions, RouterPort, RouterStatus};
