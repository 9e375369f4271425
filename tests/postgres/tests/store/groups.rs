//! The statements that many repositories share in a failover, and their warm-up.

use super::*;
use futures_util::future::join_all;

/// Creates repositories on g1, and proposes g2 for each.
async fn proposals<const N: usize>() -> (Fixture, [Proposal; N]) {
    let mut fixture = Fixture::new().await;
    fixture.store = copy_groups::patient_store(&fixture.url).await;
    let mut proposals = Vec::new();
    for name in (0..N).map(|number| format!("r{number}")) {
        let (id, _) = fixture.create(&name, Some("g1")).await;
        proposals.push(fixture.proposal(&fixture.facts(id).await, &name, Some("g2")));
    }
    (fixture, proposals.try_into().unwrap())
}

async fn elect(fixture: &Fixture, proposal: &Proposal) -> Option<Epoch> {
    let CasOutcome::Won { epoch } = fixture.store.primary_cas(proposal).await.unwrap() else { return None };
    Some(epoch)
}

async fn announced(fixture: &Fixture, since: &FeedPosition, kind: ChangeKind) -> usize {
    let changes = fixture.store.changes_since(Some(since)).await.unwrap().changes;
    changes.iter().filter(|change| change.kind == kind && matches!(change.scope, Scope::Repository(..))).count()
}

#[tokio::test]
async fn concurrent_reads_share_a_statement_and_each_gets_its_own_row() {
    let (fixture, [first, second]) = proposals().await;
    elect(&fixture, &second).await.unwrap();
    let store = &fixture.store;
    let path = |path: &str| Target::Path(first.virtual_storage.clone(), path.parse().unwrap());
    let targets = [path("r1"), path("a \"b\""), Target::Id(first.repository), Target::Id(RepositoryId(99)), path("r1")];

    let facts = join_all(targets.iter().map(async |target| store.election_facts(target).await.unwrap())).await;
    let replicas = join_all(targets.iter().map(async |target| store.replica_facts(target).await.unwrap())).await;
    let incumbents = join_all(targets.iter().map(async |target| store.incumbent(target).await.unwrap())).await;
    let up_to_date = join_all(targets.iter().map(async |target| store.up_to_date(target).await.unwrap())).await;

    assert_eq!(facts.iter().flatten().map(|read| read.facts.at.0).collect::<BTreeSet<_>>().len(), 1);
    let rows = |read: &Option<ElectionSnapshot>| {
        read.clone()
            .map(|ElectionSnapshot { facts, .. }| (facts.repository, facts.epoch, facts.replicas, facts.assignments))
    };
    for (place, target) in targets.iter().enumerate() {
        let alone = store.election_facts(target).await.unwrap();
        assert_eq!(rows(&facts[place]), rows(&alone));
        assert_eq!(rows(&replicas[place]), rows(&alone));
        assert_eq!(incumbents[place], store.incumbent(target).await.unwrap());
        assert_eq!(up_to_date[place], store.up_to_date(target).await.unwrap());
    }
}

#[tokio::test]
async fn concurrent_elections_share_a_commit_and_each_is_checked_and_announced() {
    let (fixture, mut all) = proposals::<6>().await;
    all[1].expected.facts_version.0 -= 1;
    all[2].expected.at.0 = 0;
    all[3].proposer.incarnation.0 += 1;
    all[5] = Proposal { decision: DecisionId::new("rival").unwrap(), to: Some(storage("g3")), ..all[4].clone() };
    let since = fixture.store.changes_since(None).await.unwrap().position;

    let won = join_all(all.iter().map(|proposal| elect(&fixture, proposal))).await;
    assert_eq!(won[1..4], [None; 3]);
    assert_ne!(won[4].is_some(), won[5].is_some());
    for (proposal, epoch) in all.iter().zip(&won).filter(|(_, epoch)| epoch.is_some()) {
        let facts = fixture.facts(proposal.repository).await.facts;
        assert_eq!((&facts.primary, &facts.epoch), (&proposal.to, epoch));
    }
    assert_eq!(join_all(all.iter().map(|proposal| elect(&fixture, proposal))).await, won, "a retry");
    let commits = "SELECT count(DISTINCT xmin::text) FROM decisions";
    assert_eq!(raw(&fixture.url).await.query_one(commits, &[]).await.unwrap().get::<_, i64>(0), 1);
    assert_eq!(announced(&fixture, &since, ChangeKind::Primaries).await, 2);
}

#[tokio::test]
async fn a_locked_repository_blocks_only_its_own_election() {
    let (fixture, [locked, free]) = proposals().await;
    let holder = raw(&fixture.url).await;
    holder.batch_execute("BEGIN; SELECT FROM repositories WHERE relative_path = 'r0' FOR UPDATE").await.unwrap();
    let (won, ()) = tokio::join!(elect(&fixture, &locked), async {
        elect(&fixture, &free).await.unwrap();
        holder.batch_execute("ROLLBACK").await.unwrap();
    });
    assert!(won.is_some());
}

#[tokio::test]
async fn writes_that_count_together_drop_and_announce_their_own_replicas() {
    let (fixture, all) = proposals::<3>().await;
    let mut writes = Vec::new();
    for (proposal, applied) in all.iter().zip([set(&["g1", "g2"]), set(&["g1", "g2", "g3"]), set(&["g1", "g3"])]) {
        let fence = Fence { epoch: proposal.expected.epoch.unwrap(), primary: storage("g1") };
        writes.push(AppliedWrite::new(proposal.repository, fence, applied, Copies::AtLeast(2)));
    }
    let in_sync: Vec<_> = writes.iter().map(|write| write.applied.clone()).collect();
    let since = fixture.store.changes_since(None).await.unwrap().position;

    for generation in [1, 2].map(Generation) {
        let outcomes = fixture.store.writes_acknowledge(&writes).await.unwrap().unwrap();
        for ((write, in_sync), outcome) in writes.iter_mut().zip(&in_sync).zip(outcomes) {
            let Outcome::Done(WriteResult::Acknowledged(done)) = outcome else { panic!("{outcome:?}") };
            assert_eq!((done.generation, done.outdated), (generation, (in_sync.len() < 3).then_some(Generation(0))));
            assert_eq!(fixture.facts(write.repository).await.facts.up_to_date(), *in_sync);
            // A dropped replica that applies the next write stays outdated.
            write.applied = set(&["g1", "g2", "g3"]);
        }
        assert_eq!(announced(&fixture, &since, ChangeKind::Replicas).await, 2);
    }
}

#[tokio::test]
async fn a_warm_up_changes_no_row_and_uses_no_epoch() {
    let fixture = Fixture::new().await;
    fixture.create("r", Some("g1")).await;
    fixture.vote(1, &[("g1", Opinion::Up)]).await;
    let client = raw(&fixture.url).await;
    let contents = async || {
        let all = "SELECT schema_to_xml('public', true, false, '')::text || last_value FROM primary_epochs";
        client.query_one(all, &[]).await.unwrap().get::<_, String>(0)
    };
    let before = contents().await;
    // Leaves an idle connection in each pool.
    fixture.store.health_facts().await.unwrap();
    fixture.store.storages_recorded().await.unwrap();
    fixture.store.warm_up(&fixture.voter).await.unwrap();
    assert_eq!(contents().await, before);
}
