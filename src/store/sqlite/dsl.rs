//! Additions to diesel's query DSL, which keep statements cached and on their indexes.
//!
//! diesel prepares a statement anew each time if it is an update or upsert, or contains `sql()` or a list of values. Here
//! is a replacement for each. SQLite itself plans a statement anew when its `LIMIT` is bound, so single rows are read with
//! `get_result`, not with `first` or `single_value`.

use super::schema::repositories;
use crate::rules::ids::{NodeId, RelativePath, VirtualStorage};
use diesel::{
    backend::Backend,
    expression::array_comparison::{AsInExpression, InExpression},
    expression::{AsExpression, ValidGrouping, is_aggregate},
    prelude::*,
    query_builder::{AstPass, CollectedQuery, MoveableBindCollector, QueryBuilder, QueryFragment, QueryId},
    sql_types::{BigInt, Bool, DieselNumericOps, Nullable, SingleValue, SqlType, Text},
    sqlite::{Sqlite, SqliteQueryBuilder},
};
use serde::Serialize;
use std::marker::PhantomData;

/// In the unit of stamps.
pub(super) const HOUR: i64 = 3_600_000;
pub(super) const DAY: i64 = 24 * HOUR;

/// Defines expressions of constant SQL.
macro_rules! literals {
    ($($(#[$attribute:meta])* $name:ident: $type:ty = $sql:literal;)+) => {$(
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, QueryId, ValidGrouping)]
        pub(super) struct $name;
        impl Expression for $name {
            type SqlType = $type;
        }
        impl<QS> AppearsOnTable<QS> for $name {}
        impl<QS> SelectableExpression<QS> for $name {}
        impl QueryFragment<Sqlite> for $name {
            fn walk_ast<'b>(&'b self, mut pass: AstPass<'_, 'b, Sqlite>) -> QueryResult<()> {
                pass.push_sql($sql);
                Ok(())
            }
        }
    )+};
}

literals! {
    /// The database's time, in milliseconds since 1970 like all stamps. Constant within a statement.
    #[derive(DieselNumericOps)]
    Now: BigInt = "CAST(unixepoch('subsec') * 1000 AS INTEGER)";
    RowId: BigInt = "rowid";

    // SQLite uses a partial index, or one on an expression, only for a query that repeats its text.

    /// Whether a job of `replication_queue` marks a replica for deletion.
    IsMark: Bool = "state NOT IN ('completed', 'dead', 'cancelled') AND json_extract(job, '$.change') = 'delete_replica'";
    /// Compare it with `column + 0`: a bare column has an affinity, which rules out the index.
    JobRepository: BigInt = "json_extract(job, '$.repository_id')";
    JobStorage: Text = "json_extract(job, '$.target_node_storage')";
    /// The stage in the indexes `moves_waiting` and `moves_started`.
    Waiting: Text = "'waiting'";
    /// The condition of the index `replications_unfinished`.
    WasTried: Bool = "tries > 0";
}

pub(super) fn now(conn: &mut SqliteConnection) -> QueryResult<i64> {
    diesel::select(Now).get_result(conn)
}

#[diesel::dsl::auto_type(no_type_alias)]
pub(super) fn has_path<'a>(virtual_storage: &'a VirtualStorage, path: &'a RelativePath) -> _ {
    repositories::virtual_storage.eq(virtual_storage).and(repositories::relative_path.eq(path))
}

/// The SQL type of [`node`].
#[derive(SqlType, QueryId)]
#[allow(unreachable_pub, reason = "diesel makes the type of a function public")]
pub struct Node;

#[declare_sql_function]
extern "SQL" {
    /// The row value `(virtual_storage, storage)`.
    #[sql_name = ""]
    fn node(virtual_storage: Text, storage: Text) -> Node;
    fn ifnull(value: Nullable<BigInt>, otherwise: BigInt) -> BigInt;
    fn glob(pattern: Text, text: Text) -> Bool;
    fn instr(text: Text, part: Text) -> BigInt;
    fn json_set(json: Nullable<Text>, path: Text, value: Text) -> Nullable<Text>;
    /// diesel's own `sum` returns a decimal.
    #[aggregate]
    fn sum(value: Nullable<BigInt>) -> Nullable<BigInt>;
}

/// The right side of `eq_any` as one JSON parameter, so that SQLite's limit on parameters does not apply.
#[derive(QueryId)]
pub(super) struct List<ST> {
    /// Depends on `ST` alone, as `QueryId` requires.
    select: &'static str,
    json: String,
    element: PhantomData<ST>,
}

pub(super) fn list<ST: SingleValue>(values: impl IntoIterator<Item: AsExpression<ST> + Serialize>) -> List<ST> {
    List { select: "SELECT value", json: json_array(values), element: PhantomData }
}

pub(super) fn node_list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> List<Node> {
    let select = "SELECT value ->> 'virtual_storage', value ->> 'storage'";
    List { select, json: json_array(nodes), element: PhantomData }
}

/// Names and numbers can always be encoded; SQLite would reject the empty text.
pub(super) fn json_array(values: impl IntoIterator<Item: Serialize>) -> String {
    serde_json::to_string(&Vec::from_iter(values)).unwrap_or_default()
}

impl<ST> QueryFragment<Sqlite> for List<ST> {
    fn walk_ast<'b>(&'b self, mut pass: AstPass<'_, 'b, Sqlite>) -> QueryResult<()> {
        pass.push_sql(self.select);
        pass.push_sql(" FROM json_each(");
        pass.push_bind_param::<Text, _>(&self.json)?;
        pass.push_sql(")");
        Ok(())
    }
}

impl<ST: SingleValue> Expression for List<ST> {
    type SqlType = ST;
}
impl<ST: SingleValue, QS> AppearsOnTable<QS> for List<ST> {}
impl<ST, GB> ValidGrouping<GB> for List<ST> {
    type IsAggregate = is_aggregate::Never;
}
impl<ST: SqlType> InExpression for List<ST> {
    type SqlType = ST;
    fn is_empty(&self) -> bool {
        false
    }
    fn is_array(&self) -> bool {
        false
    }
}
impl<ST: SqlType> AsInExpression<ST> for List<ST> {
    type InExpression = Self;
    fn as_in_expression(self) -> Self {
        self
    }
}

pub(super) trait ExecuteCached: QueryFragment<Sqlite> + Sized {
    /// Like `execute`, but caches the statement by its text, of which it must have few variants. Preparing an update
    /// compiles all triggers of its table.
    fn execute_cached(self, conn: &mut SqliteConnection) -> QueryResult<usize> {
        let mut sql = SqliteQueryBuilder::new();
        self.to_sql(&mut sql, &Sqlite)?;
        let mut binds = <Sqlite as Backend>::BindCollector::default();
        self.collect_binds(&mut binds, &mut (), &Sqlite)?;
        conn.execute_returning_count(&CollectedQuery::new(sql.finish(), true, binds.moveable()))
    }
}
impl<T: QueryFragment<Sqlite>> ExecuteCached for T {}
