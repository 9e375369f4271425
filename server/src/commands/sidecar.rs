//! `quorate sidecar`

use super::sidecar_files::{FilesFlags, PortFlags};
use crate::{
    cli::{Cli, Exit, Trouble, client::Client},
    sidecar::{self, Mode, Plan, Reexecution},
};
use quorate::{
    config::Secret,
    rules::ids::Storage,
    transport::{NodeAddress, TlsIdentity},
};
use quorate_server::model::PlacementOperation;
use quorate_sidecar::{CommandLines, ServiceLife, Settings};
use std::{
    ffi::OsString,
    net::SocketAddr,
    num::NonZeroU64,
    path::{Path, PathBuf},
    time::Duration,
};

/// Run beside a gRPC service, and replicate it. SIGTERM hands its work over
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example: quorate sidecar --name g1 --listen 10.0.0.1:2305 --node-token-file /etc/quorate/token \
                  --data /var/lib/notes/quorate --service unix:///run/notes.sock -- ./notes-server"
)]
pub(super) struct Sidecar {
    /// The node's storage name in the supervisors' configuration
    #[arg(long)]
    name: Storage,
    /// Where supervisors, routers and other sidecars connect. Beyond loopback it needs a token or mutual TLS
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Directory for the log, and with --files for the replicas. Keep it with the service's data: lose or restore both, or neither
    #[arg(long, value_name = "DIRECTORY")]
    data: PathBuf,
    /// Where the service listens: unix:///PATH or tcp://HOST:PORT. Nothing else may reach it. Required without --files
    #[arg(long, value_name = "ADDRESS", required_unless_present = "files", conflicts_with_all = ["FilesFlags", "PortFlags"])]
    service: Option<NodeAddress>,
    /// The version of the service. Replicas compare responses and data only within a version. With --files: a part of the program's fingerprint
    #[arg(long, value_name = "TEXT", value_parser = version)]
    service_version: Option<String>,
    /// Serve /livez here, by HTTP without authentication. It fails while the sidecar or its service hangs
    #[arg(long, value_name = "IP:PORT")]
    probes: Option<SocketAddr>,
    /// Write log lines as JSON
    #[arg(long)]
    json_log: bool,
    /// The service, if the sidecar is to start it. They end together. With --files: the program
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// File with the token of all supervisors and sidecars. Of several lines the first is sent, and all are accepted
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    node_token_file: Option<PathBuf>,
    /// PEM file with the node's certificate, which it also shows to other sidecars
    #[arg(long, value_name = "FILE", requires = "tls_key", help_heading = "Security")]
    tls_certificate: Option<PathBuf>,
    /// PEM file with its key
    #[arg(long, value_name = "FILE", requires = "tls_certificate", help_heading = "Security")]
    tls_key: Option<PathBuf>,
    /// PEM file with the CAs of supervisors and sidecars. Every caller then needs a certificate (mutual TLS)
    #[arg(long, value_name = "FILE", requires = "tls_certificate", help_heading = "Security")]
    tls_ca: Option<PathBuf>,
    /// File with the `authorization` for snapshot methods, and for writes on replicas instead of the client's
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    authorization_file: Option<PathBuf>,
    /// Metadata that identifies a caller, if its key does not look like that of a credential. A request id counts for one caller only
    #[arg(long, value_name = "KEY", help_heading = "Security")]
    caller_key: Vec<hyper::header::HeaderName>,
    #[command(flatten)]
    files: FilesFlags,
    #[command(flatten)]
    ports: PortFlags,
    #[command(flatten)]
    snapshots: SnapshotCommands,
    #[command(flatten)]
    join: Join,
    /// A method whose responses may differ between replicas, as /package.Service/Method
    #[arg(long, value_name = "METHOD", value_parser = method, help_heading = "Tuning", conflicts_with = "files")]
    volatile: Vec<String>,
    /// A part of the message with which the service sheds load. A RESOURCE_EXHAUSTED with it had no effect, and costs no snapshot
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new(), help_heading = "Tuning", conflicts_with = "files")]
    refusal: Option<String>,
    /// How long the log is kept. A replica that is down for longer needs snapshots
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = time, help_heading = "Tuning")]
    log_age: Duration,
    /// The size of the log, beyond which its oldest entries go. They go earlier on a disk with little room
    #[arg(long, value_name = "MIB", default_value = "4096", value_parser = mebibytes, help_heading = "Tuning")]
    log_size: NonZeroU64,
    /// If a small write to --data takes longer, the node is down until it ends. Less than 1s counts as 1s
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = time, help_heading = "Tuning")]
    disk_timeout: Duration,
    /// The largest request of a write, and its largest response
    #[arg(long, value_name = "MIB", default_value = "1024", value_parser = mebibytes, help_heading = "Tuning", conflicts_with = "files")]
    write_size: NonZeroU64,
    /// The deadline of each write at the service. If one takes longer, the node is down, and a service that the sidecar has started is killed
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = time, help_heading = "Tuning")]
    write_timeout: Duration,
    /// The longest pause within the request stream of a write
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = time, help_heading = "Tuning")]
    upload_timeout: Duration,
    /// The transfer of a snapshot breaks off after this time
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = time, help_heading = "Tuning")]
    import_timeout: Duration,
    /// An export is given up if it sends nothing for this time. Writes pause until its first byte
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = time, help_heading = "Tuning")]
    export_timeout: Duration,
    /// The rate per second of all snapshots that this node sends, and that of its replay to replicas out of sync
    #[arg(long, value_name = "MIB", default_value = "100", value_parser = mebibytes, help_heading = "Tuning")]
    snapshot_rate: NonZeroU64,
    /// How often repositories in use are verified, which pauses their writes. With --files: how often each replica is scrubbed. 0s: never
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = humantime::parse_duration, help_heading = "Tuning")]
    verify_every: Duration,
    /// How long a digest may take when replicas are compared after a write, which pauses the next one. 0s: no such samples
    #[arg(long, value_name = "DURATION", default_value = "500ms", value_parser = short_time, help_heading = "Tuning")]
    sample_timeout: Duration,
    /// How long a handler may run after its call has broken off. Its replica is repaired then, or when the service has restarted
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = short_time, help_heading = "Tuning", conflicts_with = "files")]
    handler_timeout: Duration,
    /// The size of all exports that are kept of outvoted primaries
    #[arg(long, value_name = "MIB", default_value = "1024", value_parser = mebibytes, help_heading = "Tuning")]
    outvoted_size: NonZeroU64,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Joining")]
