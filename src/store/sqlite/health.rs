//! Settings, supervisors and votes.

use super::{
    SqliteStore,
    cache::notify,
    dsl::{DAY, ExecuteCached, HOUR, Now, ifnull, list, node, node_list, now, sum},
    epoch,
    error::bad_row,
    schema::{changes, decisions, eras, node_status, primary_changes, settings, storages, supervisors},
    snapshot::{Snapshot, StorageRecord, SupervisorRecord, VoteRecord, time},
};
use crate::rules::{
    election::penalty::Penalty,
    epoch::{Epoch, Era, Given},
    health::{
        consensus::{HealthFacts, Opinion, QuorumPolicy},
        recusal::RecusalReason,
    },
    ids::{Incarnation, NodeId, SupervisorName, Voter},
    settings::{Profile, Settings, WithoutCandidate},
    time::{DatabaseTime, micros},
};
use crate::store::{
    Answer, ChangeKind, EpochLogStore, HealthSnapshot, HealthStore, Heartbeat, InspectionStore, OperationStore,
    Registered, Registration, StoreOp, StoredSettings, VoteBatch, VotesWritten,
    commit_rules::{NameHolder, Takeover, is_first_of_minute},
    models::parse_node,
};
use diesel::{delete, dsl, insert_into, prelude::*, update};
use std::{collections::BTreeMap, time::Duration};

#[derive(Insertable, AsChangeset)]
#[diesel(table_name = settings, treat_none_as_null = true)]
struct NewSettings {
    profile: Profile,
    policy: QuorumPolicy,
    expected_supervisors: Option<i64>,
    voter_ttl_ms: i64,
    vote_ttl_ms: i64,
    decision_ttl_ms: i64,
    without_candidate: WithoutCandidate,
    praefect_notifications: bool,
}

impl From<&Settings> for NewSettings {
    fn from(wanted: &Settings) -> Self {
        let millis = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        Self {
            profile: wanted.profile,
            policy: wanted.policy,
            expected_supervisors: wanted.expected_supervisors.map(i64::from),
            voter_ttl_ms: millis(wanted.voter_ttl),
            vote_ttl_ms: millis(wanted.vote_ttl),
            decision_ttl_ms: millis(wanted.decision_ttl),
            without_candidate: wanted.without_candidate,
            praefect_notifications: wanted.praefect_notifications,
        }
    }
}

/// Stores the first settings, with the cluster's id and its first era. Returns the settings in force.
fn seed_settings(conn: &mut SqliteConnection, wanted: &NewSettings) -> QueryResult<StoredSettings> {
    let cluster = settings::cluster_id.eq(uuid::Uuid::new_v4().to_string());
    let row = (settings::id.eq(1), cluster, wanted);
    let is_new = insert_into(settings::table).values(row).on_conflict_do_nothing().execute(conn)? > 0;
    if is_new && eras::table.count().get_result::<i64>(conn)? == 0 {
        let first = (eras::era.eq(1), eras::since.eq(Now), eras::reason.eq("first start"));
        insert_into(eras::table).values(first).execute(conn)?;
    }
    Ok(Snapshot::begin(conn)?.stored)
}

#[derive(HasQuery)]
#[diesel(table_name = supervisors)]
struct Holder {
    incarnation: Incarnation,
    heartbeat_at: i64,
    superseded_live_at: Option<i64>,
    process: Option<String>,
    attempt: Option<i64>,
}

impl Holder {
    fn at(self, snapshot: &Snapshot) -> NameHolder {
        let is_within = |stamp, limit| snapshot.age(stamp).is_some_and(|age| age.is_within(limit));
        NameHolder {
            incarnation: self.incarnation,
            live: is_within(self.heartbeat_at, snapshot.stored.settings.voter_ttl),
            took_over_lately: self.superseded_live_at.is_some_and(|stamp| is_within(stamp, Duration::from_secs(60))),
            process: self.process,
            attempt: self.attempt,
        }
    }
}

