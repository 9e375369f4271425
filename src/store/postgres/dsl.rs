//! SQL functions for diesel's query DSL.

use crate::store::replication::millis;
use diesel::{
    data_types::PgInterval,
    prelude::*,
    sql_types::{BigInt, Interval, Nullable, Text, Timestamptz},
};
use std::time::Duration;

define_sql_function! {
    #[sql_name = "statement_timestamp"]
    fn now() -> Timestamptz;
}
define_sql_function! {
    /// Microseconds since a stamp, which must be finite.
    #[sql_name = "quorate_age"]
    fn age(stamp: Timestamptz) -> BigInt;
}
define_sql_function!(fn quorate_micros(stamp: Nullable<Timestamptz>) -> Nullable<BigInt>);
define_sql_function!(fn abs(number: BigInt) -> BigInt);
define_sql_function!(fn least(number: BigInt, other: Nullable<BigInt>) -> BigInt);
define_sql_function!(fn greatest(stamp: Nullable<Timestamptz>, other: Nullable<Timestamptz>) -> Nullable<Timestamptz>);
define_sql_function!(fn strpos(text: Text, part: Text) -> Integer);

diesel::infix_operator!(Shifted, " + ", Timestamptz, backend: diesel::pg::Pg);
type Moment = Shifted<now, diesel::dsl::AsExprOf<PgInterval, Interval>>;

pub(super) fn in_micros(micros: i64) -> Moment {
    Shifted::new(now(), PgInterval::from_microseconds(micros).into_sql::<Interval>())
}

/// At most a year ahead.
pub(super) fn from_now(time: Duration) -> Moment {
    in_micros(millis(time) * 1_000)
}

/// At most a year ago.
pub(super) fn ago(time: Duration) -> Moment {
    in_micros(millis(time) * -1_000)
}
