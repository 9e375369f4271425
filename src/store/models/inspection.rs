//! The rows of reports over all repositories. Their queries aggregate twice, which the query DSL cannot express.

use crate::rules::{
    epoch::Epoch,
    ids::{Storage, VirtualStorage},
    inspection::{ChangeGroup, ChangeSummary, Placement},
    time::Age,
};
use crate::store::RepositoriesCount;
use diesel::{
    QueryableByName,
    sql_types::{BigInt, Nullable, Text},
};
use std::str::FromStr;

/// The valid names in a JSON array.
fn names<T: FromStr, C: FromIterator<T>>(json: &str) -> C {
    let names: Vec<Option<String>> = serde_json::from_str(json).unwrap_or_default();
    names.iter().flatten().flat_map(|name| name.parse()).collect()
}

#[derive(QueryableByName)]
pub(crate) struct CountRow {
    #[diesel(sql_type = Text)]
    virtual_storage: VirtualStorage,
    #[diesel(sql_type = Nullable<Text>)]
    primary: Option<Storage>,
    #[diesel(sql_type = BigInt)]
    repositories: i64,
    #[diesel(sql_type = BigInt)]
    unavailable: i64,
}

impl From<CountRow> for RepositoriesCount {
    fn from(CountRow { virtual_storage, primary, repositories, unavailable }: CountRow) -> Self {
        let [repositories, unavailable] = [repositories, unavailable].map(i64::unsigned_abs);
        Self { virtual_storage, primary, repositories, unavailable }
    }
}

#[derive(QueryableByName)]
pub(crate) struct PlacementRow {
    #[diesel(sql_type = Text)]
    virtual_storage: String,
    #[diesel(sql_type = Nullable<Text>)]
    primary: Option<String>,
    #[diesel(sql_type = BigInt)]
    replicas: i64,
    /// Joined by the character 31, which no name contains.
    #[diesel(sql_type = Nullable<Text>)]
    up_to_date: Option<String>,
    #[diesel(sql_type = BigInt)]
    repositories: i64,
}

impl PlacementRow {
    pub(crate) fn read(self) -> Option<Placement> {
        Some(Placement {
            virtual_storage: self.virtual_storage.parse().ok()?,
            primary: self.primary.and_then(|name| name.parse().ok()),
            replicas: self.replicas.try_into().ok()?,
            up_to_date: self.up_to_date.iter().flat_map(|names| names.split('\u{1f}')).flat_map(str::parse).collect(),
            repositories: self.repositories.unsigned_abs(),
        })
    }
}

/// Changes of primaries with one cause. `elected`, `supervisors` and `ids` are JSON arrays; a large group has no `ids`.
#[derive(QueryableByName)]
pub(crate) struct ChangesRow {
    #[diesel(sql_type = Nullable<Text>)]
    virtual_storage: Option<String>,
    #[diesel(sql_type = Text)]
    previous: String,
    #[diesel(sql_type = Text)]
    elected: String,
    #[diesel(sql_type = Nullable<Text>)]
    why: Option<String>,
    #[diesel(sql_type = Text)]
    supervisors: String,
    #[diesel(sql_type = BigInt)]
    repositories: i64,
    #[diesel(sql_type = Nullable<Text>)]
    relative_path: Option<String>,
    #[diesel(sql_type = BigInt)]
    first_age: Age,
    #[diesel(sql_type = BigInt)]
    last_age: Age,
    #[diesel(sql_type = BigInt)]
    epoch: i64,
    #[diesel(sql_type = Nullable<Text>)]
    ids: Option<String>,
}

impl ChangesRow {
    pub(crate) fn read(self) -> Option<ChangeGroup> {
        let summary = ChangeSummary {
            virtual_storage: self.virtual_storage.and_then(|name| name.parse().ok()),
            previous: self.previous.parse().ok(),
            current: names(&self.elected),
            why: self.why,
            supervisors: names(&self.supervisors),
            repositories: self.repositories.unsigned_abs(),
            relative_path: self.relative_path.and_then(|path| path.parse().ok()),
            first: self.first_age,
            last: self.last_age,
            epoch: Epoch::from_i64(self.epoch).ok()?,
        };
        Some(ChangeGroup { summary, ids: self.ids.and_then(|ids| serde_json::from_str(&ids).ok()) })
    }
}
