//! Decodes the JSON documents of PostgreSQL, in which one round trip returns rows of several tables.
//!
//! Times are microseconds; ages are `now - stamp`. To save space a row may be an array, in the order of its struct's fields.

use super::{
    FailoverOutcome, FailoverSnapshot, HealthSnapshot, RepositoryPage, ShardSnapshot, StoreError, StoreErrorKind,
    StoreOp, StoredSettings, election::raw_epoch, models::ListedRow,
};
use crate::rules::{
    election::{Lags, RecordedShard, ShardFacts, StorageAttributes, penalty::Penalty},
    epoch::{Epoch, Era, FactsVersion, Generation},
    failover::{FailoverFacts, FailoverRepository},
    health::consensus::{HealthFacts, MemberRow, Opinion, SupervisorRow, VoteRow},
    ids::{Incarnation, NodeId, RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage},
    time::{Age, DatabaseTime},
};
use serde::{Deserialize, Deserializer, de::DeserializeOwned, de::Error as _};
use std::collections::BTreeMap;

/// Decodes a document, or returns an error that names the invalid part.
pub(super) fn decode<T: DeserializeOwned>(op: StoreOp, json: &str) -> Result<T, StoreError> {
    serde_json::from_str(json)
        .map_err(|error| StoreError::with_source(op, StoreErrorKind::BadRow(error.to_string()), error))
}

/// A name in a table that Praefect also writes; `None` if it is invalid. Such a row is skipped: one bad name must not
/// disable all supervisors.
struct Foreign<T>(Option<T>);

impl<'de, T: TryFrom<String>> Deserialize<'de> for Foreign<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|name| Foreign(T::try_from(name).ok()))
    }
}

/// `{"supervisor","virtual_storage","storage","opinion","incarnation","contact_age","seen_age"}`
#[derive(Deserialize)]
struct VoteDoc {
    supervisor: Foreign<SupervisorName>,
    virtual_storage: Foreign<VirtualStorage>,
    storage: Foreign<Storage>,
    opinion: Option<Opinion>,
    incarnation: Option<Incarnation>,
    contact_age: Option<Age>,
    seen_age: Option<Age>,
}

impl VoteDoc {
    fn row(self) -> Option<VoteRow> {
        Some(VoteRow {
            supervisor: self.supervisor.0?,
            node: NodeId::new(self.virtual_storage.0?, self.storage.0?),
            opinion: self.opinion,
            incarnation: self.incarnation,
            contact_age: self.contact_age,
            seen_age: self.seen_age,
        })
    }
}

/// `{"virtual_storage","supervisor","contact_age"}`
#[derive(Deserialize)]
struct MemberDoc {
    virtual_storage: VirtualStorage,
    supervisor: Foreign<SupervisorName>,
    contact_age: Age,
}

impl MemberDoc {
    fn row(self) -> Option<MemberRow> {
        let MemberDoc { virtual_storage, supervisor, contact_age } = self;
        Some(MemberRow { virtual_storage, supervisor: supervisor.0?, contact_age })
    }
}

/// Decodes members and skips invalid names.
pub(super) fn members(op: StoreOp, json: &str) -> Result<Vec<MemberRow>, StoreError> {
    Ok(decode::<Vec<MemberDoc>>(op, json)?.into_iter().filter_map(MemberDoc::row).collect())
}

/// Supervisor rows: `{"name","incarnation","heartbeat_age","registered_age","recused"}`. A row with an invalid value
/// (such as an infinite stamp) is skipped, so that it does not disable the others.
#[derive(Deserialize)]
#[serde(transparent)]
struct SupervisorDocs(Vec<serde_json::Value>);

impl SupervisorDocs {
    /// Returns the valid rows, and the names of the invalid ones.
    fn rows(self) -> (Vec<SupervisorRow>, Vec<String>) {
        let (mut rows, mut ignored) = (Vec::new(), Vec::new());
        for doc in self.0 {
            match SupervisorRow::deserialize(&doc) {
                Ok(row) => rows.push(row),
                Err(_) => ignored.push(doc.get("name").unwrap_or_default().to_string().chars().take(80).collect()),
            }
        }
        (rows, ignored)
    }
}

