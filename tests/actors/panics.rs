//! A panic in the store, as each actor meets it.

use crate::world::{LIMIT, World, path};
use futures_util::future::BoxFuture;
use quorate::{
    Error, Ports, Supervisor,
    messages::election::GetPrimary,
    rules::settings::Profile,
    store::{
        StoreErrorKind, StoreOp,
        memory::{Passing, StoreLink},
    },
    testing::wait,
};
use std::sync::{Arc, Mutex};

/// Panics in the next call of this operation.
#[derive(Default)]
struct Trap(Mutex<Option<StoreOp>>);

impl StoreLink for Trap {
    fn pass(&self, op: StoreOp, _: Passing) -> BoxFuture<'_, Result<(), StoreErrorKind>> {
        let sprung = self.0.lock().unwrap().take_if(|set| *set == op);
        assert!(sprung.is_none(), "a scripted panic");
        Box::pin(std::future::ready(Ok(())))
    }
}

async fn panicking_in(world: &World, op: StoreOp) -> Supervisor<u64> {
    let trap = Arc::<Trap>::default();
    let ports = Ports::new(Arc::new(world.store.over(trap.clone())), world.transport.clone());
    let supervisor = Supervisor::assemble(world.config("s1"), ports).await.unwrap();
    *trap.0.lock().unwrap() = Some(op);
    supervisor
}

#[actix::test]
async fn a_panic_of_the_mover_is_counted_and_its_successor_finishes_the_work() {
    let world = World::new(Profile::Default);
    let one = panicking_in(&world, StoreOp::Moves).await;
    one.placement_settings_update(|settings| settings.rebalance_once = true).await.unwrap();
    one.start_mover().unwrap();
    wait::until("the rebalancing ends", LIMIT, || !one.placement_settings().rebalance_once).await;
    assert_eq!(one.restarts().await["mover"], 1);
}

#[actix::test]
async fn the_address_of_the_elector_outlasts_a_panic_but_keeps_no_supervisor_running() {
    let world = World::new(Profile::Default);
    world.repository("r", &["g1"]).await;
    let one = panicking_in(&world, StoreOp::PrimaryCas).await;
    let elector = one.elector();
    let lookup = async || elector.send(GetPrimary::of(path("r"))).await.unwrap();
    assert!(lookup().await.is_err_and(|error| error.is_retryable()));
    assert_eq!(lookup().await.unwrap().storage.as_str(), "g1");
    drop(one);
    assert!(matches!(lookup().await, Err(Error::Stopped)));
}
