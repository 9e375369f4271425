//! Storage nodes in this process that only respond to health checks.

use crate::Result;
use quorate_test_rig::Site;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Server, server::TcpIncoming};

/// A storage node. Dropping it closes its connections at once, like the end of its process.
pub struct Node {
    address: SocketAddr,
    runtime: Option<Runtime>,
}

impl Node {
    /// Starts a node on a free port.
    ///
    /// # Errors
    /// If there is no free port or thread.
    pub fn start() -> Result<Node> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        runtime.spawn(async move {
            let incoming = TcpIncoming::from(tokio::net::TcpListener::from_std(listener)?);
            let (_, health) = tonic_health::server::health_reporter();
            Server::builder().add_service(health).serve_with_incoming(incoming).await?;
            Ok::<(), crate::Error>(())
        });
        Ok(Node { address, runtime: Some(runtime) })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The TOML table of the virtual storage `v`, with these nodes as `g1`, `g2` and so on.
pub fn virtual_storage(site: &Site, nodes: &[Node]) -> String {
    let names: Vec<String> = (1..=nodes.len()).map(|number| format!("g{number}")).collect();
    for (name, node) in names.iter().zip(nodes) {
        site.set_address(name, node.address);
    }
    site.virtual_storage("v", &names.iter().map(String::as_str).collect::<Vec<_>>())
}
