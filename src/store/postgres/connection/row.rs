//! Lets diesel read rows of tokio-postgres.

use diesel::{
    deserialize::{self, FromSqlRow},
    pg::{Pg, PgValue},
    row::{Field, PartialRow, Row, RowIndex, RowSealed},
    sql_types::Untyped,
};
use std::{error::Error, num::NonZeroU32, ops::Range};
use tokio_postgres::types::{FromSql, Type};

/// The type id for an unknown type. All types used here have an id.
const UNKNOWN: NonZeroU32 = NonZeroU32::MAX;

pub(crate) struct ResultRow {
    row: tokio_postgres::Row,
    types: Vec<NonZeroU32>,
}

impl ResultRow {
    pub(crate) fn new(row: tokio_postgres::Row) -> ResultRow {
        let number = |column: &tokio_postgres::Column| NonZeroU32::new(column.type_().oid()).unwrap_or(UNKNOWN);
        ResultRow { types: row.columns().iter().map(number).collect(), row }
    }

    pub(crate) fn read<T: FromSqlRow<Untyped, Pg>>(&self) -> deserialize::Result<T> {
        T::build_from_row(self)
    }
}

/// The bytes of a value, if it is not NULL.
struct Raw<'a>(Option<&'a [u8]>);

impl<'a> FromSql<'a> for Raw<'a> {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Ok(Raw(Some(raw)))
    }
    fn from_sql_null(_: &Type) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Ok(Raw(None))
    }
    fn accepts(_: &Type) -> bool {
        true
    }
}

impl RowSealed for ResultRow {}

impl RowIndex<usize> for ResultRow {
    fn idx(&self, index: usize) -> Option<usize> {
        (index < self.types.len()).then_some(index)
    }
}

impl RowIndex<&str> for ResultRow {
    fn idx(&self, name: &str) -> Option<usize> {
        self.row.columns().iter().position(|column| column.name() == name)
    }
}

impl<'a> Row<'a, Pg> for ResultRow {
    type Field<'f>
        = Value<'f>
    where
        'a: 'f,
        Self: 'f;
    type InnerPartialRow = Self;

    fn field_count(&self) -> usize {
        self.types.len()
    }
    fn get<'f, I>(&'f self, index: I) -> Option<Value<'f>>
    where
        'a: 'f,
        Self: RowIndex<I>,
    {
        let index = self.idx(index)?;
        let Raw(bytes) = self.row.try_get(index).ok()?;
        Some(Value { name: self.row.columns().get(index)?.name(), bytes, kind: self.types.get(index)? })
    }
    fn partial_row(&self, range: Range<usize>) -> PartialRow<'_, Self> {
        PartialRow::new(self, range)
    }
}

pub(crate) struct Value<'a> {
    name: &'a str,
    bytes: Option<&'a [u8]>,
    kind: &'a NonZeroU32,
}

impl<'a> Field<'a, Pg> for Value<'a> {
    fn field_name(&self) -> Option<&str> {
        Some(self.name)
    }
    fn value(&self) -> Option<PgValue<'_>> {
        self.bytes.map(|bytes| PgValue::new(bytes, self.kind))
    }
}
