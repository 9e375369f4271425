//! Installs OpenTelemetry's SDK, which reads all other variables itself. Its queue is bounded, and no call waits for it.

use super::Protocol;
use opentelemetry::{Key, global};
use opentelemetry_otlp::{SpanExporter, WithTonicConfig as _};
use opentelemetry_sdk::{Resource, propagation::TraceContextPropagator, trace::SdkTracerProvider};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::ClientTlsConfig;

/// How long the end of the process waits for the collector. The log's last lines need the rest of its time.
const END_MAX: Duration = Duration::from_millis(700);

pub(crate) struct Exporter {
    provider: SdkTracerProvider,
    /// Runs the gRPC connection.
    _runtime: Runtime,
}

impl Drop for Exporter {
    fn drop(&mut self) {
        _ = self.provider.shutdown_with_timeout(END_MAX);
    }
}

pub(super) fn start(service: &'static str, protocol: Protocol) -> Result<Exporter, String> {
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("quorate-otlp").enable_all().build();
    let (runtime, builder) = (runtime.map_err(|error| error.to_string())?, SpanExporter::builder());
    let exporter = match protocol {
        Protocol::Http => builder.with_http().build(),
        Protocol::Grpc => runtime.block_on(async { builder.with_tonic().build() }),
        Protocol::GrpcWithTls => {
            let tls = ClientTlsConfig::new().with_native_roots();
            runtime.block_on(async { builder.with_tonic().with_tls_config(tls).build() })
        }
    };
    let mut resource = Resource::builder().build();
    if resource.get(&Key::new("service.name")).is_none_or(|name| name.as_str().starts_with("unknown_service")) {
        resource = Resource::builder().with_service_name(service).build();
    }
    let exporter = exporter.map_err(|error| error.to_string())?;
    let provider = SdkTracerProvider::builder().with_resource(resource).with_batch_exporter(exporter).build();
    global::set_tracer_provider(provider.clone());
    global::set_text_map_propagator(TraceContextPropagator::new());
    tracing::info!(?protocol, "spans are exported");
    Ok(Exporter { provider, _runtime: runtime })
}