fn register(conn: &mut SqliteConnection, registration: &Registration) -> QueryResult<Registered> {
    let unseeded = || bad_row("settings: the row is missing; settings_seed creates it");
    let snapshot = Snapshot::begin(conn).optional()?.ok_or_else(unseeded)?;
    let name = &registration.name;
    let holder = Holder::query().find(name).get_result(conn).optional()?.map(|row| row.at(&snapshot));
    let superseded_live_at = match NameHolder::takeover(holder.as_ref(), registration) {
        Ok(Takeover::Free) => Some(supervisors::superseded_live_at.eq(None)),
        Ok(Takeover::Live) => Some(supervisors::superseded_live_at.eq(Some(snapshot.now))),
        Ok(Takeover::Own) => None,
        Err(rejection) => return Ok(rejection),
    };

    prune(conn, name)?;
    let incarnation = Incarnation(epoch::raise_counter(conn, "incarnations", 1)?);
    store_watched_nodes(conn, &Voter { name: name.clone(), incarnation }, &registration.nodes)?;
    notify(conn, ChangeKind::Votes, name)?;

    let now = now(conn)?;
    let row = (
        supervisors::incarnation.eq(incarnation),
        supervisors::registered_at.eq(now),
        supervisors::heartbeat_at.eq(now),
        supervisors::version.eq(&registration.version),
        supervisors::address.eq(&registration.address),
        supervisors::process.eq(registration.process.as_str()),
        supervisors::attempt.eq(registration.attempt),
        supervisors::recused_since.eq(None::<i64>),
        supervisors::recused_reason.eq(None::<&str>),
        superseded_live_at,
    );
    let insert = insert_into(supervisors::table).values((supervisors::name.eq(name), row));
    insert.on_conflict(supervisors::name).do_update().set(row).execute(conn)?;
    Ok(Registered::Registered { incarnation, at: time(now) })
}

#[derive(Insertable)]
#[diesel(table_name = node_status, treat_none_as_default_value = false)]
struct VoteKey<'a> {
    praefect_name: &'a SupervisorName,
    shard_name: &'a str,
    node_name: &'a str,
}

fn vote_key<'a>(voter: &'a Voter, node: &'a NodeId) -> VoteKey<'a> {
    VoteKey { praefect_name: &voter.name, shard_name: node.virtual_storage.as_str(), node_name: node.storage.as_str() }
}

/// Creates and deletes rows so that they match these nodes; existing rows stay. Returns whether anything changed.
fn store_watched_nodes(conn: &mut SqliteConnection, voter: &Voter, nodes: &[NodeId]) -> QueryResult<bool> {
    let mut changed = delete(node_status::table)
        .filter(node_status::praefect_name.eq(&voter.name))
        .filter(node(node_status::shard_name, node_status::node_name).ne_all(node_list(nodes)))
        .execute(conn)?;
    let silent = (node_status::verdict.eq(Opinion::None), node_status::incarnation.eq(voter.incarnation));
    for watched in nodes {
        let row = (vote_key(voter, watched), silent);
        changed += insert_into(node_status::table).values(row).on_conflict_do_nothing().execute(conn)?;
    }
    Ok(changed > 0)
}

pub(super) fn is_registered(conn: &mut SqliteConnection, voter: &Voter) -> QueryResult<bool> {
    let row = supervisors::table.find(&voter.name).filter(supervisors::incarnation.eq(voter.incarnation));
    dsl::select(dsl::exists(row)).get_result(conn)
}

/// Deletes old rows. The number per call is limited, so that the first start after a long pause is not slow.
fn prune(conn: &mut SqliteConnection, own_name: &SupervisorName) -> QueryResult<()> {
    // Boxed, a subquery may read the table of its statement.
    let old = changes::table.filter(changes::at.lt(Now - HOUR)).select(changes::id).limit(10_000);
    delete(changes::table.filter(changes::id.eq_any(old.into_boxed()))).execute(conn)?;
    let old = primary_changes::table.filter(primary_changes::at.lt(Now - 30 * DAY)).select(primary_changes::epoch);
    delete(primary_changes::table.filter(primary_changes::epoch.eq_any(old.limit(10_000).into_boxed())))
        .execute(conn)?;
    let old = decisions::table.filter(decisions::at.lt(Now - 30 * DAY)).select(decisions::id).limit(10_000);
    delete(decisions::table.filter(decisions::id.eq_any(old.into_boxed()))).execute(conn)?;
    let is_silent = supervisors::heartbeat_at.lt(Now - DAY).and(supervisors::name.ne(own_name));
    delete(supervisors::table.filter(is_silent)).execute(conn)?;

    // Votes of unregistered supervisors count by their stamps alone, and not at all after a day.
    let left_behind = node_status::table
        .filter(node_status::praefect_name.ne(own_name))
        .filter(node_status::praefect_name.ne_all(supervisors::table.select(supervisors::name)))
        .filter(ifnull(node_status::last_contact_attempt_at, 0).lt(Now - DAY))
        .filter(ifnull(node_status::last_seen_active_at, 0).lt(Now - DAY))
        .select(node_status::id)
        .limit(1_000);
    delete(node_status::table.filter(node_status::id.eq_any(left_behind.into_boxed()))).execute(conn).map(drop)
}

