//! The parts that all snapshots of facts share: time, settings, supervisors, votes and the attributes of storages.

use super::{
    dsl::{Now, list},
    epoch::current_era,
    schema::{node_status, pauses, settings, storages, supervisors},
};
use crate::rules::{
    election::StorageAttributes,
    epoch::Revision,
    health::consensus::{MemberRow, Opinion, QuorumPolicy, SupervisorRow, VoteRow},
    ids::{ClusterId, Incarnation, Storage, VirtualStorage, Voter},
    settings::{Profile, Settings, WithoutCandidate},
    time::{Age, DatabaseTime},
};
use crate::store::{StoredSettings, commit_rules::CommitContext, models::parse_node};
use diesel::{dsl, prelude::*};
use std::{collections::BTreeMap, time::Duration};

#[derive(Queryable, Selectable)]
#[diesel(table_name = settings)]
struct SettingsRecord {
    cluster_id: ClusterId,
    revision: i64,
    profile: Profile,
    policy: QuorumPolicy,
    expected_supervisors: Option<i64>,
    voter_ttl_ms: i64,
    vote_ttl_ms: i64,
    decision_ttl_ms: i64,
    without_candidate: WithoutCandidate,
    praefect_notifications: bool,
}

#[derive(HasQuery)]
#[diesel(table_name = supervisors)]
pub(super) struct SupervisorRecord {
    pub(super) name: String,
    pub(super) incarnation: Incarnation,
    pub(super) heartbeat_at: i64,
    registered_at: i64,
    recused_since: Option<i64>,
}

#[derive(HasQuery)]
#[diesel(table_name = node_status)]
pub(super) struct VoteRecord {
    praefect_name: String,
    shard_name: String,
    node_name: String,
    verdict: Option<Opinion>,
    incarnation: Option<Incarnation>,
    last_contact_attempt_at: Option<i64>,
    last_seen_active_at: Option<i64>,
}

#[derive(HasQuery)]
#[diesel(table_name = storages)]
pub(super) struct StorageRecord {
    pub(super) virtual_storage: String,
    pub(super) storage: String,
    #[diesel(deserialize_as = i64)]
    priority: i32,
    draining: bool,
    pub(super) draining_until: Option<i64>,
    pub(super) penalised_at: Option<i64>,
    pub(super) penalty_until: Option<i64>,
}

impl StorageRecord {
    pub(super) fn attributes(&self, now: i64) -> StorageAttributes {
        let draining = self.draining && self.draining_until.is_none_or(|until| until > now);
        StorageAttributes { priority: self.priority, draining, penalised: self.penalty_until > Some(now) }
    }
}

pub(super) fn time(stamp: i64) -> DatabaseTime {
    DatabaseTime(stamp.saturating_mul(1_000))
}

/// The moment to which all ages of a transaction refer, and the settings then.
pub(super) struct Snapshot {
    pub(super) now: i64,
    pub(super) stored: StoredSettings,
}

impl Snapshot {
    /// Must be the first statement of a read, or its facts would be older than their time says. `NotFound` before the
    /// settings are seeded.
    pub(super) fn begin(conn: &mut SqliteConnection) -> QueryResult<Self> {
        let (now, row): (_, SettingsRecord) =
            settings::table.select((Now, SettingsRecord::as_select())).get_result(conn)?;
        // The table's constraints keep the numbers positive.
        let settings = Settings {
            profile: row.profile,
            policy: row.policy,
            expected_supervisors: row.expected_supervisors.map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
            voter_ttl: Duration::from_millis(row.voter_ttl_ms.unsigned_abs()),
            vote_ttl: Duration::from_millis(row.vote_ttl_ms.unsigned_abs()),
            decision_ttl: Duration::from_millis(row.decision_ttl_ms.unsigned_abs()),
            without_candidate: row.without_candidate,
            praefect_notifications: row.praefect_notifications,
        };
        let revision = Revision(row.revision.unsigned_abs());
        Ok(Self { now, stored: StoredSettings { cluster: row.cluster_id, revision, settings } })
    }

    /// `None`: the stamp is out of range.
    pub(super) fn age(&self, stamp: i64) -> Option<Age> {
        self.now.checked_sub(stamp)?.checked_mul(1_000).map(Age)
    }

