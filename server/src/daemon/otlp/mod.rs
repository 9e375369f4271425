//! Exports spans if the standard `OTEL_*` variables ask for it. A wrong variable is logged and stops nothing: platforms set them for all
//! processes of a pod.

#[cfg(feature = "otlp")]
mod exporter;

/// Stands for the exporter in a binary that has none.
#[cfg(not(feature = "otlp"))]
mod exporter {
    pub(crate) enum Exporter {}

    pub(super) fn start(_: &'static str, _: super::Protocol) -> Result<Exporter, String> {
        Err("this binary was built without `--features otlp`".to_owned())
    }
}

pub(super) use exporter::Exporter;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http,
    Grpc,
    GrpcWithTls,
}

/// `service` is the default of `OTEL_SERVICE_NAME`. The last spans are sent when the result is dropped.
pub(super) fn start(service: &'static str) -> Option<Exporter> {
    let started = wanted(|name| std::env::var(name).ok()).transpose()?.and_then(|how| exporter::start(service, how));
    started.inspect_err(|why| tracing::error!(why, "no spans are exported")).ok()
}

fn wanted(variable: impl Fn(&str) -> Option<String>) -> Result<Option<Protocol>, String> {
    let get = |name: &str| variable(name).map(|value| value.trim().to_lowercase()).filter(|value| !value.is_empty());
    // The name and the value of the variable for traces, or of that for all signals.
    let of_otlp = |key: &str| {
        let names = ["OTEL_EXPORTER_OTLP_TRACES_", "OTEL_EXPORTER_OTLP_"].map(|prefix| format!("{prefix}{key}"));
        names.into_iter().find_map(|name| get(&name).map(|value| (name, value)))
    };
    let (exporters, endpoint) = (get("OTEL_TRACES_EXPORTER"), of_otlp("ENDPOINT"));
    let is_wanted = exporters.map_or(endpoint.is_some(), |all| all.split(',').any(|one| one.trim() == "otlp"));
    if !is_wanted || get("OTEL_SDK_DISABLED").is_some_and(|value| value == "true") {
        return Ok(None);
    }
    // The library quotes the endpoint in its errors.
    if let Some((name, _)) = endpoint.as_ref().filter(|(_, url)| url.contains('@')) {
        return Err(format!("{name} must have no user or password: put credentials in OTEL_EXPORTER_OTLP_HEADERS"));
    }
    match of_otlp("PROTOCOL") {
        None => Ok(Some(Protocol::Http)),
        Some((_, value)) if value == "http/protobuf" => Ok(Some(Protocol::Http)),
        Some((_, value)) if value == "grpc" => {
            let is_plain = |url: &str| {
                let is_insecure = of_otlp("INSECURE").is_some_and(|(_, value)| value == "true");
                url.starts_with("http://") || (is_insecure && !url.starts_with("https://"))
            };
            Ok(Some(if endpoint.is_none_or(|(_, url)| is_plain(&url)) {
                Protocol::Grpc
            } else {
                Protocol::GrpcWithTls
            }))
        }
        Some((name, value)) => Err(format!("{name} {value:?} is not allowed: it must be `grpc` or `http/protobuf`")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(variables: &str) -> Result<Option<Protocol>, String> {
        let all = || variables.split(' ').filter_map(|variable| variable.split_once('='));
        let short = |name: &str| name.replace("OTEL_", "").replace("EXPORTER_OTLP_", "");
        wanted(|name| all().find(|(key, _)| *key == short(name)).map(|(_, value)| value.to_owned()))
    }

    #[test]
    fn spans_are_exported_only_where_the_variables_ask_for_it() {
        for (variables, expected) in [
            ("SERVICE_NAME=notes ENDPOINT=", None),
            ("ENDPOINT=http://c TRACES_EXPORTER=none", None),
            ("ENDPOINT=http://c SDK_DISABLED=TRUE", None),
            ("TRACES_EXPORTER=console,otlp", Some(Protocol::Http)),
            ("TRACES_ENDPOINT=http://c PROTOCOL=grpc", Some(Protocol::Grpc)),
            ("ENDPOINT=c:4317 PROTOCOL=grpc INSECURE=true", Some(Protocol::Grpc)),
            ("ENDPOINT=https://c PROTOCOL=http/json TRACES_PROTOCOL=grpc", Some(Protocol::GrpcWithTls)),
        ] {
            assert_eq!(with(variables), Ok(expected), "{variables}");
        }
    }

    #[test]
    fn a_wrong_variable_is_named_without_its_password() {
        assert!(with("ENDPOINT=http://c PROTOCOL=udp").unwrap_err().starts_with("OTEL_EXPORTER_OTLP_PROTOCOL \"udp\""));
        let why = with("ENDPOINT=http://me:hunter2@c").unwrap_err();
        assert!(why.starts_with("OTEL_EXPORTER_OTLP_ENDPOINT ") && !why.contains("hunter2"), "{why}");
    }
}