fn heartbeat(conn: &mut SqliteConnection, voter: &Voter) -> QueryResult<Heartbeat> {
    let Some(snapshot) = Snapshot::begin(conn).optional()? else { return Ok(Heartbeat::Gone) };
    let Some(holder) = Holder::query().find(&voter.name).get_result(conn).optional()? else {
        return Ok(Heartbeat::Gone);
    };
    let last = time(holder.heartbeat_at);
    if let Some(rejection) = holder.at(&snapshot).heartbeat_rejection(voter) {
        return Ok(rejection);
    }
    update(supervisors::table.find(&voter.name))
        .set(supervisors::heartbeat_at.eq(snapshot.now))
        .execute_cached(conn)?;
    let at = time(snapshot.now);
    if is_first_of_minute(last, at) {
        prune(conn, &voter.name)?;
    }
    Ok(Heartbeat::Alive { at, settings_revision: snapshot.stored.revision })
}

/// In an update, `None` keeps the stored value.
#[derive(Default, HasQuery, Insertable, AsChangeset)]
#[diesel(table_name = node_status)]
struct Vote {
    verdict: Option<Opinion>,
    incarnation: Option<Incarnation>,
    vote_number: Option<i64>,
    last_contact_attempt_at: Option<i64>,
    last_seen_active_at: Option<i64>,
}

fn write_votes(conn: &mut SqliteConnection, voter: &Voter, batch: &VoteBatch) -> QueryResult<VotesWritten> {
    if !is_registered(conn, voter)? {
        return Ok(VotesWritten::NotMine);
    }
    let now = now(conn)?;
    let mut changed = 0;
    for (about, opinion) in &batch.votes {
        let new = Vote {
            verdict: Some(*opinion),
            incarnation: Some(voter.incarnation),
            vote_number: Some(batch.number),
            last_contact_attempt_at: (*opinion != Opinion::None).then_some(now),
            last_seen_active_at: (*opinion == Opinion::Up).then_some(now),
        };
        let row = node_status::table
            .filter(node_status::praefect_name.eq(&voter.name))
            .filter(node_status::shard_name.eq(&about.virtual_storage).and(node_status::node_name.eq(&about.storage)));
        let old = row.select(Vote::as_select()).get_result(conn).optional()?.unwrap_or_default();
        // A vote without a number is older than any.
        if (old.incarnation, old.vote_number) >= (new.incarnation, new.vote_number) {
            continue;
        }
        // A missing row, and an opinion of an older incarnation or of Praefect, count as `none`.
        let previous = if old.incarnation == new.incarnation { old.verdict } else { Some(Opinion::None) };
        changed += u32::from(previous != new.verdict);
        if update(row).set(&new).execute_cached(conn)? == 0 {
            insert_into(node_status::table).values((vote_key(voter, about), &new)).execute_cached(conn)?;
        }
    }
    if changed > 0 {
        notify(conn, ChangeKind::Votes, &voter.name)?;
    }
    Ok(VotesWritten::Written { changed })
}

