//! The store's pools as a diesel-async connection, with the deadlines and retries of an operation.
//!
//! diesel-async's own `AsyncPgConnection` runs only the migrations, which have a session. It prepares every statement by
//! name in a round trip of its own, even with its cache disabled. Behind a transaction pooler the statement would then run
//! in a session that does not know it. It also changes settings of the session, and drops the SQLSTATE of errors.

use super::{
    PostgresStore,
    connection::{Response, request::Request, row::ResultRow},
    errors,
};
use crate::store::{Answer, StoreError, StoreOp};
use diesel::{
    QueryResult,
    pg::Pg,
    query_builder::{AsQuery, QueryFragment, QueryId},
    result::Error,
};
use diesel_async::{
    AsyncConnectionCore, RunQueryDsl, SimpleAsyncConnection,
    methods::{ExecuteDsl, LoadQuery},
};
use futures_util::{
    FutureExt, StreamExt, TryFutureExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use std::time::Duration;

type Rows = BoxStream<'static, QueryResult<ResultRow>>;

/// Each statement takes a connection from the pool, and is a transaction of its own.
#[derive(Clone, Copy)]
pub(super) struct Executor<'a> {
    store: &'a PostgresStore,
    op: StoreOp,
    /// Replaces `statement_timeout`.
    time_limit: Option<Duration>,
}

impl PostgresStore {
    /// Returns the rows of a query.
    pub(super) fn load<'a, U: Send>(&'a self, op: StoreOp, query: impl Loads<'a, U>) -> Answer<'a, Vec<U>> {
        self.load_within(op, None, query)
    }

    /// Returns the rows of a query, each converted to a type of the port.
    pub(super) fn load_into<'a, U: Into<T> + Send + 'a, T: 'a>(
        &'a self,
        op: StoreOp,
        query: impl Loads<'a, U>,
    ) -> Answer<'a, Vec<T>> {
        Box::pin(self.load(op, query).map_ok(|rows| rows.into_iter().map(U::into).collect()))
    }

    pub(super) fn load_within<'a, U: Send>(
        &'a self,
        op: StoreOp,
        time_limit: Option<Duration>,
        query: impl Loads<'a, U>,
    ) -> Answer<'a, Vec<U>> {
        let mut executor = Executor { store: self, op, time_limit };
        Box::pin(async move { query.load(&mut executor).boxed().await.map_err(|error| store_error(op, error)) })
    }

    /// Returns whether the statement changed a row.
    pub(super) fn execute<'a>(&'a self, op: StoreOp, statement: impl ExecuteDsl<Executor<'a>>) -> Answer<'a, bool> {
        let changed = ExecuteDsl::execute(statement, &mut Executor { store: self, op, time_limit: None });
        Box::pin(changed.map_ok(|rows| rows > 0).map_err(move |error| store_error(op, error)))
    }
}

/// A query with rows of type `U`.
pub(super) trait Loads<'a, U>: LoadQuery<'a, Executor<'a>, U> + RunQueryDsl<Executor<'a>> + Send + 'a {}
impl<'a, U, Q: LoadQuery<'a, Executor<'a>, U> + RunQueryDsl<Executor<'a>> + Send + 'a> Loads<'a, U> for Q {}

// These take the query as a trait object, so that they are compiled once.
impl<'a> Executor<'a> {
    fn rows(self, query: &dyn QueryFragment<Pg>) -> BoxFuture<'a, QueryResult<Rows>> {
        self.send(query).map_ok(|response| stream::iter(response.rows).map(Ok).boxed()).boxed()
    }

    fn affected(self, statement: &dyn QueryFragment<Pg>) -> BoxFuture<'a, QueryResult<usize>> {
        self.send(statement).map_ok(|response| response.affected).boxed()
    }

    fn send(self, query: &dyn QueryFragment<Pg>) -> impl Future<Output = QueryResult<Response>> + use<'a> {
        let request = Request::new(self.op, query);
        let response = async move { self.store.send(self.op, &request?, self.time_limit).await };
        // `DatabaseError` would lose the kind and the cause; `store_error` unpacks this variant.
        response.map_err(|error| Error::QueryBuilderError(Box::new(error)))
    }
}

fn store_error(op: StoreOp, error: Error) -> StoreError {
    let other = |error| errors::of_query(op, error, None, false);
    let Error::QueryBuilderError(cause) = error else { return other(error) };
    cause.downcast().map_or_else(|cause| other(Error::QueryBuilderError(cause)), |error| *error)
}

impl SimpleAsyncConnection for Executor<'_> {
    /// Takes a single statement.
    fn batch_execute(&mut self, sql: &str) -> impl Future<Output = QueryResult<()>> {
        self.send(&diesel::sql_query(sql)).map_ok(drop)
    }
}

impl<'a> AsyncConnectionCore for Executor<'a> {
    type ExecuteFuture<'conn, 'query> = BoxFuture<'a, QueryResult<usize>>;
    type LoadFuture<'conn, 'query> = BoxFuture<'a, QueryResult<Self::Stream<'conn, 'query>>>;
    type Stream<'conn, 'query> = Rows;
    type Row<'conn, 'query> = ResultRow;
    type Backend = Pg;

    fn load<'conn, 'query, T>(&'conn mut self, query: T) -> Self::LoadFuture<'conn, 'query>
    where
        T: AsQuery<Query: QueryFragment<Pg> + QueryId + 'query> + 'query,
    {
        self.rows(&query.as_query())
    }

    fn execute_returning_count<'conn, 'query, T>(&'conn mut self, statement: T) -> Self::ExecuteFuture<'conn, 'query>
    where
        T: QueryFragment<Pg> + QueryId + 'query,
    {
        self.affected(&statement)
    }
}
