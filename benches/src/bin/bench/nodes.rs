//! What does a node library cost? `cargo run --profile dist -p quorate-benches -- nodes COMMAND...`
//!
//! `COMMAND` starts the example for blobs in any language, as `target/dist/blobs`. Measures writes to one node, and to three
//! that forward them to each other, all on this machine. Before that it measures a server in Rust with the same store and no library.

use futures_util::future::join_all;
use quorate_benches::{
    Result,
    sample::{Samples, machine},
};
use quorate_blobs::proto::{
    Blob, GetRequest, ListRequest, PutReply,
    blobs_client::BlobsClient,
    blobs_server::{Blobs, BlobsServer},
};
use quorate_blobs::store;
use quorate_test_rig::{Process, Site};
use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};
use tokio::time::sleep;
use tonic::{
    Request, Response, Status,
    transport::{Channel, Endpoint, Server},
};

const LENGTH: usize = 1_024;
const LASTING: Duration = Duration::from_secs(5);
const READY_WITHIN: Duration = Duration::from_secs(10);

pub(crate) fn main() -> Result<()> {
    let arguments: Vec<String> = crate::arguments().collect();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        [] => Err("usage: nodes COMMAND...".into()),
        ["plain", "--name", _, "--listen", listen, "--data", data] => runtime.block_on(plain(listen, Path::new(data))),
        command => runtime.block_on(compare(command)),
    }
}

async fn compare(command: &[&str]) -> Result<()> {
    println!("{}; {LENGTH} bytes a write; writes a second, p50 and p99 in µs", machine());
    println!("| callers | without the library | one node | three nodes |\n|---|---|---|---|");
    let own = std::env::current_exe()?;
    let plain = [own.to_str().ok_or("the path of this program is not UTF-8")?, "nodes", "plain"];
    for callers in [1, 64] {
        let mut cells = Vec::new();
        for (command, nodes) in [(&plain[..], 1), (command, 1), (command, 3)] {
            cells.push(measure(command, nodes, callers).await?);
        }
        println!("| {callers} | {} |", cells.join(" | "));
    }
    Ok(())
}

/// Starts the nodes, and writes for a while. Each caller has a repository of its own.
async fn measure(command: &[&str], nodes: usize, callers: usize) -> Result<String> {
    let [program, arguments @ ..] = command else { return Err("the command is empty".into()) };
    let site = Site::new();
    let mut addresses = Vec::new();
    for number in 1..=nodes {
        let name = format!("g{number}");
        let address = site.address(&name).to_string();
        let data = site.path(&name);
        std::fs::create_dir(&data)?;
        let mut node = Command::new(program);
        node.args(arguments)
            .args(["--name", &name, "--listen", &address, "--data"])
            .arg(data)
            .stderr(site.log_file(&name));
        site.adopt(&name, Process::spawn(&mut node).stop_on_drop());
        addresses.push((name, address));
    }
    let mut channels = Vec::new();
    for (_, address) in &addresses {
        channels.push(connect(address).await?);
    }
    let replicas: Vec<String> = addresses[1..].iter().map(|(name, address)| format!("{name}={address}")).collect();
    let (replicas, primary) = (replicas.join(","), &addresses[0].1);
    let until = Instant::now() + LASTING;
    let callers = (1..=callers).map(|repository| {
        let (mut client, replicas) = (BlobsClient::new(channels[0].clone()), &replicas);
        async move {
            let (mut samples, repository) = (Samples::default(), repository.to_string());
            while Instant::now() < until {
                let mut request = Request::new(Blob { key: "a".into(), data: vec![7; LENGTH] });
                for (key, value) in [
                    ("quorate-cluster", "bench"),
                    ("quorate-repository", &repository),
                    ("quorate-epoch", "1.1"),
                    ("quorate-primary", "g1"),
                    ("quorate-primary-address", primary),
                    ("quorate-replicas", replicas),
                    ("quorate-copies", &nodes.to_string()),
                ] {
                    request.metadata_mut().insert(key, value.parse()?);
                }
                samples.time(client.put(request)).await?;
            }
            Ok::<_, quorate_benches::Error>(samples)
        }
    });
    let mut all = Samples::default();
    for samples in join_all(callers).await {
        all.extend(samples?);
    }
    let summary = all.summary();
    let rate = summary.count as f64 / LASTING.as_secs_f64();
    Ok(format!("{rate:.0} · {:.0} · {:.0}", summary.median_us, summary.p99_us))
}

async fn connect(address: &str) -> Result<Channel> {
    let began = Instant::now();
    loop {
        match Endpoint::from_shared(format!("http://{address}"))?.connect().await {
            Ok(channel) => return Ok(channel),
            Err(error) if began.elapsed() > READY_WITHIN => return Err(error.into()),
            Err(_) => sleep(Duration::from_millis(20)).await,
        }
    }
}

/// The same store, and nothing around it.
struct Plain(store::Store);

#[tonic::async_trait]
impl Blobs for Plain {
    async fn put(&self, request: Request<Blob>) -> std::result::Result<Response<PutReply>, Status> {
        let repository = request.metadata().get("quorate-repository").and_then(|id| id.to_str().ok()?.parse().ok());
        self.0.put(repository.unwrap_or(0), request.into_inner()).await?;
        Ok(Response::new(PutReply {}))
    }

    async fn get(&self, _: Request<GetRequest>) -> std::result::Result<Response<Blob>, Status> {
        Err(Status::unimplemented("only writes are measured"))
    }

    type ListStream = tokio_stream::Empty<std::result::Result<Blob, Status>>;
    async fn list(&self, _: Request<ListRequest>) -> std::result::Result<Response<Self::ListStream>, Status> {
        Err(Status::unimplemented("only writes are measured"))
    }
}

async fn plain(listen: &str, data: &Path) -> Result<()> {
    let store = store::Store::open(&data.join("blobs")).await.map_err(|error| error.to_string())?;
    Ok(Server::builder().add_service(BlobsServer::new(Plain(store))).serve(listen.parse()?).await?)
}