/// All supervisors, and the votes of those whose mark is not the known one.
fn read_health(conn: &mut SqliteConnection, known: &BTreeMap<String, String>) -> QueryResult<HealthSnapshot> {
    let snapshot = Snapshot::begin(conn)?;

    // A mark combines values that only grow while the rows stay the same, so it never repeats.
    type Mark = (i64, Option<i64>, Option<i64>, Option<i64>, Option<i64>);
    let mark = (
        dsl::count_star(),
        sum(node_status::id.nullable()),
        sum(node_status::incarnation),
        sum(node_status::vote_number),
        dsl::max(node_status::last_contact_attempt_at),
    );
    let marks: Vec<(String, Mark)> = node_status::table
        .group_by(node_status::praefect_name)
        .select((node_status::praefect_name, mark))
        .load(conn)?;
    let marks: BTreeMap<_, _> = marks.into_iter().map(|(name, mark)| (name, format!("{mark:?}"))).collect();
    let changed = marks.keys().filter(|name| known.get(*name) != marks.get(*name));
    let votes = VoteRecord::query().filter(node_status::praefect_name.eq_any(list(changed))).order((
        node_status::praefect_name,
        node_status::shard_name,
        node_status::node_name,
    ));

    let mut facts = HealthFacts { votes: snapshot.votes(votes.load(conn)?), supervisors: Vec::new() };
    let mut ignored = Vec::new();
    for row in SupervisorRecord::query().order(supervisors::name).load(conn)? {
        match snapshot.supervisor(&row) {
            Some(supervisor) => facts.supervisors.push(supervisor),
            None => ignored.push(serde_json::json!(row.name).to_string().chars().take(80).collect()),
        }
    }

    let penalty = |row: StorageRecord| {
        let penalty = Penalty { since: row.penalised_at.map(time), until: time(row.penalty_until?) };
        Some((parse_node(&row.virtual_storage, &row.storage)?, penalty))
    };
    let penalised = StorageRecord::query().filter(storages::penalty_until.is_not_null()).load(conn)?;
    let penalties = penalised.into_iter().filter_map(penalty).collect();
    Ok(HealthSnapshot { at: time(snapshot.now), settings: snapshot.stored, facts, penalties, ignored, marks })
}

