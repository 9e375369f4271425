//! Supervisors that register and vote at once, and invalid rows.

use super::*;
use quorate::rules::health::recusal::RecusalReason;

const WAITING: &str = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
                       AND application_name = 'quorate' AND wait_event_type = 'Lock'";

/// The statement of a registration, for a transaction that stays open.
fn registering(name: &str, process: &str) -> String {
    format!(
        "BEGIN; SELECT quorate_supervisor_register('{name}', NULL, NULL, '1', \
         '[{{\"virtual_storage\": \"v\", \"storage\": \"g1\"}}]', '{process}', 1)"
    )
}

#[tokio::test]
async fn many_lookups_delay_no_heartbeat() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let options = PostgresOptions {
        pool_size: 2,
        statement_timeout: Duration::from_secs(60),
        lock_timeout: Duration::from_secs(60),
        ..PostgresOptions::default()
    };
    let store = PostgresStore::connect(&fixture.url, options).await.unwrap();
    let holder = raw(&fixture.url).await;
    holder.batch_execute("BEGIN; SELECT 1 FROM repositories FOR UPDATE").await.unwrap();
    let watcher = raw(&fixture.url).await;
    let (g2, g3) = (storage("g2"), storage("g3"));
    let (one, two, ()) = tokio::join!(store.replica_mark(id, &g2), store.replica_mark(id, &g3), async {
        until(&watcher, WAITING, 2).await;
        let target = Target::Id(id);
        let lookup = tokio::time::timeout(Duration::from_millis(300), store.election_facts(&target)).await;
        assert!(lookup.is_err(), "both connections must be in use, otherwise this test proves nothing");
        let voting = async {
            assert!(matches!(store.supervisor_heartbeat(&fixture.voter).await.unwrap(), Heartbeat::Alive { .. }));
            let batch = VoteBatch { number: 1, votes: vec![(node("g1"), Opinion::Up)] };
            store.votes_write(&fixture.voter, &batch).await.unwrap();
            store.health_facts().await.unwrap();
            // Otherwise a busy database would look dead.
            store.changes_since(None).await.unwrap();
            assert!(matches!(
                store.supervisor_register(&registration("s2")).await.unwrap(),
                Registered::Registered { .. }
            ));
        };
        tokio::time::timeout(Duration::from_secs(20), voting)
            .await
            .expect("registration and votes do not wait for lookups");
        holder.batch_execute("COMMIT").await.unwrap();
    });
    one.unwrap();
    two.unwrap();
}

#[tokio::test]
async fn a_vote_during_a_registration_waits_and_is_refused() {
    let fixture = Fixture::new().await;
    let newer = raw(&fixture.url).await;
    newer.batch_execute(&registering("s1", "another")).await.unwrap();
    let watcher = raw(&fixture.url).await;
    // A node without a row, so that no other lock is involved.
    let batch = VoteBatch { number: 1, votes: vec![(node("g9"), Opinion::Up)] };
    let (written, ()) = tokio::join!(fixture.store.votes_write(&fixture.voter, &batch), async {
        tokio::time::timeout(Duration::from_millis(800), until(&watcher, WAITING, 1)).await.ok();
        newer.batch_execute("COMMIT").await.unwrap();
    });
    assert_eq!(written.unwrap(), VotesWritten::NotMine);
    let votes = fixture.store.health_facts().await.unwrap().facts.votes;
    assert!(votes.iter().all(|row| row.node != node("g9")), "{votes:?}");
}

#[tokio::test]
async fn only_supervisors_with_changed_votes_are_read_again() {
    let fixture = Fixture::new().await;
    let Registered::Registered { incarnation, .. } =
        fixture.store.supervisor_register(&registration("s2")).await.unwrap()
    else {
        panic!()
    };
    let other = Voter { name: "s2".parse().unwrap(), incarnation };
    let client = raw(&fixture.url).await;
    let tamper = async |sql: String| client.batch_execute(&sql).await.unwrap();
    crate::votes::only_supervisors_with_changed_votes_are_read_again(&fixture.store, [&fixture.voter, &other], tamper)
        .await;
}

#[tokio::test]
async fn two_first_registrations_of_a_name_see_each_other() {
    let fixture = Fixture::new().await;
    let first = raw(&fixture.url).await;
    first.batch_execute(&registering("fresh", "first")).await.unwrap();
    let watcher = raw(&fixture.url).await;
    let fresh = registration("fresh");
    let (second, ()) = tokio::join!(fixture.store.supervisor_register(&fresh), async {
        until(&watcher, WAITING, 1).await;
        first.batch_execute("COMMIT").await.unwrap();
    });
    let Registered::Registered { incarnation, .. } = second.unwrap() else { panic!("the second process takes over") };
    let third = fixture.store.supervisor_register(&registration("fresh")).await.unwrap();
    assert_eq!(third, Registered::NameInUse { held_by: incarnation }, "it replaced a live process");
}

