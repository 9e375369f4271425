//! Opens and accepts streams between engines, each in the highest version that both speak.
//!
//! A stream begins with [`Hello::Offer`], which costs one round trip. An engine of version 1 cannot decode that and closes the stream at
//! once; it then gets a second stream without an offer. No timeout and no earlier stream decides, so a peer can be replaced by any version.

use super::{
    Peers,
    link::Stream,
    wire::{Framed, Hello, Versions},
};
use crate::{
    payload::{
        checksum::{seal, unseal},
        encoding::{decode, encode, invalid},
    },
    protocol::{Claim, Survivor},
    reports::findings::Kind,
};
use quorate::rules::{ids::Storage, sidecar::Condition};
use std::{
    collections::BTreeSet,
    io,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::time::timeout;

/// The timeout of a connection, and that of the response to an offer.
pub(crate) const CONNECT_WITHIN: Duration = Duration::from_secs(2);
const HELLO_WITHIN: Duration = Duration::from_secs(10);

/// The peers that spoke only version 1 in their last handshake.
#[derive(Default)]
pub(crate) struct Version1Peers(Mutex<BTreeSet<Storage>>);

impl Peers {
    /// Known before the peer's first message is delivered. `false` for a peer that this process has not heard from.
    pub(crate) fn runs_version_1(&self, peer: &Storage) -> bool {
        self.version_1_peers.0.lock().unwrap_or_else(PoisonError::into_inner).contains(peer)
    }

    /// Notes what a peer has announced, and returns the version to use.
    fn agree(&self, peer: &Storage, theirs: Versions) -> io::Result<u32> {
        let own = Versions::OWN;
        let version = own.highest_common(theirs).ok_or_else(|| {
            let name = &self.name;
            invalid(format!("{peer} speaks protocol versions {theirs}, and {name} {own}: upgrade the older sidecar"))
        })?;
        if self.runs_version_1(peer) != (version == 1) {
            tracing::info!(node = peer.as_str(), version, "the protocol version of a peer has changed");
            let mut peers = self.version_1_peers.0.lock().unwrap_or_else(PoisonError::into_inner);
            if version == 1 {
                peers.insert(peer.clone());
            } else {
                peers.remove(peer);
            }
        }
        Ok(version)
    }
}

pub(crate) async fn open(peers: &Peers, to: &Storage, hello: &Hello) -> io::Result<Framed> {
    open_unreported(peers, to, hello).await.inspect_err(|error| {
        peers.findings.set("", to, Condition::Failing(format!("{} cannot connect: {error}", peers.name)));
    })
}

/// Asks a claim's primary what it has. `None`: it is in doubt.
pub(crate) async fn ask_survivor(peers: &Peers, path: &str, claim: &Claim) -> io::Result<Option<Survivor>> {
    let primary = claim.primary.as_ref().ok_or(io::ErrorKind::NotFound)?;
    let mut stream = offer(peers, primary).await?;
    if stream.version < 4 {
        return Err(io::Error::other(format!("{primary} runs an earlier release")));
    }
    stream.write(&Hello::Survivor { path: path.to_owned(), repository: claim.repository }).await?;
    stream.flush().await?;
    timeout(HELLO_WITHIN, stream.read()).await?
}

/// For a stream that nothing needs yet, so that its failure is no finding.
pub(crate) async fn open_unreported(peers: &Peers, to: &Storage, hello: &Hello) -> io::Result<Framed> {
    let mut stream = offer(peers, to).await?;
    peers.findings.clear("", to, Kind::Failing);
    stream.write(hello).await?;
    stream.flush().await?;
    Ok(stream)
}

async fn offer(peers: &Peers, to: &Storage) -> io::Result<Framed> {
    let connect = async || timeout(CONNECT_WITHIN, peers.network.connect(to)).await?.map(Framed::new);
    let mut stream = connect().await?;
    let offer = Hello::Offer { from: peers.name.clone(), versions: Versions::OWN, service: peers.service_versions.own };
    stream.write_bytes(&seal(encode(&offer)?, 0)).await?;
    stream.flush().await?;

    // Depending on the transport, a closed stream ends or fails.
    let Ok(response) = timeout(CONNECT_WITHIN, stream.read_bytes()).await? else { return connect().await };
    stream.version = peers.agree(to, decode(checked(&response)?)?)?;
    Ok(stream)
}

/// An offer and its response are frames of version 1, with a checksum inside.
fn checked(frame: &[u8]) -> io::Result<&[u8]> {
    unseal(frame, 0).ok_or_else(|| invalid("the checksum of a handshake does not match"))
}

/// Passes a stream that another engine has opened to `serve`, after its handshake.
pub(crate) async fn accept<F: Future<Output = io::Result<()>>>(
    peers: &Peers,
    stream: Box<dyn Stream>,
    serve: impl FnOnce(Hello, Framed) -> F,
) -> io::Result<()> {
    let mut stream = Framed::new(stream);
    let frame = timeout(HELLO_WITHIN, stream.read_bytes()).await??;
    let mut hello = decode(&frame)?;
    let (Hello::Offer { from, versions, .. }
    | Hello::Messages { from, versions }
    | Hello::Export { from, versions, .. }) = &hello
    else {
        return Err(invalid("a stream of version 2 has no offer"));
    };
    let peer = from.clone();
    let theirs = *versions;

    let is_offer = matches!(hello, Hello::Offer { .. });
    if let Hello::Offer { service, .. } = hello {
        checked(&frame)?;
        peers.service_versions.note(&peer, service);
        stream.write_bytes(&seal(encode(&Versions::OWN)?, 0)).await?;
        stream.flush().await?;
    }
    let served = async {
        stream.version = peers.agree(&peer, theirs)?;
        if is_offer {
            hello = timeout(HELLO_WITHIN, stream.read()).await??;
        } else if stream.version > 1 {
            // The peer has taken a broken connection for version 1. It will make another offer.
            return Ok(());
        }
        serve(hello, stream).await
    };
    served.await.inspect_err(|error| {
        if error.kind() == io::ErrorKind::InvalidData {
            tracing::warn!(%error, node = peer.as_str(), "a stream of another node is refused");
            peers.findings.set("", &peer, Condition::Failing(format!("{} refuses its stream: {error}", peers.name)));
        }
    })
}