struct Join {
    /// Add this node to the cluster at --server, as `quorate add-node` does. --token-file needs the role `admin`
    #[arg(long)]
    join: bool,
    /// The address under which others reach it. Default: that of --listen
    #[arg(long, value_name = "ADDRESS", requires = "join")]
    advertise: Option<NodeAddress>,
    /// Its rack or site
    #[arg(long, requires = "join")]
    zone: Option<String>,
    /// Its virtual storage, if there are several
    #[arg(long, value_name = "NAME", requires = "join")]
    virtual_storage: Option<String>,
}

impl Join {
    /// `None` without `--join`.
    fn operation(
        self,
        name: &Storage,
        listen: SocketAddr,
        has_tls: bool,
    ) -> Result<Option<PlacementOperation>, Trouble> {
        let Self { join: true, advertise, zone, virtual_storage } = self else { return Ok(None) };
        if advertise.is_none() && (listen.ip().is_unspecified() || listen.port() == 0) {
            return Err(Trouble::new(
                Exit::Usage,
                format!("--listen {listen} is no address for others: --join needs --advertise"),
            ));
        }
        let address = advertise
            .map_or_else(|| format!("{}://{listen}", if has_tls { "tls" } else { "tcp" }), |given| given.to_string());
        Ok(Some(PlacementOperation::AddNode { node: name.to_string(), virtual_storage, address, zone }))
    }
}

/// Each is split into words as by a shell, which is not involved.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Snapshots by commands, which find the repository in $QUORATE_PATH")]
pub(crate) struct SnapshotCommands {
    /// Writes the repository to its standard output
    #[arg(long, value_name = "COMMAND", requires_all = ["import", "remove"], value_parser = command_line)]
    export: Option<String>,
    /// Replaces the repository by its standard input, in one step
    #[arg(long, value_name = "COMMAND", requires = "export", value_parser = command_line)]
    import: Option<String>,
    /// Deletes the repository, if it exists
    #[arg(long, value_name = "COMMAND", requires = "export", value_parser = command_line)]
    remove: Option<String>,
    /// Writes anything that is equal exactly if the data is
    #[arg(long, value_name = "COMMAND", requires = "export", value_parser = command_line)]
    digest: Option<String>,
    /// Writes a line for each repository: its bytes, a tab, and its path
    #[arg(long, value_name = "COMMAND", requires = "export", value_parser = command_line)]
    sizes: Option<String>,
    /// Writes the `quorate-position` that the last write has stored, or nothing
    #[arg(long, value_name = "COMMAND", requires = "export", value_parser = command_line)]
    position: Option<String>,
}

impl SnapshotCommands {
    /// As they were given.
    pub(crate) fn arguments(self) -> Vec<String> {
        let all = [
            ("export", self.export),
            ("import", self.import),
            ("remove", self.remove),
            ("digest", self.digest),
            ("sizes", self.sizes),
            ("position", self.position),
        ];
        all.into_iter().filter_map(|(flag, line)| Some(format!("--{flag}={}", line?))).collect()
    }

