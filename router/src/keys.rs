//! The keys of `[router]` and `[[router.tcp]]`.

use crate::{listener::ListenerOptions, options::RouterOptions};
use quorate::config::sections::{
    FOREVER, Key, Section,
    Slot::{File, Flag, MaybeNumber, Number, Other, Text, Time},
    Value, parse_into,
};
use quorate::rules::ids::{RelativePath, VirtualStorage};
use std::net::SocketAddr;

type RouterKey = Key<RouterOptions>;
type ListenerKey = Key<ListenerOptions>;

const METHODS: &str = "a list of methods such as \"/package.Service/Method\", with * for any text";

fn add_methods(methods: &mut Vec<String>, value: &Value) -> Option<()> {
    let listed: Option<Vec<_>> = value.as_array()?.iter().map(|method| method.as_str().map(str::to_owned)).collect();
    methods.extend(listed?);
    Some(())
}

/// A later check would name the field, which has the key's old spelling.
fn add_idempotent(to: &mut RouterOptions, value: &Value) -> Option<()> {
    let is_method = |method: &Value| method.as_str().is_some_and(|method| method.starts_with('/'));
    value.as_array()?.iter().all(is_method).then(|| add_methods(&mut to.repeatable, value))?
}

/// The table `[router]` of the daemon's configuration.
pub const SECTION: Section<RouterOptions> = Section { name: "router", keys: KEYS };

const KEYS: &[RouterKey] = &[
    RouterKey::new(
        "listen",
        Other("IP:PORT", |to, value| parse_into::<SocketAddr, _>(&mut to.listen, value), |of| of.listen.to_string()),
        "Address for gRPC clients. Beyond loopback it needs TLS, or `plaintext`.",
    ),
    RouterKey::new(
        "tls_certificate",
        File(|of| &mut of.tls_certificate),
        "PEM file with the router's certificate chain. A renewed file is used without a restart.",
    ),
    RouterKey::new("tls_key", File(|of| &mut of.tls_key), "PEM file with the private key of `tls_certificate`."),
    RouterKey::new(
        "tls_client_ca",
        File(|of| &mut of.tls_client_ca),
        "PEM file with CAs. If set, clients need a certificate that one of them has signed (mutual TLS).",
    ),
    RouterKey::new(
        "plaintext",
        Flag(|of| &mut of.plaintext),
        "Allows remote clients without TLS. Set it only if something else secures the network, such as a service mesh.",
    ),
    RouterKey::new(
        "path_key",
        Other("a metadata key", |to, value| parse_into::<String, _>(&mut to.path_key, value), |of| of.path_key.clone()),
        "Metadata key that names a call's repository. Change it if your clients already send such a key.",
    ),
    RouterKey::new(
        "field",
        Other(
            "a field number such as 1, or nested ones such as \"1.3\"",
            |to, value| value.clone().try_into().ok().map(|field| to.field = Some(field)),
            |_| String::new(),
        ),
        "Protobuf field of the first request message that names the repository, for calls without the metadata key.",
    ),
    RouterKey::new(
        "default_path",
        Other("a repository's path", |to, value| value.as_str()?.parse().ok().map(|path| to.default_path = Some(path)), |_| String::new()),
        "The repository of calls that name none. Set it for clients that know nothing of repositories.",
    ),
    RouterKey::new(
        "create",
        Flag(|of| &mut of.create),
        "Whether the first write creates an unknown repository. If the service rejects that write, the repository stays with \
         sidecars, and is removed again with the node libraries.",
    ),
    RouterKey::new(
        "create_unsafe_paths",
        Flag(|of| &mut of.create_unsafe_paths),
        "Whether `create` accepts paths such as `../x`, `/x` and `-rf` where sidecars have snapshot commands. Set it only if \
         no command makes a file name or an argument of the path.",
    ),
    RouterKey::new(
        "reads",
        Other(METHODS, |to, value| add_methods(&mut to.reads, value), |_| String::new()),
        "Methods that only read, whatever their name.",
    ),
    RouterKey::new(
        "writes",
        Other(METHODS, |to, value| add_methods(&mut to.writes, value), |_| String::new()),
        "Methods that write, whatever their name. Takes precedence over `reads`.",
    ),
    RouterKey::new(
        "guess_reads",
        Flag(|of| &mut of.guess_reads),
        "Whether unlisted methods are classified by name: `Get…`, `List…` and the like are reads, but not `GetOrCreate`. With `false` they \
         are all writes, as they always are for sidecars with `--files`. Turn it off once `reads` is complete.",
    ),
    RouterKey::new(
        "idempotent",
        Other(METHODS, add_idempotent, |_| String::new()),
        "Unary writes that may be applied twice. The router retries them when their outcome is unknown, so failovers do not fail them. \
         Not needed with sidecars, which apply a retried write once.",
    ),
    RouterKey::new(
        "repeatable",
        Other(METHODS, |to, value| add_methods(&mut to.repeatable, value), |_| String::new()),
        "Another name for `idempotent`.",
    ),
    RouterKey::new(
        "copies",
        MaybeNumber(|of| &mut of.copies, 1, 1_000),
        "The write quorum: how many in-sync replicas must apply a write. Below a majority, the loss of a minority of the nodes can lose \
         acknowledged writes.",
    )
    .default_text("a majority"),
    RouterKey::new(
        "hold",
        Time(|of| &mut of.hold, 0, FOREVER),
        "How long a call waits for a node that can serve it, as during a failover. Lower it if clients should fail fast. It does not end \
         a call that has reached a primary, so clients also need deadlines.",
    ),
    RouterKey::new(
        "stale_reads",
        Flag(|of| &mut of.stale_reads),
        "Whether reads are served from the cache while this router cannot reach the database. They carry the trailer `quorate-stale`. With \
         `false` they wait for `hold` and fail. With sidecars it applies only to `quorate-read: replica`.",
    ),
    RouterKey::new(
        "replace_failing_primary",
        Flag(|of| &mut of.replace_failing_primary),
        "Whether a primary is replaced when its writes fail although it passes its health checks (a gray failure).",
    ),
    RouterKey::new(
        "threads",
        Other(
            "a whole number, at least 1",
            |to, value| {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                text.trim().parse().ok().map(|threads| to.threads = Some(threads))
            },
            |_| String::new(),
        ),
        "Number of threads. Lower it to leave cores to other processes.",
    )
    .default_text("one per core"),
];

