//! `quorate dev`: a whole cluster on this machine, to watch and to break.
//!
//! It is the real thing, on loopback: processes of `quorate serve` with their routers, three sidecars with the blob service, and a client
//! that writes through the routers.

mod actions;
mod cluster;
mod control;
mod drill;
mod node;
mod plan;
mod ports;
mod program;
mod service;
mod story;
mod traffic;
mod wait;

pub(crate) use actions::Action;
pub(crate) use control::send;
pub(crate) use drill::Drill;
pub(crate) use plan::{Listener, Nodes, Plan};
pub(crate) use service::serve as serve_plain;
pub(crate) use story::tell;

use crate::cli::{Exit, print::say};
use cluster::{Cluster, ROUTER_OFFSET, START_MAX, VIRTUAL_STORAGE};
use plan::DEFAULT_PATH;
use wait::Failure;

/// The repository that the client writes to.
const PATH: &str = "group/busy.git";

/// Runs a cluster until Ctrl-C.
pub(crate) async fn run(plan: &Plan) -> Result<Exit, Failure> {
    let listener = control::listen()?;
    Cluster::run(plan, async |cluster| {
        let known = cluster.store.repositories_page(&VIRTUAL_STORAGE.parse()?, None, 1).await?;
        if known.is_some_and(|page| !page.repositories.is_empty()) {
            return Err("the database has repositories of an earlier run, whose data is gone: use an empty one".into());
        }
        say(&format!("starting three storage nodes and {} supervisors…", plan.supervisors));
        cluster.start(plan).await?;
        if plan.command.is_empty() {
            say(&format!("creating {} repositories…", plan.repositories));
            cluster.start_traffic(PATH, plan.repositories).await?;
        }
        if let Nodes::Files { start_timeout, .. } = plan.nodes {
            say(&format!("starting the program, whose output goes to {}/g*.log…", cluster.directory().display()));
            program::start(cluster, start_timeout + START_MAX).await?;
        }
        introduce(plan, cluster);
        control::serve(&listener, cluster).await
    })
    .await
}

fn introduce(plan: &Plan, cluster: &Cluster) {
    let port = plan.port.unwrap_or_default();
    // As it was started: it may not be on the PATH.
    let program = std::env::args().next().filter(|name| name.contains('/')).unwrap_or_else(|| "quorate".to_owned());
    let built_in = |text: &str| if plan.command.is_empty() { text.replace("PATH", PATH) } else { String::new() };
    let with_path = |text: &str| if cluster.has_files { text.replace("PATH", DEFAULT_PATH) } else { built_in(text) };
    let service = match plan.command.is_empty() {
        true => format!("service quorate.blobs.v1.Blobs, metadata quorate-path={PATH}"),
        false if cluster.has_files => "with your program's own clients".to_owned(),
        false => format!("with your service and the metadata {}=ANY-NAME", plan.path_key),
    };
    say(&format!("\nWatch it:  http://127.0.0.1:{port}/"));
    say(&format!("Break it:  {program} dev kill g1 · freeze g1 · slow g2 500ms · restart g1{}", built_in(" · writes")));
    say(&format!("Ask it:    export QUORATE_SERVER={}", cluster.sockets.join(",")));
    say(&format!("           {program} status · history{} · what-if g2 down", with_path(" · explain PATH")));
    if plan.listeners.iter().all(|listener| listener.name.is_some()) {
        say(&format!("Call it:   gRPC at 127.0.0.1:{}, {service}", port + ROUTER_OFFSET));
    }
    for Listener { port, name } in &plan.listeners {
        say(&format!("Call it:   {} at 127.0.0.1:{port}, {service}", name.as_deref().unwrap_or("TCP")));
    }
    if cluster.has_files {
        say(&format!("Test it:   {program} dev drill --write 'COMMAND {{key}}' --check 'COMMAND {{key}}'"));
    }
    say(&format!("Change it: {program} drain g2 · undrain g2 · balance{}", with_path(" · switchover PATH --to g3")));
    say("Ctrl-C stops and removes everything.");
}