    fn lines(self) -> Option<CommandLines> {
        let Self { export, import, remove, digest, sizes, .. } = self;
        export.is_some().then(|| CommandLines {
            export: words(export),
            import: words(import),
            remove: words(remove),
            digest: words(digest),
            sizes: words(sizes),
        })
    }
}

pub(super) fn words(line: Option<String>) -> Vec<OsString> {
    line.iter().flat_map(|line| shlex::Shlex::new(line)).map(Into::into).collect()
}

pub(super) fn command_line(text: &str) -> Result<String, &'static str> {
    let words = shlex::split(text).filter(|words| !words.is_empty());
    words.map(|_| text.to_owned()).ok_or("it must be a program with its arguments, and all quotes must be closed")
}

fn version(text: &str) -> Result<String, &'static str> {
    let is_allowed = (1..=400).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
    is_allowed.then(|| text.to_owned()).ok_or("it must be 1 to 400 ASCII characters without spaces")
}

fn method(text: &str) -> Result<String, &'static str> {
    let is_method = text.strip_prefix('/').is_some_and(|rest| rest.contains('/') && !rest.contains('*'));
    is_method.then(|| text.to_owned()).ok_or("it must be /package.Service/Method")
}

pub(super) fn time(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);
    humantime::parse_duration(text).ok().filter(|time| allowed.contains(time)).ok_or("it must be 1s to 365d")
}

fn short_time(text: &str) -> Result<Duration, &'static str> {
    humantime::parse_duration(text).ok().filter(|time| *time <= Duration::from_secs(3_600)).ok_or("it must be 0s to 1h")
}

fn mebibytes(text: &str) -> Result<NonZeroU64, &'static str> {
    let bytes = text.parse::<u32>().ok().and_then(|mebibytes| NonZeroU64::new(u64::from(mebibytes) << 20));
    bytes.ok_or("it must be a whole number of MiB, at least 1")
}

fn secret(flag: &str, file: &Path) -> Result<Secret, Trouble> {
    Secret::from_file(file).map_err(|why| Trouble::new(Exit::Usage, format!("--{flag} {}: {why}", file.display())))
}

impl Sidecar {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        if !self.listen.ip().is_loopback() && self.node_token_file.is_none() && self.tls_ca.is_none() {
            let why = "is not allowed without authentication: add --node-token-file or --tls-ca, or use 127.0.0.1";
            return Err(Trouble::new(Exit::Usage, format!("--listen {} {why}", self.listen)));
        }
        let join = self.join.operation(&self.name, self.listen, self.tls_certificate.is_some())?;
        let join = join.map(|operation| Ok::<_, Trouble>((Client::new(&cli.connection)?, operation))).transpose()?;
        let mut settings = Settings::new(self.name, self.data);
        settings.token = self.node_token_file.map(|file| secret("node-token-file", &file)).transpose()?;
        settings.dial.tls_ca = self.tls_ca;
        settings.dial.tls_identity =
            self.tls_certificate.zip(self.tls_key).map(|(certificate, key)| TlsIdentity { certificate, key });
        settings.upload_timeout = self.upload_timeout;
        let options = &mut settings.options;
        options.authorization_file =
            self.authorization_file.map(|file| secret("authorization-file", &file)).transpose()?;
        options.refusal = self.refusal;
        // With --files the engine's service is the image.
        let of_service = self.service_version.as_deref().filter(|_| self.service.is_some());
        options.service_version = of_service.and_then(|version| version.parse().ok());
        options.volatile_methods = self.volatile.into_iter().collect();
        (options.log_age_max, options.log_bytes_max) = (self.log_age, self.log_size.get());
        (options.write_bytes_max, options.write_timeout) = (self.write_size.get(), self.write_timeout);
        (options.import_timeout, options.snapshot_bytes_per_second) = (self.import_timeout, self.snapshot_rate);
        options.verify_interval = Some(self.verify_every).filter(|interval| !interval.is_zero());
        options.caller_keys = self.caller_key.iter().map(ToString::to_string).collect();
        options.export_timeout = self.export_timeout;
        options.disk_timeout = self.disk_timeout;
        options.sample_timeout = self.sample_timeout;
        options.handler_timeout = self.handler_timeout;
        options.outvoted_bytes_max = self.outvoted_size.get();
        options.service_life = if self.command.is_empty() { ServiceLife::Independent } else { ServiceLife::Managed };
        let mode = match self.service {
            Some(service) => Mode::Reexecution(Reexecution {
                service,
                position: words(self.snapshots.position.clone()),
                snapshots: self.snapshots.lines(),
                command: self.command,
            }),
            None => self.files.mode(&self.ports, self.command, self.service_version)?,
        };
        sidecar::run(Plan { settings, listen: self.listen, probes: self.probes, mode, json_log: self.json_log, join })
    }
}
