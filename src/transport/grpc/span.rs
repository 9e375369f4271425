//! The spans of routers and sidecars. They go to OpenTelemetry's global tracer, and do nothing until the program has set a propagator.

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::{
    Context, KeyValue, global,
    propagation::{Extractor, Injector},
    trace::{SpanKind, Status, TraceContextExt as _, Tracer as _},
};
use tonic::Code;

/// Ends when it is dropped. The default records nothing.
#[derive(Debug, Default)]
pub struct Span(Option<Context>);

impl Span {
    /// For a call that has arrived. Its metadata names the parent, and afterwards this span.
    pub fn server(method: &str, metadata: &mut HeaderMap) -> Self {
        Self::start(SpanKind::Server, method, metadata)
    }

    /// The same for a call that is about to be sent.
    pub fn client(method: &str, metadata: &mut HeaderMap) -> Self {
        Self::start(SpanKind::Client, method, metadata)
    }

    fn start(kind: SpanKind, method: &str, metadata: &mut HeaderMap) -> Self {
        Self(global::get_text_map_propagator(|propagator| {
            propagator.fields().next()?;
            let parent = propagator.extract_with_context(&Context::new(), &Metadata(metadata));
            let (tracer, method) = (global::tracer("quorate"), method.trim_start_matches('/').to_owned());
            let attributes = [KeyValue::new("rpc.system.name", "grpc"), KeyValue::new("rpc.method", method.clone())];
            let span = tracer.span_builder(method).with_kind(kind.clone()).with_attributes(attributes);
            let own = parent.with_span(span.start_with_context(&tracer, &parent));
            propagator.inject_context(&own, &mut Metadata(metadata));
            Some(own)
        }))
    }

    fn recording(&self) -> Option<&Context> {
        self.0.as_ref().filter(|own| own.span().is_recording())
    }

    /// Sets an attribute. No metadata of clients belongs there: it may be secret.
    pub fn set(&self, key: &'static str, value: &str) {
        self.recording().into_iter().for_each(|own| own.span().set_attribute(KeyValue::new(key, value.to_owned())));
    }

    /// Notes that an attempt was sent to this node.
    pub fn attempt(&self, node: &str) {
        let event =
            |own: &Context| own.span().add_event("attempt", vec![KeyValue::new("quorate.node", node.to_owned())]);
        self.recording().into_iter().for_each(event);
    }

    /// Ends it with a status. Codes that blame the caller, such as NOT_FOUND, are no errors.
    pub fn end(self, code: Code) {
        use Code::{Aborted, DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
        let Some(own) = self.recording() else { return };
        own.span().set_attribute(KeyValue::new("rpc.grpc.status_code", code as i64));
        if [Aborted, DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown].contains(&code) {
            own.span().set_status(Status::error(format!("{code:?}")));
        }
    }
}

struct Metadata<'a>(&'a mut HeaderMap);

impl Extractor for Metadata<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

impl Injector for Metadata<'_> {
    fn set(&mut self, key: &str, value: String) {
        // The propagator sets an empty `tracestate` where the client has sent none.
        if let (Ok(key), Ok(value)) = (HeaderName::try_from(key), HeaderValue::try_from(value))
            && !value.is_empty()
        {
            self.0.insert(key, value);
        }
    }
}
