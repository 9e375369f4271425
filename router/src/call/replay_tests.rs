//! The node receives exactly the client's bytes, or the call fails.

use super::*;
use futures_util::{FutureExt as _, task::noop_waker_ref};
use http_body_util::StreamBody;
use proptest::{prelude::*, test_runner::RngSeed};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

#[derive(Debug, Clone)]
enum Step {
    /// The client sends a frame of this size.
    Send(usize),
    /// The client ends its request, or breaks it off.
    End {
        is_broken: bool,
    },
    /// The window of an attempt, counted from the latest, opens for this many frames.
    Window {
        attempt: usize,
        frames: usize,
    },
    Retry,
    /// The node responds before it has read the request.
    Respond,
    /// The client gives up, or the response has ended.
    Withdraw,
}

fn step() -> impl Strategy<Value = Step> {
    let size = prop_oneof![4 => 0..10_usize, 4 => 16_000..70_000_usize, 1 => 1_000_000..3_000_000_usize];
    prop_oneof![
        10 => size.prop_map(Step::Send),
        1 => any::<bool>().prop_map(|is_broken| Step::End { is_broken }),
        6 => (1..4_usize).prop_map(|frames| Step::Window { attempt: 0, frames }),
        2 => (1..3_usize, 1..4_usize).prop_map(|(attempt, frames)| Step::Window { attempt, frames }),
        2 => Just(Step::Retry),
        2 => Just(Step::Respond),
        1 => Just(Step::Withdraw),
    ]
}

/// The node of one attempt. Reads as hyper does.
struct Node {
    body: Body,
    received: Vec<Bytes>,
    /// Whether the request has ended regularly; `None`: it goes on.
    is_complete: Option<bool>,
}

impl Node {
    fn read(&mut self, frames: usize) {
        for _ in 0..frames {
            if self.is_complete.is_some() || self.body.is_end_stream() {
                self.is_complete.get_or_insert(true);
                return;
            }
            match Pin::new(&mut self.body).poll_frame(&mut Context::from_waker(noop_waker_ref())) {
                Poll::Ready(Some(Ok(frame))) => self.received.push(frame.into_data().unwrap()),
                Poll::Ready(end) => self.is_complete = Some(end.is_none()),
                Poll::Pending => return,
            }
        }
    }
}

fn attempt(body: &ReplayBody) -> Option<Node> {
    body.withdraw();
    body.is_short().now_or_never().unwrap();
    Some(Node { body: body.replay()?, received: Vec::new(), is_complete: None })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_node_receives_exactly_the_bytes_of_the_client_or_an_error(
        early in prop::collection::vec(0..3_000_000_usize, 0..4),
        steps in prop::collection::vec(step(), 0..40),
        of_other_calls in prop::sample::select(vec![0, REPLAY_TOTAL_MAX]),
    ) {
        static ZEROS: [u8; 3_000_100] = [0; 3_000_100];
        let (client, frames) = mpsc::unbounded_channel();
        let source = Body::new(StreamBody::new(UnboundedReceiverStream::new(frames)));
        let total = BufferedTotal(Arc::new(of_other_calls.into()));
        let (body, mut client) = (ReplayBody::new(source, total.clone()), Some(client));
        // Each frame is known by its address, so that nothing has to be compared byte by byte.
        let identity = |frames: &[Bytes]| frames.iter().map(|frame| (frame.as_ptr(), frame.len())).collect::<Vec<_>>();
        let mut sent = Vec::new();
        let mut send = |client: &Option<mpsc::UnboundedSender<Result<Frame<Bytes>, Status>>>, size: usize| {
            let frame = Bytes::from_static(&ZEROS[sent.len()..][..size]);
            if client.as_ref().is_some_and(|client| client.send(Ok(Frame::data(frame.clone()))).is_ok()) && size > 0 {
                sent.push(frame);
            }
        };
        // The router searches these for the path.
        early.iter().for_each(|size| send(&client, *size));
        body.prefix(early.iter().sum()).now_or_never().unwrap().unwrap();
        let mut nodes = vec![attempt(&body).expect("what was read ahead can always be sent once")];
        let (mut was_broken, mut is_withdrawn) = (false, false);
        for step in steps {
            match step {
                Step::Send(size) => send(&client, size),
                Step::End { is_broken } => {
                    if let Some(client) = client.take().filter(|_| is_broken) {
                        was_broken = client.send(Err(Status::cancelled("reset"))).is_ok();
                    }
                }
                Step::Window { attempt, frames } => {
                    nodes.iter_mut().rev().nth(attempt).into_iter().for_each(|node| node.read(frames));
                }
                Step::Retry => {
                    let could = body.can_replay();
                    let next = attempt(&body);
                    prop_assert_eq!(could, next.is_some());
                    is_withdrawn = next.is_none();
                    nodes.extend(next);
                }
                Step::Respond => body.commit(),
                Step::Withdraw => {
                    let last = nodes.last().unwrap();
                    let has_received = !last.received.is_empty() || last.is_complete == Some(true);
                    prop_assert_eq!(body.withdraw(), has_received && !is_withdrawn);
                    is_withdrawn = true;
                }
            }
        }
        drop(client);
        nodes.iter_mut().for_each(|node| node.read(usize::MAX));
        for node in &nodes {
            prop_assert!(identity(&sent).starts_with(&identity(&node.received)));
            prop_assert!(node.is_complete == Some(false) || (node.received.len() == sent.len() && !was_broken));
        }
        prop_assert!(is_withdrawn || was_broken || nodes.last().unwrap().is_complete == Some(true));
        drop((body, nodes));
        prop_assert_eq!(total.0.load(Ordering::Relaxed), of_other_calls);
    }
}
