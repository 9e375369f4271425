//! Each built-in store keeps the inventories of sidecars.

use super::optional::on_each_store;
use quorate::{
    rules::{
        epoch::EpochLog,
        ids::{NodeId, RepositoryId},
        sidecar::Inventory,
    },
    store::{EpochLogChange, NewRepository, Outcome},
};

#[test]
fn an_inventory_is_stored_and_the_ids_in_it_are_not_given_again() {
    on_each_store(async |store| {
        let logs = store.epoch_log_store().unwrap();
        let node = NodeId::new("v".parse().unwrap(), "g1".parse().unwrap());
        assert_eq!(logs.inventory(&node).await.unwrap(), None);
        let first = EpochLogChange { node: node.clone(), seen: None, log: EpochLog::default() };
        logs.epoch_logs_record(&[first]).await.unwrap();
        assert_eq!(logs.inventory(&node).await.unwrap(), None);

        for (path, highest, next) in [("p", 7, 8), ("b", 3, 9), ("c", 500, 501)] {
            let inventory = Inventory { unknown: Some([path.to_owned()].into()), ..Inventory::default() };
            logs.inventory_record(&node, &inventory, RepositoryId(highest)).await.unwrap();
            assert_eq!(logs.inventory(&node).await.unwrap(), Some(inventory));
            let new =
                NewRepository::new(node.virtual_storage.clone(), path.parse().unwrap(), vec![node.storage.clone()]);
            let Outcome::Done(created) = store.repository_create(&new).await.unwrap() else { panic!("not created") };
            assert_eq!(created.repository, RepositoryId(next));
        }
    });
}
