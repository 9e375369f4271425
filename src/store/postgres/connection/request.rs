//! Encodes a diesel query for tokio-postgres.

use crate::store::{StoreError, StoreErrorKind, StoreOp};
use diesel::{
    pg::{Pg, PgMetadataLookup, PgQueryBuilder, PgTypeMetadata},
    query_builder::{QueryBuilder, QueryFragment, bind_collector::RawBytesBindCollector},
};
use std::error::Error;
use tokio_postgres::types::{IsNull, ToSql, Type, private::BytesMut, to_sql_checked};

type BoxError = Box<dyn Error + Send + Sync>;

pub(crate) struct Request {
    pub(super) sql: String,
    pub(super) types: Vec<Type>,
    pub(super) values: Vec<Option<Encoded>>,
}

impl Request {
    pub(crate) fn new(op: StoreOp, query: &dyn QueryFragment<Pg>) -> Result<Self, StoreError> {
        Self::encode(query).map_err(|error| StoreError::with_source(op, StoreErrorKind::Other, error))
    }

    fn encode(query: &dyn QueryFragment<Pg>) -> Result<Self, BoxError> {
        let mut sql = PgQueryBuilder::new();
        query.to_sql(&mut sql, &Pg)?;
        let mut collector = RawBytesBindCollector::<Pg>::new();
        query.collect_binds(&mut collector, &mut BuiltInTypes, &Pg)?;
        let types: Option<_> = collector.metadata.iter().map(|kind| Type::from_oid(kind.oid().ok()?)).collect();
        let values = collector.binds.into_iter().map(|bytes| bytes.map(Encoded)).collect();
        Ok(Self { sql: sql.finish(), types: types.ok_or("a parameter has no built-in type")?, values })
    }
}

/// Looks up no custom type, which would cost a round trip.
struct BuiltInTypes;

impl PgMetadataLookup for BuiltInTypes {
    fn lookup_type(&mut self, _name: &str, _schema: Option<&str>) -> PgTypeMetadata {
        PgTypeMetadata::new(0, 0)
    }
}

/// A parameter in the server's binary format.
#[derive(Debug)]
pub(super) struct Encoded(Vec<u8>);

impl ToSql for Encoded {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, BoxError> {
        out.extend_from_slice(&self.0);
        Ok(IsNull::No)
    }
    fn accepts(_: &Type) -> bool {
        true
    }
    to_sql_checked!();
}
