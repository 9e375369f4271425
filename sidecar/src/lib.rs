//! Log-based replication for an unmodified gRPC service. [`protocol`] is its state machine; no command runs it yet.

#![forbid(unsafe_code)]
#![deny(missing_docs, unreachable_pub, rustdoc::broken_intra_doc_links, clippy::unwrap_used, clippy::expect_used)]

pub mod protocol;
