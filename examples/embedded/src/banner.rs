//! An actor of the application that follows the consensus.

use actix::prelude::*;
use quorate::{ConsensusChanged, Verdict};

/// Keeps the notice that the application shows while storage nodes are down.
#[derive(Default)]
pub struct Banner {
    down: Vec<String>,
}

/// Returns the notice; `None` while no node is down.
#[derive(Message)]
#[rtype(result = "Option<String>")]
pub struct GetNotice;

impl Actor for Banner {
    type Context = Context<Self>;
}

impl Handler<ConsensusChanged> for Banner {
    type Result = ();

    fn handle(&mut self, ConsensusChanged(consensus): ConsensusChanged, _: &mut Context<Self>) {
        let down = consensus.nodes.iter().filter(|(_, health)| health.verdict == Verdict::Unhealthy);
        self.down = down.map(|(node, _)| node.storage.to_string()).collect();
    }
}

impl Handler<GetNotice> for Banner {
    type Result = Option<String>;

    fn handle(&mut self, _: GetNotice, _: &mut Context<Self>) -> Option<String> {
        (!self.down.is_empty()).then(|| format!("down: {}", self.down.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate::testing::{Opinion, TestBed};

    #[actix::test]
    async fn the_notice_names_a_node_while_it_is_down() {
        let bed = TestBed::start(&["g1", "g2"]).await;
        let banner = Banner::default().start();
        bed.subscribe(banner.clone()).await;

        bed.vote("g1", Opinion::Down).await;
        assert_eq!(banner.send(GetNotice).await.unwrap().as_deref(), Some("down: g1"));
        bed.vote("g1", Opinion::Up).await;
        assert_eq!(banner.send(GetNotice).await.unwrap(), None);
    }
}
