//! Runs the statements of a failover without rows, once on each connection. In a session that has not compiled and planned them,
//! each takes milliseconds longer.

use super::{
    Pool, PostgresStore, Request,
    cache::UP_TO_DATE,
    election::{commit::ELECT, facts},
    health::{HEALTH_FACTS, VOTE},
    notifications::{NOTIFY, write_call},
    repositories::ACKNOWLEDGE,
};
use crate::{
    rules::ids::Voter,
    store::{StoreError, StoreOp, statement::Statement},
};
use std::time::Duration;
use tokio::time::Instant;

/// Ends the warm-up with a distant or busy database. In a small pool a heartbeat may wait for the connection.
const HELD_MAX: Duration = Duration::from_millis(200);
/// PostgreSQL plans the first five executions of a statement anew, and keeps the plan of the sixth.
const EXECUTIONS: usize = 6;

impl PostgresStore {
    pub(super) async fn warm_up_connections(&self, voter: &Voter) -> Result<(), StoreError> {
        let without_rows = |sql| Statement::new(sql).text("[]");
        let mut votes = vec![Statement::new(write_call!("quorate_warm_up()")), without_rows(NOTIFY)];
        let mut elections = votes.clone();

        votes.push(Statement::new(VOTE).voter(voter).bigint(0).text("[]"));
        votes.push(Statement::new(HEALTH_FACTS[0]).text("{}"));
        self.warm_up_pool(&self.reserved, &votes).await?;

        elections.extend([ELECT, ACKNOWLEDGE].map(without_rows));
        elections.push(Statement::new(facts::WITHOUT_VOTES.by_id).bigint(0));
        for read in [facts::all(false, false), facts::INCUMBENT, UP_TO_DATE] {
            elections.push(Statement::new(read.by_path).text("").text(""));
        }
        self.warm_up_pool(&self.pool, &elections).await
    }

    async fn warm_up_pool(&self, pool: &Pool, statements: &[Statement]) -> Result<(), StoreError> {
        let op = StoreOp::Connect;
        // One connection for each call: many are opened when the database is busy.
        let Some(mut connection) = pool.take_cold() else { return Ok(()) };
        let began = Instant::now();
        for statement in statements.iter().cycle().take(statements.len().saturating_mul(EXECUTIONS)) {
            if began.elapsed() > HELD_MAX {
                break;
            }
            self.send_on(&mut connection, op, &Request::new(op, statement)?, None).await?;
        }
        Ok(())
    }
}
