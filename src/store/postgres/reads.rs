//! Reads about one repository. Concurrent ones share a statement.

use super::{PostgresStore, Request, connection::row::ResultRow, groups::Groups, json};
use crate::store::{StoreError, StoreErrorKind, StoreOp, Target, statement::Statement};
use diesel::{QueryableByName, pg::Pg, sql_types::BigInt};

pub(super) type ReadGroups = Groups<Target, Option<ResultRow>, 256, 2>;

/// The statements of a read that returns at most one row for a repository.
#[derive(Clone, Copy)]
pub(super) struct Read {
    pub(super) by_id: &'static str,
    pub(super) by_path: &'static str,
    pub(super) of_group: &'static str,
}

/// Makes a [`Read`] from a macro whose last argument is a condition on `repositories`.
macro_rules! read {
    ($select:ident $(, $argument:literal)*) => {
        $crate::store::postgres::reads::Read {
            by_id: $select!($($argument,)* "repository_id = $1"),
            by_path: $select!($($argument,)* "virtual_storage = $1 AND relative_path = $2"),
            of_group: concat!(
                "SELECT wanted.place, found.* FROM (
    SELECT place, coalesce(id, (SELECT repository_id FROM repositories WHERE virtual_storage = vs AND relative_path = path)) AS id
    FROM json_to_recordset($1::json) AS targets (place bigint, id bigint, vs text, path text) OFFSET 0) wanted, LATERAL (",
                $select!($($argument,)* "repository_id = wanted.id"),
                ") found"
            ),
        }
    };
}
pub(super) use read;

/// The index of a row's target in its group.
#[derive(QueryableByName)]
struct Place {
    #[diesel(sql_type = BigInt)]
    place: i64,
}

fn decode<T: QueryableByName<Pg>>(op: StoreOp, row: &ResultRow) -> Result<T, StoreError> {
    row.read().map_err(|error| StoreError::with_source(op, StoreErrorKind::BadRow(error.to_string()), error))
}

impl PostgresStore {
    /// All callers with the same `groups` must pass reads that return the same.
    pub(super) async fn read_about<T: QueryableByName<Pg>>(
        &self,
        op: StoreOp,
        groups: &ReadGroups,
        read: Read,
        target: &Target,
    ) -> Result<Option<T>, StoreError> {
        let row = match groups.run(target.clone(), |targets| self.read_group(op, read, targets)).await? {
            Some(row) => row,
            None => self.read_alone(op, read, target).await?,
        };
        row.map(|row| decode(op, &row)).transpose()
    }

    async fn read_alone(&self, op: StoreOp, read: Read, target: &Target) -> Result<Option<ResultRow>, StoreError> {
        let request = Request::new(op, &Statement::about(target, read.by_id, read.by_path))?;
        Ok(Box::pin(self.send(op, &request, None)).await?.rows.pop())
    }

    async fn read_group(
        &self,
        op: StoreOp,
        read: Read,
        targets: Vec<Target>,
    ) -> Result<Vec<Option<ResultRow>>, StoreError> {
        if let [target] = targets.as_slice() {
            return Ok(vec![self.read_alone(op, read, target).await?]);
        }
        let wanted = targets.iter().enumerate().map(|(place, target)| match target {
            Target::Id(id) => serde_json::json!({ "place": place, "id": id }),
            Target::Path(virtual_storage, path) => {
                serde_json::json!({ "place": place, "vs": virtual_storage, "path": path })
            }
        });
        let wanted = json(op, &wanted.collect::<Vec<_>>())?;
        let request = Request::new(op, &Statement::new(read.of_group).text(wanted))?;

        let mut found: Vec<_> = targets.iter().map(|_| None).collect();
        for row in Box::pin(self.send(op, &request, None)).await?.rows {
            let Place { place } = decode(op, &row)?;
            if let Some(slot) = usize::try_from(place).ok().and_then(|place| found.get_mut(place)) {
                *slot = Some(row);
            }
        }
        Ok(found)
    }
}