#[tokio::test]
async fn no_id_is_issued_while_the_sequence_is_being_moved() {
    let fixture = Fixture::new().await;
    let mover = raw(&fixture.url).await;
    let by_hand = "BEGIN; SELECT quorate_repository_create('v', 'by hand', NULL, 1000, '[\"g1\"]', NULL, '[]')";
    mover.batch_execute(by_hand).await.unwrap();
    let watcher = raw(&fixture.url).await;
    let new = new_repository("next", None);
    let (next, ()) = tokio::join!(fixture.store.repository_create(&new), async {
        until(&watcher, WAITING, 1).await;
        mover.batch_execute("COMMIT").await.unwrap();
    });
    let Outcome::Done(next) = next.unwrap() else { panic!() };
    assert_eq!(next.repository, RepositoryId(1_001));
}

/// Many creations at once: no id is issued twice, not even that of a deleted repository.
#[tokio::test]
async fn chosen_ids_and_ids_of_the_sequence_never_collide() {
    let fixture = Fixture::new().await;
    let creates = (0..60_i64).map(|n| {
        let store = &fixture.store;
        async move {
            let mut new = new_repository(&format!("r{n}"), None);
            // Each chosen id is just above those of the other tasks.
            new.id = (n % 3 == 0).then_some(RepositoryId(n + 5));
            match store.repository_create(&new).await.unwrap() {
                Outcome::Done(created) => {
                    fixture_delete(store, created.repository).await;
                    Some(created.repository)
                }
                Outcome::Refused(Refused::IdTaken) => None,
                other => panic!("{other:?}"),
            }
        }
    });
    let given: Vec<RepositoryId> = futures_util::future::join_all(creates).await.into_iter().flatten().collect();
    let of_sequence: Vec<_> =
        given.iter().enumerate().filter(|(_, id)| given.iter().filter(|other| other == id).count() > 1).collect();
    assert!(of_sequence.is_empty(), "issued twice: {of_sequence:?}");
}

/// Deletes all traces, so that only the sequence knows that the id was issued.
async fn fixture_delete(store: &PostgresStore, id: RepositoryId) {
    let facts = store.election_facts(&Target::Id(id)).await.unwrap().unwrap().facts;
    let fence = facts.epoch.zip(facts.primary).map(|(epoch, primary)| Fence { epoch, primary });
    let _ = store.repository_delete(id, fence.as_ref()).await.unwrap();
}

#[tokio::test]
async fn an_invalid_supervisor_row_does_not_affect_others() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let client = raw(&fixture.url).await;
    client
        .batch_execute(
            "INSERT INTO supervisors (name, incarnation, registered_at, heartbeat_at, version) VALUES
             (E'bad\\nname', 1000, now(), now(), '1'), ('', 1001, now(), now(), '1'),
             ('endless', 1002, now(), 'infinity', '1');
             INSERT INTO node_status (praefect_name, shard_name, node_name, verdict, incarnation)
             VALUES ('endless', 'v', 'g1', 'down', 1002)",
        )
        .await
        .unwrap();
    let health = fixture.store.health_facts().await.unwrap();
    assert_eq!(health.ignored, [r#""""#, r#""bad\nname""#, r#""endless""#]);
    let mine = |rows: &[quorate::rules::health::consensus::SupervisorRow]| {
        rows.iter().all(|row| row.name == fixture.voter.name)
    };
    assert!(mine(&health.facts.supervisors), "{:?}", health.facts.supervisors);
    let facts = fixture.facts(id).await.facts;
    assert!(mine(&facts.supervisors), "{:?}", facts.supervisors);
    let shard = fixture.store.shard_facts(&"v".parse().unwrap(), false).await.unwrap().facts.health;
    assert!(mine(&shard.supervisors), "{:?}", shard.supervisors);
    fixture.vote(1, &[("g1", Opinion::Up)]).await;
    let health = fixture.store.health_facts().await.unwrap();
    let tally = health.facts.evaluate(&patient())[&node("g1")].tally;
    assert_eq!((tally.electorate, tally.up, tally.down), (1, 1, 0), "an invalid row is no voter");
    fixture.elect(id, "d", "g2").await;
}

#[tokio::test]
async fn a_recused_supervisors_row_has_reason_and_time() {
    let fixture = Fixture::new().await;
    let client = raw(&fixture.url).await;
    for reason in RecusalReason::ALL.map(Some).into_iter().chain([None]) {
        assert!(fixture.store.supervisor_recuse(&fixture.voter, reason).await.unwrap());
        let row = "SELECT recused_reason, recused_since <= clock_timestamp() FROM supervisors WHERE name = 's1'";
        let row = client.query_one(row, &[]).await.unwrap();
        let said: (Option<String>, Option<bool>) = (row.get(0), row.get(1));
        assert_eq!(said, (reason.map(|reason| reason.as_str().to_owned()), reason.map(|_| true)));
    }
}
