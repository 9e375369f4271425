//! How `quorate exec` reaches the sidecar of a `--data` on its own machine (rule 19).
//!
//! The socket is abstract, so nothing that copies `--data` meets it. It has no permissions, so each side checks the other's user.

use crate::{
    program::{Tool, messages},
    run::{Leads, ToolFailure},
};
use futures_util::FutureExt as _;
use quorate::rules::backoff::Backoff;
use rustix::{net::sockopt::socket_peercred, process::geteuid};
use serde::{Deserialize, Serialize};
use std::{
    ffi::OsString,
    fs, io,
    net::Shutdown,
    os::{
        fd::AsFd as _,
        linux::net::SocketAddrExt as _,
        unix::{
            fs::MetadataExt as _,
            net::{SocketAddr, UnixListener, UnixStream},
        },
    },
    path::Path,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    task::JoinSet,
    time::{sleep, timeout},
};

/// For a request, and for its reply.
const TRANSFER_MAX: Duration = Duration::from_secs(5);
/// After a connection could not be accepted.
const ACCEPT_RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Follows the three descriptors. The reply is a `Result<(), ToolFailure>`.
#[derive(Serialize, Deserialize)]
struct Request {
    path: String,
    command: Vec<OsString>,
}

/// The socket's address, and the owner of the directory.
fn locate(directory: &Path) -> io::Result<(SocketAddr, u32)> {
    let found = fs::metadata(directory)?;
    Ok((SocketAddr::from_abstract_name(format!("quorate-tools-{}-{}", found.dev(), found.ino()))?, found.uid()))
}

fn is_root_or(user: u32, peer: &UnixStream) -> bool {
    socket_peercred(peer).is_ok_and(|peer| peer.uid.is_root() || peer.uid.as_raw() == user)
}

/// A tool that a sidecar runs for this process. It is killed if this process ends.
pub struct RunningTool(UnixStream);

impl RunningTool {
    /// Kills it. [`RunningTool::wait`] then tells whether it had an effect.
    pub fn cancel(&self) {
        _ = self.0.shutdown(Shutdown::Write);
    }

    /// Blocks until its changes are replicated, or it has failed.
    pub fn wait(&self) -> Result<(), ToolFailure> {
        let lost = |_| ToolFailure { why: "the sidecar has ended".to_owned(), may_have_changed: true };
        messages::receive(&self.0).map_err(lost)?
    }
}

/// Has the sidecar with this `--data` stop the program of a repository, run a command with this process's standard streams in its
/// directory, and replicate the result.
pub fn start_tool(directory: &Path, path: String, command: Vec<OsString>) -> Result<RunningTool, ToolFailure> {
    let connect = || {
        let (address, owner) = locate(directory)?;
        let socket = UnixStream::connect_addr(&address)
            .map_err(|_| io::Error::other("no sidecar with --files uses it in this network namespace"))?;
        if !is_root_or(owner, &socket) {
            return Err(io::Error::other("the process that responds is neither its owner's nor root's"));
        }
        let send = || {
            messages::send_descriptor(&socket, io::stdin().as_fd())?;
            messages::send_descriptor(&socket, io::stdout().as_fd())?;
            messages::send_descriptor(&socket, io::stderr().as_fd())?;
            messages::send(&socket, &Request { path, command })
        };
        // A refusal closes the socket, and its reply says why.
        _ = send();
        Ok(socket)
    };
    connect()
        .map(RunningTool)
        .map_err(|why| ToolFailure::without_effect(format!("--data {}: {why}", directory.display())))
}

/// Must be called inside a tokio runtime. The result serves operators until it is dropped.
pub(crate) fn listen(directory: &Path, leads: Arc<Leads>) -> io::Result<impl Future<Output = ()> + use<>> {
    let listener = UnixListener::bind_addr(&locate(directory)?.0)?;
    listener.set_nonblocking(true)?;
    let listener = tokio::net::UnixListener::from_std(listener)?;
    Ok(async move {
        let mut operators = JoinSet::new();
        let mut retry = ACCEPT_RETRY;
        loop {
            while operators.try_join_next().is_some() {}
            let Ok(socket) = listener.accept().await.and_then(|(socket, _)| socket.into_std()) else {
                sleep(retry.pause()).await;
                continue;
            };
            retry.reset();
            if is_root_or(geteuid().as_raw(), &socket) {
                operators.spawn(serve(socket, Arc::clone(&leads)));
            } else {
                let refusal = ToolFailure::without_effect("only root and the sidecar's user may run a tool");
                _ = messages::send(&socket, &Err::<(), _>(refusal));
            }
        }
    })
}

async fn serve(socket: UnixStream, leads: Arc<Leads>) -> io::Result<()> {
    let read = move || {
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(Some(TRANSFER_MAX))?;
        let stdio = messages::receive_stdio(&socket)?;
        let Request { path, command } = messages::receive(&socket)?;
        socket.set_nonblocking(true)?;
        io::Result::Ok((socket, path, Tool { command, stdio }))
    };
    let (socket, path, tool) = quorate::elsewhere(read).await??;
    let mut socket = tokio::net::UnixStream::from_std(socket)?;
    let outcome = leads.run_tool(&path, tool, socket.read_u8().map(drop)).await;
    timeout(TRANSFER_MAX, socket.write_all(&messages::encode(&outcome)?)).await?
}
