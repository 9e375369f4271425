//! Probes of a sidecar whose calls have one thread, which the test can occupy.

use super::{FENCE_REPORT, Settings, Sidecar};
use crate::peers::link::Stream;
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use quorate::transport::grpc::BytesCodec;
use std::{convert::Infallible, io, sync::mpsc, thread, time::Duration};
use tempfile::TempDir;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::{Builder, Runtime},
    time::timeout,
};
use tonic::{
    Request, Status,
    body::Body,
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

const HANG: Duration = Duration::from_secs(30);

struct Rig {
    sidecar: Sidecar,
    calls: Runtime,
    _probes: Runtime,
    supervisor: Runtime,
    _directory: TempDir,
}

fn runtime(name: &str) -> Runtime {
    Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build().unwrap()
}

impl Rig {
    /// Its service responds with the name of the thread that has called it.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let calls = runtime("calls");
        let probes = runtime("probes");
        let mut settings = Settings::new("g1".parse().unwrap(), directory.path().into());
        settings.probes = Some(probes.handle().clone());
        let service = tower::service_fn(async |_| {
            Ok::<_, Infallible>(Status::invalid_argument(thread::current().name().unwrap()).into_http::<Body>())
        });
        let sidecar = calls.block_on(async { Sidecar::open(settings, service, None) }).unwrap();
        Self { sidecar, calls, _probes: probes, supervisor: runtime("supervisor"), _directory: directory }
    }

    /// Returns a connection that has carried a probe.
    fn connect(&self, near: impl Stream + 'static, far: impl Stream + 'static) -> Channel {
        self.calls.spawn(self.sidecar.serve(far));
        let mut near = Some(TokioIo::new(near));
        let connector = tower::service_fn(move |_| std::future::ready(near.take().ok_or(io::Error::other("closed"))));
        let endpoint = Endpoint::from_static("http://g1");
        let client = self.supervisor.block_on(endpoint.connect_with_connector(connector)).unwrap();
        assert_eq!(self.check(&client, "", HANG), Some(Ok(())));
        client
    }

    fn connect_in_memory(&self) -> Channel {
        let (near, far) = tokio::io::duplex(1 << 16);
        self.connect(near, far)
    }

    /// `None`: the sidecar was silent. An error is the message of its status.
    fn check(&self, client: &Channel, service: &str, limit: Duration) -> Option<Result<(), String>> {
        let request = HealthCheckRequest { service: service.to_owned() };
        let response =
            self.supervisor.block_on(async { timeout(limit, HealthClient::new(client.clone()).check(request)).await });
        Some(response.ok()?.map(drop).map_err(|status| status.message().to_owned()))
    }

    /// No other task runs on the calls' thread until the result is dropped.
    fn occupy_calls(&self) -> mpsc::Sender<()> {
        let (occupied, until_occupied) = mpsc::channel();
        let (release, until_released) = mpsc::channel();
        self.calls.spawn(async move {
            occupied.send(()).unwrap();
            _ = until_released.recv();
        });
        until_occupied.recv().unwrap();
        release
    }
}

#[test]
fn a_probe_needs_no_turn_among_the_calls() {
    let rig = Rig::new();
    let client = rig.connect_in_memory();
    let _occupied = rig.occupy_calls();
    assert_eq!(rig.check(&client, "", HANG), Some(Ok(())));

    let mut fence = Grpc::new(client);
    let report = async {
        fence.ready().await.unwrap();
        fence.unary(Request::new(Bytes::new()), FENCE_REPORT.parse().unwrap(), BytesCodec).await
    };
    rig.supervisor.block_on(async { timeout(HANG, report).await }).unwrap().unwrap();
}

#[test]
fn a_sidecar_whose_threads_are_stuck_answers_no_probe() {
    let rig = Rig::new();
    let listener = rig.calls.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let near = rig.supervisor.block_on(TcpStream::connect(listener.local_addr().unwrap())).unwrap();
    let (far, _) = rig.calls.block_on(listener.accept()).unwrap();
    let client = rig.connect(near, far);

    let occupied = rig.occupy_calls();
    assert_eq!(rig.check(&client, "", Duration::from_millis(300)), None);
    drop(occupied);
    assert_eq!(rig.check(&client, "", HANG), Some(Ok(())));
}

#[test]
fn other_requests_of_a_probed_connection_run_among_the_calls() {
    let rig = Rig::new();
    let client = rig.connect_in_memory();
    let until_serving = async {
        let mut states =
            HealthClient::new(client.clone()).watch(HealthCheckRequest::default()).await.unwrap().into_inner();
        while states.message().await.unwrap().unwrap().status() != ServingStatus::Serving {}
    };
    rig.supervisor.block_on(async { timeout(HANG, until_serving).await }).unwrap();
    assert_eq!(rig.check(&client, "my.Service", HANG), Some(Err("calls".to_owned())));
}
