//! Where log lines go: standard error, which systemd and containers collect.
//!
//! A thread of its own writes them, because the reader of a pipe may hang. Lines that it cannot take are dropped and
//! counted, and the supervisor goes on.

use super::{otlp, settings::LogFormat};
use quorate_server::text::{plain, plain_json};
use std::{
    io::{self, Write},
    panic,
    sync::mpsc,
    thread,
    time::Duration,
};
use tokio::time::interval;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::{
    Layer,
    filter::{LevelFilter, Targets},
    fmt,
    layer::SubscriberExt,
    util::SubscriberInitExt,
};

/// Maximum number of lines that wait for the reader.
const WAITING_MAX: usize = 10_000;
/// How long the end of the process waits for the reader.
const END_MAX: Duration = Duration::from_secs(1);
/// Time between two reports of dropped lines.
const REPORT_EVERY: Duration = Duration::from_secs(10);

pub(crate) struct Log {
    lines: NonBlocking,
    writer: WorkerGuard,
    spans: Option<otlp::Exporter>,
}

/// Starts the log, and the export of spans under this name. `RUST_LOG` selects other levels than INFO.
pub(crate) fn start(format: LogFormat, service: &'static str) -> Log {
    let filter = std::env::var("RUST_LOG").ok().and_then(|levels| levels.parse::<Targets>().ok());
    let filter = filter.unwrap_or_else(|| {
        Targets::new().with_default(LevelFilter::INFO).with_target("actix_server", LevelFilter::WARN)
    });
    // Its debug lines can have the collector's credentials.
    let filter = filter.with_target("opentelemetry", LevelFilter::WARN);
    let (lines, writer) = NonBlockingBuilder::default()
        .buffered_lines_limit(WAITING_MAX)
        .thread_name("quorate-log")
        .finish(PlainLines { is_json: format == LogFormat::Json });
    let layer = fmt::layer().with_writer(lines.clone()).with_ansi(false);
    // The journal has a time of its own for each line.
    let is_journal = std::env::var_os("JOURNAL_STREAM").is_some();
    let layer = match format {
        LogFormat::Json => layer.json().boxed(),
        LogFormat::Text if is_journal => layer.without_time().boxed(),
        LogFormat::Text => layer.boxed(),
    };
    tracing_subscriber::registry().with(layer.with_filter(filter)).init();
    // The usual hook would wait for the reader.
    panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
    quorate::config::log_suspect_token_lines();
    Log { lines, writer, spans: otlp::start(service) }
}

impl Log {
    /// Writes a line that is no log line.
    pub(crate) fn say(&self, text: &str) {
        let _ = self.lines.clone().write_all(format!("{text}\n").as_bytes());
    }

    /// Reports dropped lines as soon as new ones are read.
    pub(crate) fn report_dropped(&self) -> impl Future<Output = ()> + use<> {
        let dropped: ErrorCounter = self.lines.error_counter();
        async move {
            let (mut due, mut reported) = (interval(REPORT_EVERY), 0);
            loop {
                due.tick().await;
                let now = dropped.dropped_lines();
                if now > reported {
                    tracing::warn!(lines = now - reported, "log lines were dropped, because nobody read them in time");
                    reported = now;
                }
            }
        }
    }

    /// Waits until the last lines are written, if they are read.
    pub(crate) fn end(self) {
        let (done, ended) = mpsc::channel::<()>();
        thread::spawn(move || {
            drop((self.spans, self.writer));
            drop(done);
        });
        let _ = ended.recv_timeout(END_MAX);
    }
}

/// Standard error, with one line for each message and without control characters.
struct PlainLines {
    is_json: bool,
}

impl Write for PlainLines {
    /// Gets one message at a time.
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(message);
        let line = text.trim_end_matches('\n');
        let line = if self.is_json { plain_json(line.to_owned()) } else { plain(line) };
        io::stderr().write_all((line + "\n").as_bytes())?;
        Ok(message.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
