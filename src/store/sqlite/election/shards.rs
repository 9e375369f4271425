//! One primary for a whole virtual storage: facts and commits.

use crate::rules::{
    election::{Lags, RecordedShard, ShardFacts},
    epoch::Epoch,
    health::consensus::HealthFacts,
    ids::{Storage, VirtualStorage},
};
use crate::store::sqlite::{
    SqliteStore,
    cache::notify,
    dsl::{DAY, Now, ifnull, sum},
    epoch::{current_era, next_epoch},
    repository::{Decision, record_decision},
    schema::{decisions, node_status, repositories, shard_changes, shard_primaries, storage_repositories as replicas},
    snapshot::{Snapshot, VoteRecord, commit_context, time},
};
use crate::store::{
    Answer, CasOutcome, ChangeKind, PrimaryChange, ShardProposal, ShardSnapshot, ShardStore, StoreOp,
    models::{HistoryRow, page_size},
};
use diesel::{delete, insert_into, prelude::*, update};

/// An invalid storage name is an error, because that storage may be receiving writes.
#[derive(HasQuery)]
#[diesel(table_name = shard_primaries)]
struct ShardPrimary {
    node_name: Storage,
    demoted: bool,
    epoch: Option<Epoch>,
    elected_at: i64,
}

fn recorded(conn: &mut SqliteConnection, shard: &VirtualStorage) -> QueryResult<Option<ShardPrimary>> {
    ShardPrimary::query().filter(shard_primaries::shard_name.eq(shard)).get_result(conn).optional()
}

/// Sums over the replicas without joining each to its repository; repositories without a generation are few, so excluding
/// them is cheap.
fn read_lags(conn: &mut SqliteConnection, shard: &VirtualStorage) -> QueryResult<Lags> {
    let all = repositories::table.filter(repositories::virtual_storage.eq(shard));
    let unwritten = all.filter(repositories::generation.is_null()).select(repositories::repository_id);
    let held: Vec<(String, i64)> = replicas::table
        .filter(replicas::virtual_storage.eq(shard).and(replicas::repository_id.ne_all(unwritten)))
        .group_by(replicas::storage)
        .select((replicas::storage, ifnull(sum((replicas::generation + 1).nullable()), 0)))
        .load(conn)?;
    let held = held.into_iter().filter_map(|(storage, held)| Some((storage.parse().ok()?, held))).collect();
    Ok(Lags { expected: all.select(sum(repositories::generation + 1)).get_result(conn)?, held })
}

fn read_facts(conn: &mut SqliteConnection, shard: VirtualStorage, lags: bool) -> QueryResult<ShardSnapshot> {
    let snapshot = Snapshot::begin(conn)?;
    let recorded = recorded(conn, &shard)?.map(|row| RecordedShard {
        storage: row.node_name,
        demoted: row.demoted,
        epoch: row.epoch,
        elected_age: snapshot.age(row.elected_at),
    });
    let votes = VoteRecord::query().filter(node_status::shard_name.eq(&shard));
    let votes = votes.order((node_status::praefect_name, node_status::node_name)).load(conn)?;
    let facts = ShardFacts {
        cluster: snapshot.stored.cluster.clone(),
        recorded,
        era: current_era(conn)?,
        at: time(snapshot.now),
        attributes: snapshot.attributes(conn, &shard)?,
        lags: lags.then(|| read_lags(conn, &shard)).transpose()?,
        health: HealthFacts { votes: snapshot.votes(votes), supervisors: snapshot.supervisors(conn)? },
        virtual_storage: shard,
    };
    Ok(ShardSnapshot { facts, settings: snapshot.stored })
}

fn compare_and_set(conn: &mut SqliteConnection, proposal: &ShardProposal) -> QueryResult<CasOutcome> {
    let ShardProposal { decision, virtual_storage, to, proposer, why, evidence, .. } = proposal;
    let history = shard_changes::table.filter(shard_changes::virtual_storage.eq(virtual_storage));
    // The response to an earlier attempt may have been lost.
    let earlier = history.filter(shard_changes::decision.eq(decision)).select(shard_changes::epoch);
    if let Some(epoch) = earlier.get_result(conn).optional()? {
        return Ok(CasOutcome::Won { epoch });
    }
    let previous = recorded(conn, virtual_storage)?;
    let seen = previous.as_ref().and_then(|row| row.epoch);
    if !commit_context(conn, proposer)?.is_some_and(|context| proposal.is_allowed(seen, &context)) {
        return Ok(CasOutcome::Lost);
    }

    let epoch = next_epoch(conn)?;
    let key = shard_primaries::shard_name.eq(virtual_storage);
    let state = (shard_primaries::epoch.eq(epoch), shard_primaries::demoted.eq(to.is_none()));
    if let Some(storage) = to {
        let election = (shard_primaries::elected_by_praefect.eq(&proposer.name), shard_primaries::elected_at.eq(Now));
        let row = (shard_primaries::node_name.eq(storage), state, election);
        let insert = insert_into(shard_primaries::table).values((key, row));
        insert.on_conflict(shard_primaries::shard_name).do_update().set(row).execute(conn)?;
    } else {
        update(shard_primaries::table.filter(key)).set(state).execute(conn)?;
    }

    let kind = if to.is_some() { "elect_shard" } else { "demote_shard" };
    record_decision(conn, &Decision { id: decision, kind, why, by: proposer, evidence })?;
    let change = (
        shard_changes::epoch.eq(epoch),
        shard_changes::virtual_storage.eq(virtual_storage),
        shard_changes::previous.eq(previous.filter(|row| !row.demoted).map(|row| row.node_name)),
        shard_changes::current.eq(to),
        shard_changes::decision.eq(decision),
        shard_changes::at.eq(Now),
    );
    insert_into(shard_changes::table).values(change).execute(conn)?;
    // Old rows are deleted here, because the primary of a virtual storage rarely changes.
    delete(history.filter(shard_changes::at.lt(Now - 30 * DAY))).execute(conn)?;
    notify(conn, ChangeKind::Primaries, serde_json::json!({ "virtual_storage": virtual_storage }))?;
    Ok(CasOutcome::Won { epoch })
}

impl ShardStore for SqliteStore {
    fn shard_facts<'a>(&'a self, virtual_storage: &'a VirtualStorage, lags: bool) -> Answer<'a, ShardSnapshot> {
        let shard = virtual_storage.clone();
        self.read_snapshot(StoreOp::ShardFacts, move |conn| read_facts(conn, shard, lags))
    }

    fn shard_cas<'a>(&'a self, proposal: &'a ShardProposal) -> Answer<'a, CasOutcome> {
        let proposal = proposal.clone();
        self.write(StoreOp::ShardCas, move |conn| compare_and_set(conn, &proposal))
    }

    fn shard_history<'a>(&'a self, virtual_storage: &'a VirtualStorage, limit: u32) -> Answer<'a, Vec<PrimaryChange>> {
        let changes = shard_changes::table
            .left_join(decisions::table)
            .filter(shard_changes::virtual_storage.eq(virtual_storage.clone()))
            .order(shard_changes::epoch.desc())
            .limit(page_size(limit))
            .select((
                shard_changes::epoch,
                shard_changes::previous,
                shard_changes::current,
                (Now - shard_changes::at) * 1_000,
                decisions::why.nullable(),
                decisions::supervisor.nullable(),
                decisions::evidence.nullable(),
            ));
        self.read(StoreOp::ShardHistory, |conn| {
            Ok(changes.load::<HistoryRow>(conn)?.into_iter().map(Into::into).collect())
        })
    }
}
