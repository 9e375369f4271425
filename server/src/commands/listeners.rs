//! The flags for TCP listeners, which `quorate dev` and `quorate init` share. Both configure routers and sidecars at once.

use super::sidecar_files::{PortFlags, port_name};
use crate::dev::Listener;

#[derive(Debug, clap::Args)]
#[group(requires = "files")]
pub(super) struct ListenerFlags {
    /// The program does not speak gRPC. Routers take TCP connections for its {port} on this port
    #[arg(long, value_name = "PORT", value_parser = number)]
    tcp: Option<u16>,
    /// Routers take TCP connections for the program's {port:NAME} on this port
    #[arg(long, value_name = "NAME=PORT", value_parser = named)]
    expose: Vec<Listener>,
}

impl ListenerFlags {
    pub(super) fn listeners(&self) -> Vec<Listener> {
        let main = self.tcp.map(|port| Listener { port, name: None });
        main.into_iter().chain(self.expose.iter().cloned()).collect()
    }

    pub(super) fn of_sidecars(&self) -> PortFlags {
        let expose = self.expose.iter().filter_map(|listener| listener.name.clone()).collect();
        PortFlags { tcp: self.tcp.is_some(), expose }
    }
}

fn number(text: &str) -> Result<u16, &'static str> {
    text.parse().ok().filter(|port| *port > 0).ok_or("the port must be 1 to 65535")
}

fn named(text: &str) -> Result<Listener, &'static str> {
    let (name, port) = text.split_once('=').ok_or("it must be NAME=PORT, as ssh=2222")?;
    Ok(Listener { port: number(port)?, name: Some(port_name(name)?) })
}