/// `{"at","settings","marks":{..},"votes":[..],"supervisors":[..]}`; `votes` has only those with a changed mark.
#[derive(Deserialize)]
pub(super) struct HealthDoc {
    at: DatabaseTime,
    settings: StoredSettings,
    marks: BTreeMap<String, String>,
    votes: Vec<VoteDoc>,
    supervisors: SupervisorDocs,
    penalties: Vec<PenaltyDoc>,
    /// Whether old versions of supervisors' rows fill so many pages that a plain read is slow.
    pub(super) crowded: bool,
}

#[derive(Deserialize)]
struct PenaltyDoc {
    virtual_storage: Foreign<VirtualStorage>,
    storage: Foreign<Storage>,
    since: Option<DatabaseTime>,
    until: DatabaseTime,
}

impl PenaltyDoc {
    /// `None`: the name is invalid, so no node can have it.
    fn entry(self) -> Option<(NodeId, Penalty)> {
        let node = NodeId::new(self.virtual_storage.0?, self.storage.0?);
        Some((node, Penalty { since: self.since, until: self.until }))
    }
}

impl HealthDoc {
    /// Completes the snapshot with the votes from `known` that have an unchanged mark.
    pub(super) fn after(self, known: Option<&HealthSnapshot>) -> HealthSnapshot {
        let HealthDoc { at, settings, marks, .. } = self;
        let votes = self.votes.into_iter().filter_map(VoteDoc::row).collect();
        let (supervisors, ignored) = self.supervisors.rows();
        let penalties = self.penalties.into_iter().filter_map(PenaltyDoc::entry).collect();
        HealthSnapshot { at, settings, facts: HealthFacts { votes, supervisors }, penalties, ignored, marks }
            .completed_from(known)
    }
}

/// Sums of generations: expected for a complete copy, and held by each storage.
#[derive(Deserialize)]
struct LagsDoc {
    expected: Option<i64>,
    held: Vec<HeldDoc>,
}

#[derive(Deserialize)]
struct HeldDoc {
    storage: Foreign<Storage>,
    held: i64,
}

/// Attributes of a storage. Rows with an invalid name are skipped.
#[derive(Deserialize)]
struct AttributesDoc {
    storage: Foreign<Storage>,
    #[serde(flatten)]
    attributes: StorageAttributes,
}

impl AttributesDoc {
    fn entry(self) -> Option<(Storage, StorageAttributes)> {
        Some((self.storage.0?, self.attributes))
    }
}

/// The row of a virtual storage. An invalid storage name is an error, because that storage may be receiving writes.
#[derive(Deserialize)]
struct RecordedDoc {
    storage: Storage,
    demoted: bool,
    #[serde(deserialize_with = "raw_epoch::optional")]
    epoch: Option<Epoch>,
    elected_age: Option<Age>,
}

/// Facts about one virtual storage; `lags` is NULL if not requested.
#[derive(Deserialize)]
pub(super) struct ShardDoc {
    at: DatabaseTime,
    settings: StoredSettings,
    era: Era,
    virtual_storage: VirtualStorage,
    recorded: Option<RecordedDoc>,
    attributes: Vec<AttributesDoc>,
    lags: Option<LagsDoc>,
    votes: Vec<VoteDoc>,
    supervisors: SupervisorDocs,
}

impl From<ShardDoc> for ShardSnapshot {
    fn from(doc: ShardDoc) -> ShardSnapshot {
        let lags = |LagsDoc { expected, held }| Lags {
            expected,
            held: held.into_iter().filter_map(|row: HeldDoc| Some((row.storage.0?, row.held))).collect(),
        };
        let recorded = |RecordedDoc { storage, demoted, epoch, elected_age }| RecordedShard {
            storage,
            demoted,
            epoch,
            elected_age,
        };
        let facts = ShardFacts {
            cluster: doc.settings.cluster.clone(),
            virtual_storage: doc.virtual_storage,
            recorded: doc.recorded.map(recorded),
            era: doc.era,
            at: doc.at,
            attributes: doc.attributes.into_iter().filter_map(AttributesDoc::entry).collect(),
            lags: doc.lags.map(lags),
            health: HealthFacts {
                votes: doc.votes.into_iter().filter_map(VoteDoc::row).collect(),
                supervisors: doc.supervisors.rows().0,
            },
        };
        ShardSnapshot { facts, settings: doc.settings }
    }
}