impl HealthStore for SqliteStore {
    fn close(&self) -> Answer<'_, ()> {
        Box::pin(self.close_all())
    }
    fn settings_seed<'a>(&'a self, wanted: &'a Settings) -> Answer<'a, StoredSettings> {
        Box::pin(async move {
            // Only the first start writes, so later starts never wait for a lock.
            let op = StoreOp::SettingsSeed;
            if let Some(found) = self.read(op, |conn| Snapshot::begin(conn).optional()).await? {
                return Ok(found.stored);
            }
            let wanted = NewSettings::from(wanted);
            self.write(op, move |conn| seed_settings(conn, &wanted)).await
        })
    }

    fn settings_update<'a>(&'a self, wanted: &'a Settings) -> Answer<'a, StoredSettings> {
        let (op, wanted) = (StoreOp::SettingsUpdate, NewSettings::from(wanted));
        self.write(op, move |conn| {
            update(settings::table).set((&wanted, settings::revision.eq(settings::revision + 1))).execute(conn)?;
            // Readers of votes read the settings with them.
            notify(conn, ChangeKind::Votes, "")?;
            seed_settings(conn, &wanted)
        })
    }

    fn supervisor_register<'a>(&'a self, registration: &'a Registration) -> Answer<'a, Registered> {
        let registration = registration.clone();
        self.write(StoreOp::SupervisorRegister, move |conn| register(conn, &registration))
    }

    fn supervisor_heartbeat<'a>(&'a self, voter: &'a Voter) -> Answer<'a, Heartbeat> {
        let voter = voter.clone();
        self.write(StoreOp::SupervisorHeartbeat, move |conn| heartbeat(conn, &voter))
    }

    fn supervisor_recuse<'a>(&'a self, voter: &'a Voter, reason: Option<RecusalReason>) -> Answer<'a, bool> {
        let voter = voter.clone();
        self.write(StoreOp::SupervisorRecuse, move |conn| {
            if !is_registered(conn, &voter)? {
                return Ok(false);
            }
            let since = supervisors::recused_since.eq(reason.and(Some(now(conn)?)));
            let reason = supervisors::recused_reason.eq(reason.map(RecusalReason::as_str));
            update(supervisors::table.find(&voter.name)).set((since, reason)).execute(conn)?;
            notify(conn, ChangeKind::Votes, &voter.name).map(|()| true)
        })
    }
    fn penalty_raise<'a>(
        &'a self,
        node: &'a NodeId,
        seen: Option<DatabaseTime>,
        lasting: Duration,
    ) -> Answer<'a, bool> {
        let NodeId { virtual_storage, storage } = node.clone();
        self.write(StoreOp::PenaltyRaise, move |conn| {
            let row = storages::table.find((&virtual_storage, &storage));
            let stored: Option<Option<i64>> = row.select(storages::penalty_until).get_result(conn).optional()?;
            if stored.is_some_and(|until| until != seen.map(|seen| seen.0.div_euclid(1_000))) {
                return Ok(false);
            }
            let now = now(conn)?;
            // Never shortens an existing penalty, such as one set by an operator.
            let until = storages::penalty_until.eq(stored.flatten().max(Some(now + micros(lasting) / 1_000)));
            let penalty = (storages::penalised_at.eq(now), until, storages::penalty_reason.eq("deposed"));
            let key = (storages::virtual_storage.eq(&virtual_storage), storages::storage.eq(&storage));
            let insert = insert_into(storages::table).values((key, penalty));
            insert.on_conflict(storages::table.primary_key()).do_update().set(penalty).execute(conn).map(|_| true)
        })
    }
    fn penalty_lift<'a>(&'a self, node: &'a NodeId) -> Answer<'a, bool> {
        let row = storages::table.find((node.virtual_storage.clone(), node.storage.clone()));
        let lift = update(row.filter(storages::penalty_until.is_not_null())).set((
            storages::penalty_until.eq(None::<i64>),
            storages::penalised_at.eq(None::<i64>),
            storages::penalty_reason.eq(None::<&str>),
        ));
        self.write(StoreOp::PenaltyLift, move |conn| Ok(lift.execute(conn)? > 0))
    }
    fn supervisor_remove<'a>(&'a self, voter: &'a Voter) -> Answer<'a, bool> {
        let voter = voter.clone();
        self.write(StoreOp::SupervisorRemove, move |conn| {
            if !is_registered(conn, &voter)? {
                return Ok(false);
            }
            delete(supervisors::table.find(&voter.name)).execute(conn)?;
            delete(node_status::table.filter(node_status::praefect_name.eq(&voter.name))).execute(conn)?;
            notify(conn, ChangeKind::Votes, &voter.name)?;
            Ok(true)
        })
    }

    fn nodes_watch<'a>(&'a self, voter: &'a Voter, nodes: &'a [NodeId]) -> Answer<'a, bool> {
        let (op, voter, nodes) = (StoreOp::NodesWatch, voter.clone(), nodes.to_vec());
        self.write(op, move |conn| {
            let mine = is_registered(conn, &voter)?;
            if mine && store_watched_nodes(conn, &voter, &nodes)? {
                notify(conn, ChangeKind::Votes, &voter.name)?;
            }
            Ok(mine)
        })
    }

    fn votes_write<'a>(&'a self, voter: &'a Voter, batch: &'a VoteBatch) -> Answer<'a, VotesWritten> {
        let (voter, batch) = (voter.clone(), batch.clone());
        self.write(StoreOp::VotesWrite, move |conn| write_votes(conn, &voter, &batch))
    }

    fn epochs_given(&self) -> Answer<'_, Given> {
        self.read_snapshot(StoreOp::EpochsGiven, epoch::given)
    }
    fn inspection_store(&self) -> Option<&dyn InspectionStore> {
        Some(self)
    }

    fn operation_store(&self) -> Option<&dyn OperationStore> {
        Some(self)
    }
    fn epoch_log_store(&self) -> Option<&dyn EpochLogStore> {
        Some(self)
    }
    fn era_raise<'a>(&'a self, seen: Era, reported: Option<Epoch>, why: &'a str) -> Answer<'a, Era> {
        let why = why.to_owned();
        self.write(StoreOp::EraRaise, move |conn| epoch::raise_era(conn, seen, reported, &why))
    }

    fn health_facts(&self) -> Answer<'_, HealthSnapshot> {
        self.read_snapshot(StoreOp::HealthFacts, |conn| read_health(conn, &BTreeMap::new()))
    }
    fn health_facts_since<'a>(&'a self, known: &'a HealthSnapshot) -> Answer<'a, HealthSnapshot> {
        let marks = known.marks.clone();
        let read = self.read_snapshot(StoreOp::HealthFacts, move |conn| read_health(conn, &marks));
        Box::pin(async move { Ok(read.await?.completed_from(Some(known))) })
    }
}