/// The tables `[[router.tcp]]`.
pub const TCP: Section<ListenerOptions> = Section { name: "router.tcp", keys: TCP_KEYS };

const TCP_KEYS: &[ListenerKey] = &[
    ListenerKey::new(
        "listen",
        Other("IP:PORT", |to, value| parse_into::<SocketAddr, _>(&mut to.listen, value), |_| String::new()),
        "Address whose TCP connections go to a program behind `--files`. Beyond loopback it needs client certificates, or \
         `program_authenticates`.",
    )
    .default_text("required"),
    ListenerKey::new(
        "path",
        Other("a repository's path", |to, value| parse_into::<RelativePath, _>(&mut to.path, value), |_| String::new()),
        "The program's repository.",
    )
    .default_text("`router.default_path`"),
    ListenerKey::new(
        "virtual_storage",
        Other("a name", |to, value| parse_into::<VirtualStorage, _>(&mut to.virtual_storage, value), |_| String::new()),
        "The repository's virtual storage. Set it if there are several.",
    ),
    ListenerKey::new(
        "port",
        Text(|of| &mut of.port),
        "The `NAME` of the program's `{port:NAME}`, for which sidecars need `--expose NAME`. Without it, connections go to `{port}`, \
         for which they need `--tcp`.",
    ),
    ListenerKey::new(
        "tls",
        Flag(|of| &mut of.tls),
        "Whether the router terminates TLS, with `router.tls_certificate`. With `router.tls_client_ca`, clients then need \
         certificates. Leave it off for a program's own TLS.",
    ),
    ListenerKey::new(
        "program_authenticates",
        Flag(|of| &mut of.program_authenticates),
        "Allows remote clients without certificates. The program sees every client as 127.0.0.1, so set it only if the program \
         demands credentials from local clients, too.",
    ),
    ListenerKey::new(
        "proxy_protocol",
        Flag(|of| &mut of.proxy_protocol),
        "Whether each connection begins with the client's address, in the PROXY protocol, version 1. Set it only if the program \
         expects that.",
    ),
    ListenerKey::new(
        "connections",
        Number(|of| &mut of.connections, 1, 65_536),
        "Maximum number of open connections; further ones are reset. All listeners together get at most half of the supervisor's \
         limit of open files.",
    ),
];
