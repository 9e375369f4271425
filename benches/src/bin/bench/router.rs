//! What does the router cost? `cargo run --profile dist -p quorate-benches -- router target/dist/quorate [SECONDS]`
//!
//! Starts three storage nodes that do nothing but answer, `quorate serve` with its router and SQLite, and nginx with `grpc_pass`, all on
//! this machine. The same client then calls a node directly, through nginx, and through the router, in turns of a second. Only the router
//! waits until the database has acknowledged a write.

use futures_util::future::join_all;
use http::uri::PathAndQuery;
use quorate::transport::grpc::BytesCodec;
use quorate_benches::{
    Result,
    sample::{Samples, machine},
};
use quorate_test_rig::{Process, Site, use_binary};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs,
    future::Future,
    net::Ipv4Addr,
    path::Path,
    pin::Pin,
    process::Command,
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tonic::{
    Request, Response, Status,
    body::Body,
    client::Grpc,
    codegen::Bytes,
    server::{self, NamedService},
    transport::{Channel, Endpoint, Server},
};

const PATH: &str = "tenant-7";
/// Callers, and the connections that they share.
const CALLERS: [(usize, usize); 3] = [(1, 1), (64, 4), (1_000, 8)];
/// Length of a written and of a read message.
const LENGTH: usize = 1_024;

pub(crate) fn main() -> Result<()> {
    let arguments: Vec<String> = crate::arguments().collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["node", port] => runtime.block_on(node(port.parse()?)),
        [program] => runtime.block_on(compare(program, 3)),
        [program, seconds] => runtime.block_on(compare(program, seconds.parse()?)),
        _ => Err("usage: router PROGRAM [SECONDS]".into()),
    }
}

async fn compare(program: &str, seconds: usize) -> Result<()> {
    use_binary(program);
    let site = Site::new();
    let port = |name| site.address(name).port();
    let nodes = ["g1", "g2", "g3"];
    for node in nodes {
        site.start(node, Command::new(std::env::current_exe()?).args(["router", "node", &port(node).to_string()]));
    }
    let router = format!("router.listen = '{}'\nrouter.create = true\n", site.address("s1"));
    site.configure_with("s1", None, &(router + &site.virtual_storage("v", &nodes)));
    site.supervisor("s1");
    site.adopt("nginx", start_nginx(&site.path(""), port("g1"), port("nginx"))?);

    println!("{}; {LENGTH} bytes a message; each cell: calls a second, p50 and p99 in µs", machine());
    println!("| calls | callers | direct | nginx | router |\n|---|---|---|---|---|");
    let targets = [("direct", port("g1")), ("nginx", port("nginx")), ("router", port("s1"))];
    for (method, kind) in [("Get", "reads"), ("Put", "writes")] {
        for (callers, connections) in CALLERS {
            let mut found: BTreeMap<&str, (usize, Samples)> = BTreeMap::new();
            for _ in 0..seconds {
                for (name, port) in targets {
                    let (count, samples) = found.entry(name).or_default();
                    let channels = join_all((0..connections).map(|_| connect(port))).await;
                    let channels = channels.into_iter().collect::<Result<Vec<_>>>()?;
                    *count += load(&channels, callers, method, samples).await?;
                }
            }
            let cell = |name: &str| {
                let (count, samples) = &found[name];
                let summary = samples.summary();
                format!("{} · {:.0} · {:.0}", count / seconds, summary.median_us, summary.p99_us)
            };
            println!("| {kind} | {callers} | {} | {} | {} |", cell("direct"), cell("nginx"), cell("router"));
        }
    }
    Ok(())
}

fn start_nginx(folder: &Path, node: u16, port: u16) -> Result<Process> {
    let file = folder.join("nginx.conf");
    let at = folder.display();
    let configuration = format!(
        "daemon off; worker_processes auto; pid {at}/nginx.pid; error_log {at}/nginx.log;\nevents {{ worker_connections 8192; }}\n\
         http {{ access_log off; client_body_temp_path {at}; proxy_temp_path {at}; fastcgi_temp_path {at}; uwsgi_temp_path {at};\n\
         scgi_temp_path {at}; http2_max_concurrent_streams 4096; keepalive_requests 1000000000;\n\
         upstream node {{ server 127.0.0.1:{node}; keepalive 1024; keepalive_requests 1000000000; }}\n\
         server {{ listen 127.0.0.1:{port} http2; location / {{ grpc_pass grpc://node; }} }} }}\n"
    );
    fs::write(&file, configuration)?;
    Ok(Process::spawn(Command::new("nginx").arg("-p").arg(folder).arg("-c").arg(file)).stop_on_drop())
}

async fn connect(port: u16) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?;
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        match endpoint.connect().await {
            Ok(channel) => {
                if call(&channel, "Get", &mut Samples::default()).await.is_ok() || Instant::now() > deadline {
                    return Ok(channel);
                }
                // The first write creates the repository.
                let _ = call(&channel, "Put", &mut Samples::default()).await;
            }
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            Err(_) => {}
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Calls without pause for a second.
async fn load(channels: &[Channel], callers: usize, method: &'static str, samples: &mut Samples) -> Result<usize> {
    let end = Instant::now() + Duration::from_secs(1);
    let each = (0..callers).zip(channels.iter().cycle()).map(async |(_, channel)| {
        let (mut own, mut count) = (Samples::default(), 0);
        while Instant::now() < end {
            call(channel, method, &mut own).await?;
            count += 1;
        }
        Ok::<_, Status>((own, count))
    });
    let mut total = 0;
    for done in join_all(each).await {
        let (own, count) = done?;
        samples.extend(own);
        total += count;
    }
    Ok(total)
}

async fn call(channel: &Channel, method: &'static str, samples: &mut Samples) -> std::result::Result<(), Status> {
    let mut request = Request::new(Bytes::from_static(&[7; LENGTH]));
    request.metadata_mut().insert("quorate-path", PATH.parse().map_err(|_| Status::internal("no metadata"))?);
    let path = if method == "Get" { "/test.Blobs/Get" } else { "/test.Blobs/Put" };
    let mut client = Grpc::new(channel.clone());
    samples
        .time(async {
            client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            client.unary(request, PathAndQuery::from_static(path), BytesCodec).await
        })
        .await?;
    Ok(())
}

/// A node that answers each call at once, and says that all replicas have each write.
async fn node(port: u16) -> Result<()> {
    let (_, health) = tonic_health::server::health_reporter();
    let server = Server::builder().tcp_nodelay(true).add_service(health).add_service(Blobs);
    Ok(server.serve((Ipv4Addr::LOCALHOST, port).into()).await?)
}

#[derive(Clone, Copy)]
struct Blobs;

impl NamedService for Blobs {
    const NAME: &'static str = "test.Blobs";
}

impl tower::Service<http::Request<Body>> for Blobs {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = std::result::Result<http::Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::result::Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }
    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let answer = tower::service_fn(async |request: Request<Bytes>| {
            let mut answer = Response::new(request.into_inner());
            answer
                .metadata_mut()
                .insert("quorate-applied", "g1,g2,g3".parse().map_err(|_| Status::internal("metadata"))?);
            Ok::<_, Status>(answer)
        });
        Box::pin(async move { Ok(server::Grpc::new(BytesCodec).unary(answer, request).await) })
    }
}
