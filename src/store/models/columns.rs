//! Names, numbers and enums of `rules` as column types. A value is validated when it is read, and diesel's error names
//! its column.

use crate::rules::{epoch, ids, time::Age};
use diesel::{
    backend::Backend,
    deserialize::{self, FromSql, Queryable},
    expression::AsExpression,
    internal::derives::as_expression::Bound,
    serialize::{self, Output, ToSql},
    sql_types::{BigInt, Nullable, Text},
};

macro_rules! as_expression {
    ($sql:ty, [$($type:ty),+]) => {$(
        impl AsExpression<$sql> for $type {
            type Expression = Bound<$sql, Self>;
            fn as_expression(self) -> Self::Expression {
                Bound::new(self)
            }
        }
    )+};
}

/// Reads types from columns of `$sql`, by way of `$raw`. Also stands in for `derive(AsExpression, FromSqlRow)`, because
/// `rules` does not know diesel.
macro_rules! from_sql {
    ($sql:ident as $raw:ty, $parse:expr, [$($type:ty),+]) => {$(
        as_expression!($sql, [$type, &$type, &&$type]);
        as_expression!(Nullable<$sql>, [$type, &$type, &&$type]);
        impl<DB: Backend> ToSql<Nullable<$sql>, DB> for $type where Self: ToSql<$sql, DB> {
            fn to_sql<'b>(&'b self, out: &mut Output<'b, '_, DB>) -> serialize::Result {
                ToSql::<$sql, DB>::to_sql(self, out)
            }
        }
        impl<DB: Backend> Queryable<$sql, DB> for $type where Self: FromSql<$sql, DB> {
            type Row = Self;
            fn build(row: Self) -> deserialize::Result<Self> {
                Ok(row)
            }
        }
        impl<DB: Backend> FromSql<$sql, DB> for $type where $raw: FromSql<$sql, DB> {
            fn from_sql(value: DB::RawValue<'_>) -> deserialize::Result<Self> {
                <$raw>::from_sql(value).and_then($parse)
            }
        }
    )+};
}

macro_rules! names {
    ($($type:ty),+) => {$(
        from_sql!(Text as String, |name| Ok(Self::new(name)?), [$type]);
        impl<DB: Backend> ToSql<Text, DB> for $type where str: ToSql<Text, DB> {
            fn to_sql<'b>(&'b self, out: &mut Output<'b, '_, DB>) -> serialize::Result {
                self.as_str().to_sql(out)
            }
        }
    )+};
}
names!(ids::VirtualStorage, ids::Storage, ids::RelativePath, ids::SupervisorName);
names!(ids::ClusterId, ids::DecisionId, ids::EpochLogId);

macro_rules! numbers {
    ($($type:ty),+) => {$(
        from_sql!(BigInt as i64, |number| Ok(Self(number)), [$type]);
        impl<DB: Backend> ToSql<BigInt, DB> for $type where i64: ToSql<BigInt, DB> {
            fn to_sql<'b>(&'b self, out: &mut Output<'b, '_, DB>) -> serialize::Result {
                self.0.to_sql(out)
            }
        }
    )+};
}
numbers!(ids::RepositoryId, ids::Incarnation, epoch::Generation, epoch::FactsVersion, Age);
from_sql!(BigInt as i64, |raw| Ok(Self::from_i64(raw)?), [epoch::Epoch]);

impl<DB: Backend> Queryable<(Text, Text), DB> for ids::NodeId
where
    String: FromSql<Text, DB>,
{
    type Row = (ids::VirtualStorage, ids::Storage);

    fn build((virtual_storage, storage): Self::Row) -> deserialize::Result<Self> {
        Ok(Self { virtual_storage, storage })
    }
}

/// On PostgreSQL only functions write epochs and handle these enums.
#[cfg(feature = "sqlite")]
mod owned {
    use super::*;
    use crate::rules::{health::consensus, placement, settings};
    use diesel::{serialize::IsNull, sqlite::Sqlite};

    impl ToSql<BigInt, Sqlite> for epoch::Epoch {
        fn to_sql<'b>(&'b self, out: &mut Output<'b, '_, Sqlite>) -> serialize::Result {
            out.set_value(self.to_i64());
            Ok(IsNull::No)
        }
    }

    /// Stores a variant under the name that serde gives it.
    macro_rules! enums {
        ($($type:ty),+) => {$(
            from_sql!(Text as String, |name| Ok(serde_json::from_value(name.into())?), [$type]);
            impl ToSql<Text, Sqlite> for $type {
                fn to_sql<'b>(&'b self, out: &mut Output<'b, '_, Sqlite>) -> serialize::Result {
                    out.set_value(serde_json::from_value::<String>(serde_json::to_value(self)?)?);
                    Ok(IsNull::No)
                }
            }
        )+};
    }
    enums!(settings::Profile, settings::WithoutCandidate, consensus::QuorumPolicy, consensus::Opinion);
    enums!(placement::MoveReason, placement::Stage, crate::store::placement::NodeState);
}
