//! What each built-in store keeps so that reports are true.

use super::optional::on_each_store;
use quorate::{
    rules::{
        epoch::{Generation, forgotten::Forgotten},
        inspection::Stall,
        quorum::WriteQuorum,
    },
    store::{NewRepository, Outcome},
};

#[test]
fn the_stalls_of_a_router_are_replaced_and_outlast_the_renewal_of_its_demand() {
    on_each_store(async |store| {
        let store = store.operation_store().unwrap();
        let name = "s1".parse().unwrap();
        let demand = async || store.write_demand_set(Some(&name), &[WriteQuorum::Majority].into()).await.unwrap();
        demand().await;
        assert!(store.router_stalls().await.unwrap().is_empty());

        let stall =
            Stall { path: "a".into(), repository: None, observer: "s1".into(), step: "wait".into(), age: Stall::AFTER };
        for stalls in [vec![stall], Vec::new()] {
            store.router_stalls_set(&name, &stalls).await.unwrap();
            demand().await;
            assert_eq!(store.router_stalls().await.unwrap()["s1"], stalls);
        }
    });
}

#[test]
fn each_forgotten_write_is_recorded_so_that_no_later_comparison_calls_it_lost() {
    on_each_store(async |store| {
        let storages = ["g1", "g2", "g3"].map(|name| name.parse().unwrap());
        let new = NewRepository::new("v".parse().unwrap(), "b".parse().unwrap(), storages.to_vec());
        let Outcome::Done(created) = store.repository_create(&new).await.unwrap() else { panic!("not created") };
        let mut forgotten = Forgotten::default();
        forgotten.writes = storages.into_iter().zip([2, 3, 4].map(Generation)).collect();

        let logs = store.epoch_log_store().unwrap();
        logs.forgotten_record(&[(created.repository, forgotten.clone())].into()).await.unwrap();
        let listed = logs.repositories_listed(&[created.repository].into()).await.unwrap().remove(0);
        assert_eq!((listed.generation, listed.replicas), (Some(Generation(4)), forgotten.writes));
    });
}
