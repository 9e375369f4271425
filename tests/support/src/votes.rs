//! Checks which votes are read again after a previous read.

use quorate::{
    rules::{
        health::consensus::Opinion,
        ids::{NodeId, Voter},
    },
    store::{HealthSnapshot, HealthStore, VoteBatch},
};

/// Runs SQL directly with `tamper`. It leaves the change marker as it is, which shows whether a row was read.
pub async fn only_supervisors_with_changed_votes_are_read_again(
    store: &dyn HealthStore,
    voters: [&Voter; 2],
    tamper: impl AsyncFnOnce(String),
) {
    let node = NodeId::new("v".parse().unwrap(), "g1".parse().unwrap());
    let vote = async |voter: &Voter, number, opinion| {
        let batch = VoteBatch { number, votes: vec![(node.clone(), opinion)] };
        store.votes_write(voter, &batch).await.unwrap();
    };
    let said = |read: &HealthSnapshot| {
        voters.map(|voter| {
            let mut rows = read.facts.votes.iter().filter(|row| row.supervisor == voter.name && row.node == node);
            let row = rows.next().unwrap();
            assert!(rows.next().is_none(), "each vote is returned once");
            (row.opinion.unwrap(), row.contact_age.is_some_and(|age| age.0 >= 0))
        })
    };
    for voter in voters {
        vote(voter, 1, Opinion::Up).await;
    }
    let first = store.health_facts().await.unwrap();
    assert_eq!(said(&first), [(Opinion::Up, true); 2]);
    tamper(format!("UPDATE node_status SET verdict = 'misconfigured' WHERE praefect_name = '{}'", voters[0].name))
        .await;
    vote(voters[1], 2, Opinion::Down).await;
    let second = store.health_facts_since(&first).await.unwrap();
    assert_eq!(said(&second), [(Opinion::Up, true), (Opinion::Down, true)], "the first supervisor has changed no vote");
    let passed = second.at.0 - first.at.0;
    let age = |read: &HealthSnapshot| {
        read.facts
            .votes
            .iter()
            .find(|row| row.supervisor == voters[0].name && row.node == node)
            .unwrap()
            .contact_age
            .unwrap()
            .0
    };
    assert_eq!(age(&second), age(&first) + passed, "its age has grown by the database's clock");
    assert_eq!(said(&store.health_facts().await.unwrap())[0].0, Opinion::Misconfigured, "contrast: a complete read");
    // Without a new timestamp: only the number changes.
    vote(voters[0], 2, Opinion::None).await;
    assert!(store.supervisor_remove(voters[1]).await.unwrap());
    let third = store.health_facts_since(&second).await.unwrap();
    let left: Vec<_> =
        third.facts.votes.iter().filter(|row| row.node == node).map(|row| (&row.supervisor, row.opinion)).collect();
    assert_eq!(left, [(&voters[0].name, Some(Opinion::None))], "a supervisor that stopped has no vote");
}
