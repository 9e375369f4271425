//! Another node responds at a node's address, and does not say its name.

use crate::world::{LIMIT, World, node, path, verdict};
use quorate::{
    Error,
    placement::PlacementError,
    rules::{
        epoch::EpochLog,
        health::{
            Verdict,
            evidence::{Evidence, Soft},
        },
        settings::Profile,
    },
    store::EpochLogStore as _,
    testing::wait,
};

/// Returns a function that gives a node the disk of another, all with an accepted epoch.
async fn used_disks<'a>(world: &'a World, prefix: &'a str) -> impl Fn(&str, &str) + 'a {
    let first = world.supervisor("s0").await;
    world.repository("r", &["g1", "g2", "g3"]).await;
    let highest = first.primary(&path("r")).await.unwrap().epoch;
    let cluster = first.cluster().clone();
    let mount = move |name: &str, disk: &str| {
        world
            .node(name)
            .epoch_log(Some(cluster.clone()), EpochLog { id: format!("{prefix}{disk}").parse().ok(), highest });
    };
    for name in &world.nodes {
        mount(name, name);
    }
    wait::until_async("all are recorded", LIMIT, async || world.store.epoch_logs().await.unwrap().len() == 3).await;
    first.stop().await;
    mount
}

#[actix::test]
async fn the_disk_of_another_node_is_no_loss_of_data() {
    let world = World::new(Profile::Default);
    let mount = used_disks(&world, "").await;
    let one = world.supervisor("s1").await;
    mount("g1", "g2");
    verdict(&one, "g1", Verdict::Unhealthy).await;
    mount("g1", "g1");
    verdict(&one, "g1", Verdict::Healthy).await;
    assert_eq!(one.repository(&path("r")).await.unwrap().facts.up_to_date().len(), 3);
}

#[actix::test]
async fn a_connection_that_leads_to_another_node_is_replaced() {
    let world = World::new(Profile::Default);
    used_disks(&world, "").await("g1", "g2");
    let before = world.node("g1").reconnects();
    verdict(&world.supervisor("s1").await, "g1", Verdict::Unhealthy).await;
    assert!(world.node("g1").reconnects() > before);
}

#[actix::test]
async fn the_disk_of_a_sidecar_does_not_return_under_another_name() {
    let world = World::new(Profile::Default);
    used_disks(&world, "sidecar-").await("g4", "g3+a1");
    let world = World { nodes: vec!["g1", "g2", "g4"], ..world };
    let one = world.supervisor("s1").await;
    verdict(&one, "g4", Verdict::Unhealthy).await;
    wait::until("the reason is known", LIMIT, || format!("{:?}", one.sidecar_reports()).contains("the disk of v/g3"))
        .await;
    assert!(!world.store.epoch_logs().await.unwrap().contains_key(&node("g4")));
}

#[actix::test]
async fn a_clone_joins_only_when_the_quorum_has_its_original_as_down() {
    let world = World::new(Profile::Default);
    let _first = world.supervisor("s1").await;
    let _second = world.supervisor("s2").await;
    let original = world.node("g1");

    // Only the third supervisor's probes of the original fail.
    let world = World { transport: Default::default(), ..world };
    world.node("g1").answers(Evidence::Soft(Soft::Timeout));
    let third = world.supervisor("s3").await;
    verdict(&third, "g1", Verdict::Healthy).await;
    let mount = |name| world.node(name).epoch_log(None, EpochLog { id: "disk".parse().ok(), highest: None });
    let join = async || third.check_join(&node("g1"), "tcp://clone:1").await;

    mount("clone");
    assert!(matches!(join().await, Err(PlacementError::Failed(Error::Timeout(_)))));
    mount("g1");
    assert!(join().await.unwrap_err().to_string().contains("still runs at another address"));

    original.answers(Evidence::Soft(Soft::Timeout));
    verdict(&third, "g1", Verdict::Unhealthy).await;
    join().await.unwrap();
}
