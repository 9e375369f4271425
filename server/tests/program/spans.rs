//! The spans that routers and sidecars send to a collector.

use crate::sidecars::{Client, PATH};
use actix_web::{App, HttpServer, web};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::{KeyValue, any_value::Value},
    trace::v1::Span,
};
use prost::Message as _;
use quorate_test_rig::{Cluster, until};
use std::{
    net::TcpListener,
    sync::{Arc, Mutex},
};
use tokio::runtime::Runtime;
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

const PARENT: (&str, &str) = ("traceparent", "00-07070707070707070707070707070707-0909090909090909-01");

/// The spans of the trace of [`PARENT`], each with the name of its service.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<(String, Span)>>>);

fn text(attributes: &[KeyValue], key: &str) -> String {
    let found = attributes.iter().find(|one| one.key == key).and_then(|one| one.value.clone()?.value);
    if let Some(Value::StringValue(text)) = found { text } else { String::new() }
}

impl Collector {
    fn take(&self, export: ExportTraceServiceRequest) {
        for of in export.resource_spans {
            let service = text(&of.resource.unwrap().attributes, "service.name");
            let spans = of.scope_spans.into_iter().flat_map(|of| of.spans).filter(|span| span.trace_id == [7; 16]);
            self.0.lock().unwrap().extend(spans.map(|span| (service.clone(), span)));
        }
    }

    fn children(&self, service: &str, parent: &[u8]) -> Vec<Span> {
        let all = self.0.lock().unwrap();
        all.iter().filter(|(of, span)| of == service && span.parent_span_id == parent).map(|of| of.1.clone()).collect()
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.take(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn cluster(protocol: &str, collector: &TcpListener) -> Cluster {
    let endpoint = format!("http://{}", collector.local_addr().unwrap());
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol),
        ("OTEL_BSP_SCHEDULE_DELAY", "50"),
        ("NO_PROXY", "127.0.0.1"),
    ];
    Cluster::empty(&variables, &["--supervisors=1"])
}

fn assert_a_write_is_traced_to_every_replica(cluster: &Cluster, collector: &Collector) {
    let client = Client::of(cluster, 0);
    client.put("first", &[]).unwrap();
    until("all are in sync", || cluster.ask(&["explain", PATH]).1.contains("Copies: 3 of 3"));
    client.put("traced", &[PARENT, ("authorization", "hunter2")]).unwrap();
    let routed = || collector.children("quorate-router", &[9; 8]);
    let below = |spans: Vec<Span>| -> Vec<_> {
        spans.iter().flat_map(|span| collector.children("quorate-sidecar", &span.span_id)).collect()
    };
    until("each node has reported", || below(below(routed())).len() == 3);
    for (key, expected) in [("quorate.node", ["g1", "g2", "g3"]), ("quorate.role", ["primary", "replica", "replica"])] {
        let mut found: Vec<_> = below(below(routed())).iter().map(|span| text(&span.attributes, key)).collect();
        found.sort();
        assert_eq!(found, expected);
    }
    let [routed] = &routed()[..] else { panic!("one call has one span") };
    assert_eq!(routed.name, "quorate.blobs.v1.Blobs/Put");
    assert_eq!(text(&routed.attributes, "quorate.repository"), PATH);
    assert!(!format!("{:?}", collector.0).contains("hunter2"));
}

#[test]
fn a_write_is_traced_to_every_replica_by_grpc() {
    let (listener, collector, runtime) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), Collector::default(), Runtime::new().unwrap());
    let (cluster, service) = (cluster("grpc", &listener), TraceServiceServer::new(collector.clone()));
    listener.set_nonblocking(true).unwrap();
    runtime.spawn(async {
        let incoming = TcpIncoming::from(tokio::net::TcpListener::from_std(listener).unwrap());
        Server::builder().serve_with_incoming(service, incoming).await
    });
    assert_a_write_is_traced_to_every_replica(&cluster, &collector);
}

#[test]
fn a_write_is_traced_to_every_replica_by_http() {
    let (listener, collector) = (TcpListener::bind("127.0.0.1:0").unwrap(), Collector::default());
    let (cluster, data) = (cluster("http/protobuf", &listener), web::Data::new(collector.clone()));
    let export = async |collector: web::Data<Collector>, body: web::Bytes| {
        collector.take(ExportTraceServiceRequest::decode(body).unwrap());
        ""
    };
    std::thread::spawn(move || {
        let app = move || App::new().app_data(data.clone()).route("/v1/traces", web::post().to(export));
        let server = HttpServer::new(app).workers(1).disable_signals().listen(listener).unwrap();
        actix_web::rt::System::new().block_on(server.run())
    });
    assert_a_write_is_traced_to_every_replica(&cluster, &collector);
}

#[test]
fn a_collector_that_never_responds_fails_no_call() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = cluster("http/protobuf", &silent);
    let client = Client::of(&cluster, 0);
    (0..100).for_each(|key| client.put(&key.to_string(), &[PARENT]).unwrap());
}
