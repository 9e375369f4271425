//! Custom handshakers.

use super::world::{LONG, SHORT, called_back, channel, dial, dial_with, say};
use futures_util::future::BoxFuture;
use quorate::{
    rules::health::{
        evidence::{Evidence, Misconfigured, Soft},
        prober::Via,
    },
    transport::{
        DialOptions, NodeAddress,
        grpc::{Handshaker, RawConnection},
    },
};
use quorate_test_support::{clock, ports};
use std::{io, net::SocketAddr, sync::Arc};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};
use tonic::transport::Server;

const WORD: &[u8; 6] = b"sesame";

/// Sends a password and expects it back.
struct Password;

impl Handshaker for Password {
    fn handshake(&self, _: &NodeAddress, mut raw: RawConnection) -> BoxFuture<'static, io::Result<RawConnection>> {
        Box::pin(async move {
            raw.write_all(WORD).await?;
            let mut reply = [0; WORD.len()];
            raw.read_exact(&mut reply).await?;
            if reply == *WORD { Ok(raw) } else { Err(io::Error::new(io::ErrorKind::InvalidData, "wrong word")) }
        })
    }
}

/// A node that requires the password and answers it with `answer`.
async fn guarded(answer: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (connections, accepted) = tokio::sync::mpsc::channel(8);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut reply = [0; WORD.len()];
            if stream.read_exact(&mut reply).await.is_ok() && reply == *WORD {
                stream.write_all(answer).await.unwrap();
                connections.send(Ok::<_, io::Error>(stream)).await.unwrap();
            }
        }
    });
    let (_, health) = tonic_health::server::health_reporter();
    let incoming = tokio_stream::wrappers::ReceiverStream::new(accepted);
    tokio::spawn(Server::builder().add_service(health).serve_with_incoming(incoming));
    address
}

/// A node that accepts every connection and never answers.
async fn silent() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let mut kept = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            kept.push(stream);
        }
    });
    address
}

#[tokio::test]
async fn a_handshaker_gets_the_connection_before_http2() {
    let address = guarded(WORD).await;
    let link = dial(address, Password);
    for via in [Via::Kept, Via::Fresh] {
        assert_eq!(link.probe.check(via, LONG).await, Evidence::Serving, "{via:?}");
    }
    // For comparison: without the password the connection is refused.
    let stranger = dial_with(&format!("tcp://{address}"), DialOptions::default(), None);
    let refused = stranger.probe.check(Via::Kept, LONG).await;
    assert!(matches!(refused, Evidence::Hard(_)), "{refused:?}");
}

#[tokio::test]
async fn a_wrong_answer_in_the_handshake_is_a_misconfiguration() {
    let link = dial(guarded(b"barley").await, Password);
    for via in [Via::Kept, Via::Fresh] {
        assert_eq!(link.probe.check(via, LONG).await, Evidence::Misconfigured(Misconfigured::Tls), "{via:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_connect_timeout_limits_a_handshake() {
    let silent = silent().await;
    let link = |connect_timeout| {
        let options = DialOptions { connect_timeout, ..DialOptions::default() };
        dial_with(&format!("tcp://{silent}"), options, Some(Arc::new(Password)))
    };
    let hasty = link(SHORT);
    clock::ends_after(SHORT, say(&channel(&hasty), "")).await.unwrap_err();
    assert_eq!(hasty.probe.check(Via::Fresh, LONG).await, Evidence::Soft(Soft::Timeout));
    // For comparison: with a longer timeout the same call still waits.
    let patient = link(LONG);
    let waited = tokio::time::timeout(SHORT * 3, say(&channel(&patient), "")).await;
    assert!(waited.is_err(), "{waited:?}");
}

#[tokio::test]
async fn a_closed_port_is_reported_as_refused_with_a_handshaker_too() {
    let link = dial(ports::address(), called_back(42));
    let evidence = link.probe.check(Via::Kept, LONG).await;
    assert_eq!(evidence, Evidence::Hard(quorate::rules::health::evidence::Hard::Refused));
}
