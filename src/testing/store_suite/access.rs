//! What reports need to apply the write quorum: the demands of writers, and the members of each repository.

use super::world::{World, done, ok, storage, storages, supervisor};
use crate::{
    rules::{
        inspection::{RepositoryState, WriteDemands},
        quorum::WriteQuorum::{AtLeast, Majority},
    },
    store::Store,
};
use std::{collections::BTreeSet, sync::Arc};

/// A demand is replaced by its supervisor's next one, and stays when the supervisor leaves.
pub async fn demands_of_routers_outlast_their_supervisors(store: Arc<dyn Store>) {
    let world = World::new(store).await;
    let Some(store) = world.store.operation_store() else { panic!("this test needs an `operation_store`") };
    assert_eq!(ok("read", store.write_demands().await), WriteDemands::default());
    let s1 = world.voter("s1").await;
    let both = BTreeSet::from([Majority, AtLeast(3)]);
    ok("set", store.write_demand_set(None, &[AtLeast(2)].into()).await);
    ok("demand", store.write_demand_set(Some(&s1.name), &[AtLeast(1)].into()).await);
    ok("demand", store.write_demand_set(Some(&s1.name), &[Majority].into()).await);
    ok("demand", store.write_demand_set(Some(&supervisor("s2")), &both).await);
    ok("leave", world.store.supervisor_remove(&s1).await);
    let read = ok("read", store.write_demands().await);
    assert_eq!(read.setting, Some(AtLeast(2)));
    assert_eq!(read.routers, [(s1.name, [Majority].into()), (supervisor("s2"), both)].into());
}

/// The state of a repository is that of its facts, and each change of its members is reported.
pub async fn states_follow_assignments_marks_and_outdated_replicas(store: Arc<dyn Store>) {
    let world = World::new(store).await;
    let Some(store) = world.store.inspection_store() else { panic!("this test needs an `inspection_store`") };
    let id = world.repository("a").await;
    let mut position = ok("begin", store.repositories_changed(None).await).map(|changed| changed.position);
    let mut follows = async |what: &str| {
        if let Some(changed) = ok("read the changes", store.repositories_changed(position.as_ref()).await) {
            assert!(changed.repositories.is_none_or(|ids| ids.contains(&id)), "{what} is not reported");
            position = Some(changed.position);
        }
        let expected = RepositoryState::of(&world.facts(id).await);
        for groups in [store.repository_groups(&[id].into()).await, store.repository_groups_after(None, 10).await] {
            let states: Vec<_> = ok("read the states", groups).into_iter().map(|group| group.state).collect();
            assert_eq!(states, std::slice::from_ref(&expected), "{what}");
        }
    };
    world.write(id, &["g1", "g2"]).await;
    follows("an outdated replica").await;
    let seen = world.facts(id).await.facts_version;
    done("assign", world.store.assignments_replace(id, seen, &storages(&["g1", "g4"])).await);
    follows("an assignment").await;
    let fence = world.fence(id).await;
    done("delete", world.store.replica_delete(id, Some(&fence), &storage("g3")).await);
    follows("the removal of an outdated replica").await;
    done("mark", world.store.replica_mark(id, &storage("g2")).await);
    follows("a deletion mark").await;
}