/// Facts about the repositories that one node leads. Empty lists may be NULL.
/// An invalid repository does not affect the others.
#[derive(Deserialize)]
pub(super) struct FailoverDoc {
    at: DatabaseTime,
    settings: StoredSettings,
    era: Era,
    attributes: Vec<AttributesDoc>,
    votes: Vec<VoteDoc>,
    supervisors: SupervisorDocs,
    members: Vec<MemberDoc>,
    until: Option<RepositoryId>,
    repositories: Vec<Led>,
}

/// A repository, or the id of an unreadable one with the reason.
enum Led {
    Row(LedDoc),
    Unreadable(RepositoryId, String),
}

impl<'de> Deserialize<'de> for Led {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let row = serde_json::Value::deserialize(deserializer)?;
        LedDoc::deserialize(&row).map(Led::Row).or_else(|why| {
            let repository = row.get(0).ok_or_else(|| D::Error::custom("a repository without an id"))?;
            let repository = RepositoryId::deserialize(repository).map_err(D::Error::custom)?;
            Ok(Led::Unreadable(repository, why.to_string().chars().take(500).collect()))
        })
    }
}

#[derive(Deserialize)]
struct LedDoc {
    repository: RepositoryId,
    relative_path: RelativePath,
    generation: Option<Generation>,
    #[serde(deserialize_with = "raw_epoch::optional")]
    epoch: Option<Epoch>,
    facts_version: FactsVersion,
    replicas: Option<Vec<(Storage, Generation)>>,
    marked: Option<Vec<Storage>>,
    assignments: Option<Vec<Storage>>,
}

impl LedDoc {
    fn row(self) -> FailoverRepository {
        let LedDoc { repository, relative_path, generation, epoch, facts_version, replicas, marked, assignments } =
            self;
        let (mut replicas, mut assignments) = (replicas.unwrap_or_default(), assignments.unwrap_or_default());
        replicas.sort_unstable();
        assignments.sort_unstable();
        let marked = marked.unwrap_or_default();
        FailoverRepository {
            repository,
            relative_path,
            generation,
            epoch,
            facts_version,
            replicas,
            marked,
            assignments,
        }
    }
}

impl FailoverDoc {
    pub(super) fn snapshot(self, node: &NodeId) -> FailoverSnapshot {
        let (mut repositories, mut unreadable) = (Vec::new(), BTreeMap::new());
        for led in self.repositories {
            match led {
                Led::Row(row) => repositories.push(row.row()),
                Led::Unreadable(repository, why) => drop(unreadable.insert(repository, why)),
            }
        }
        let facts = FailoverFacts {
            cluster: self.settings.cluster.clone(),
            node: node.clone(),
            era: self.era,
            at: self.at,
            attributes: self.attributes.into_iter().filter_map(AttributesDoc::entry).collect(),
            votes: self.votes.into_iter().filter_map(VoteDoc::row).collect(),
            supervisors: self.supervisors.rows().0,
            members: self.members.into_iter().filter_map(MemberDoc::row).collect(),
            repositories,
            unreadable,
            until: self.until,
        };
        FailoverSnapshot { facts, settings: self.settings }
    }
}

/// Result of a batch: `{"outcome":"done","won":[[repository,epoch],..]}`, `busy` or `era_changed`.
#[derive(Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub(super) enum FailoverOutcomeDoc {
    Done { won: Vec<WonDoc> },
    Busy,
    EraChanged,
}

/// A repository and its new epoch.
#[derive(Deserialize)]
pub(super) struct WonDoc {
    repository: RepositoryId,
    #[serde(with = "raw_epoch")]
    epoch: Epoch,
}

impl From<FailoverOutcomeDoc> for FailoverOutcome {
    fn from(doc: FailoverOutcomeDoc) -> FailoverOutcome {
        match doc {
            FailoverOutcomeDoc::Done { won } => {
                FailoverOutcome::Done(won.into_iter().map(|WonDoc { repository, epoch }| (repository, epoch)).collect())
            }
            FailoverOutcomeDoc::Busy => FailoverOutcome::Busy,
            FailoverOutcomeDoc::EraChanged => FailoverOutcome::EraChanged,
        }
    }
}

#[derive(Deserialize)]
pub(super) struct PageDoc {
    next: Option<RepositoryId>,
    repositories: Vec<ListedRow>,
}

impl From<PageDoc> for RepositoryPage {
    fn from(PageDoc { next, repositories }: PageDoc) -> Self {
        Self { repositories: repositories.into_iter().filter_map(ListedRow::read).collect(), next }
    }
}