    /// `None`: the row is invalid, which must not disable the other supervisors.
    pub(super) fn supervisor(&self, row: &SupervisorRecord) -> Option<SupervisorRow> {
        Some(SupervisorRow {
            name: row.name.parse().ok()?,
            incarnation: row.incarnation,
            heartbeat_age: self.age(row.heartbeat_at)?,
            registered_age: self.age(row.registered_at)?,
            recused: row.recused_since.is_some(),
        })
    }

    pub(super) fn supervisors(&self, conn: &mut SqliteConnection) -> QueryResult<Vec<SupervisorRow>> {
        let rows = SupervisorRecord::query().order(supervisors::name).load(conn)?;
        Ok(rows.iter().filter_map(|row| self.supervisor(row)).collect())
    }

    /// Skips rows with invalid names.
    pub(super) fn votes(&self, rows: Vec<VoteRecord>) -> Vec<VoteRow> {
        let vote = |row: VoteRecord| {
            Some(VoteRow {
                supervisor: row.praefect_name.try_into().ok()?,
                node: parse_node(&row.shard_name, &row.node_name)?,
                opinion: row.verdict,
                incarnation: row.incarnation,
                contact_age: row.last_contact_attempt_at.and_then(|stamp| self.age(stamp)),
                seen_age: row.last_seen_active_at.and_then(|stamp| self.age(stamp)),
            })
        };
        rows.into_iter().filter_map(vote).collect()
    }

    pub(super) fn votes_about<'a>(
        &self,
        conn: &mut SqliteConnection,
        virtual_storage: &VirtualStorage,
        storages: impl IntoIterator<Item = &'a Storage>,
    ) -> QueryResult<Vec<VoteRow>> {
        let rows = VoteRecord::query()
            .filter(node_status::shard_name.eq(virtual_storage).and(node_status::node_name.eq_any(list(storages))))
            .order((node_status::node_name, node_status::praefect_name));
        Ok(self.votes(rows.load(conn)?))
    }

    pub(super) fn attributes(
        &self,
        conn: &mut SqliteConnection,
        virtual_storage: &VirtualStorage,
    ) -> QueryResult<BTreeMap<Storage, StorageAttributes>> {
        let rows = StorageRecord::query().filter(storages::virtual_storage.eq(virtual_storage)).load(conn)?;
        Ok(rows.iter().filter_map(|row| Some((row.storage.parse().ok()?, row.attributes(self.now)))).collect())
    }

    /// The supervisors that vote in a virtual storage; empty unless the policy is `half`, which counts them.
    pub(super) fn members(&self, conn: &mut SqliteConnection, shard: &VirtualStorage) -> QueryResult<Vec<MemberRow>> {
        if self.stored.settings.policy != QuorumPolicy::Half {
            return Ok(Vec::new());
        }
        let contacts = node_status::table
            .filter(node_status::shard_name.eq(shard))
            .group_by(node_status::praefect_name)
            .select((node_status::praefect_name, dsl::max(node_status::last_contact_attempt_at)))
            .order(node_status::praefect_name);
        let member = |(name, contact): (String, Option<i64>)| {
            let contact_age = self.age(contact?)?;
            Some(MemberRow { virtual_storage: shard.clone(), supervisor: name.parse().ok()?, contact_age })
        };
        Ok(contacts.load(conn)?.into_iter().filter_map(member).collect())
    }
}

/// What every commit of a decision depends on. `None` before the settings are seeded.
pub(super) fn commit_context(conn: &mut SqliteConnection, proposer: &Voter) -> QueryResult<Option<CommitContext>> {
    let Some(snapshot) = Snapshot::begin(conn).optional()? else { return Ok(None) };
    let proposer = SupervisorRecord::query().find(&proposer.name).get_result(conn).optional()?;
    Ok(Some(CommitContext {
        at: time(snapshot.now),
        era: current_era(conn)?,
        proposer: proposer.and_then(|row| snapshot.supervisor(&row)),
        paused: dsl::select(dsl::exists(pauses::table.filter(pauses::until.gt(snapshot.now)))).get_result(conn)?,
        settings: snapshot.stored,
    }))
}
