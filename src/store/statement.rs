//! Handwritten SQL with its parameters, for what the query DSL cannot express.
//!
//! Replaces `diesel::sql_query`, which is never cached; that doubles the cost of a lookup. This one is cached by its
//! text. Placeholders are `$1` on PostgreSQL, and `?1` or `:name` on SQLite.

#![cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "SQLite binds only texts and numbers"))]

use crate::rules::{
    election::Target,
    ids::{NodeId, Voter},
};
use diesel::{
    backend::Backend,
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    query_dsl::RunQueryDslSupport,
    result::QueryResult,
    serialize::ToSql,
    sql_types::{BigInt, Bool, HasSqlType, Integer, Nullable, Text, Untyped},
};

#[derive(Debug, Clone)]
enum Bind {
    Text(String),
    OptionalText(Option<String>),
    BigInt(i64),
    OptionalBigInt(Option<i64>),
    OptionalInteger(Option<i32>),
    OptionalBool(Option<bool>),
}

/// SQL text with its parameters in order.
#[derive(Debug, Clone)]
pub(super) struct Statement {
    sql: &'static str,
    binds: Vec<Bind>,
}

impl Statement {
    pub(super) fn new(sql: &'static str) -> Self {
        Self { sql, binds: Vec::new() }
    }
    /// Finds one repository: `by_id` takes its id, `by_path` its virtual storage and its path.
    pub(super) fn about(target: &Target, by_id: &'static str, by_path: &'static str) -> Self {
        match target {
            Target::Id(id) => Self::new(by_id).bigint(id.0),
            Target::Path(virtual_storage, path) => {
                Self::new(by_path).text(virtual_storage.as_str()).text(path.as_str())
            }
        }
    }

    /// Adds a node's virtual storage and storage.
    pub(super) fn node(self, node: &NodeId) -> Self {
        self.text(node.virtual_storage.as_str()).text(node.storage.as_str())
    }

    /// Adds a supervisor's name and incarnation.
    pub(super) fn voter(self, voter: &Voter) -> Self {
        self.text(voter.name.as_str()).bigint(voter.incarnation.0)
    }

    pub(super) fn text(mut self, value: impl Into<String>) -> Self {
        self.binds.push(Bind::Text(value.into()));
        self
    }
    pub(super) fn optional_text(mut self, value: Option<impl Into<String>>) -> Self {
        self.binds.push(Bind::OptionalText(value.map(Into::into)));
        self
    }
    pub(super) fn bigint(mut self, value: i64) -> Self {
        self.binds.push(Bind::BigInt(value));
        self
    }
    pub(super) fn optional_bigint(mut self, value: Option<i64>) -> Self {
        self.binds.push(Bind::OptionalBigInt(value));
        self
    }
    pub(super) fn optional_integer(mut self, value: Option<i32>) -> Self {
        self.binds.push(Bind::OptionalInteger(value));
        self
    }
    pub(super) fn optional_bool(mut self, value: Option<bool>) -> Self {
        self.binds.push(Bind::OptionalBool(value));
        self
    }
}

impl<DB> QueryFragment<DB> for Statement
where
    DB: Backend + HasSqlType<Text> + HasSqlType<BigInt> + HasSqlType<Integer> + HasSqlType<Bool>,
    String: ToSql<Text, DB>,
    i64: ToSql<BigInt, DB>,
    i32: ToSql<Integer, DB>,
    bool: ToSql<Bool, DB>,
    Option<String>: ToSql<Nullable<Text>, DB>,
    Option<i64>: ToSql<Nullable<BigInt>, DB>,
    Option<i32>: ToSql<Nullable<Integer>, DB>,
    Option<bool>: ToSql<Nullable<Bool>, DB>,
{
    fn walk_ast<'b>(&'b self, mut pass: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        pass.push_sql(self.sql);
        for bind in &self.binds {
            match bind {
                Bind::Text(value) => pass.push_bind_param_value_only::<Text, _>(value)?,
                Bind::OptionalText(value) => pass.push_bind_param_value_only::<Nullable<Text>, _>(value)?,
                Bind::BigInt(value) => pass.push_bind_param_value_only::<BigInt, _>(value)?,
                Bind::OptionalBigInt(value) => pass.push_bind_param_value_only::<Nullable<BigInt>, _>(value)?,
                Bind::OptionalInteger(value) => pass.push_bind_param_value_only::<Nullable<Integer>, _>(value)?,
                Bind::OptionalBool(value) => pass.push_bind_param_value_only::<Nullable<Bool>, _>(value)?,
            }
        }
        Ok(())
    }
}

impl QueryId for Statement {
    type QueryId = ();
    const HAS_STATIC_QUERY_ID: bool = false;
}

impl Query for Statement {
    type SqlType = Untyped;
}

impl RunQueryDslSupport for Statement {}

/// The row of a statement that returns one JSON document.
#[derive(diesel::QueryableByName)]
pub(super) struct Document {
    #[diesel(sql_type = Nullable<Text>)]
    pub(super) document: Option<String>,
}
