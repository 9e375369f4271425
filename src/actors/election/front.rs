//! The elector's address for applications. An actix address dies with its actor, so a rebuilt elector would leave them a dead one.
//!
//! This actor needs no guardian: each lookup is a task of its own. It ends with its last recipient.

use crate::{
    actors::{election::common::MAILBOX, operation::Operation},
    error::Error,
    messages::election::{GetPrimary, PrimaryAnswer},
};
use actix::prelude::*;

pub(crate) struct ElectorFront(pub(crate) Operation<GetPrimary, PrimaryAnswer>);

impl Actor for ElectorFront {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.set_mailbox_capacity(MAILBOX);
    }
}

impl Handler<GetPrimary> for ElectorFront {
    type Result = ResponseFuture<Result<PrimaryAnswer, Error>>;
    fn handle(&mut self, lookup: GetPrimary, _: &mut Context<Self>) -> Self::Result {
        (self.0)(lookup)
    }
}
