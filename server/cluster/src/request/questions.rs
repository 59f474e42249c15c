//! What a connection asks about keys for itself, not for a reply.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use holdfast_engine::CommandError;
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;

use super::read::answer_of;
use super::router::Router;
use super::session::Access;
use crate::entry::action::{Action, Answer};
use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::entry::outcome::Refusal;

impl Router {
    /// The arguments with which a blocking read waits: `$` is replaced by the last id.
    ///
    /// # Errors
    /// When the group of its keys cannot be read.
    pub fn arguments_of_wait<'a>(
        self: &'a Arc<Self>,
        db: DbIndex,
        args: Args<'a>,
    ) -> BoxFuture<'a, Result<Vec<Vec<u8>>, CommandError>> {
        Box::pin(async move {
            let row = self.replica.engine().table().row_of(args).ok_or(CommandError::SYNTAX)?;
            let mut keys = Vec::new();
            row.each_named_key(args, |key| keys.push(key));
            if keys.len() > 1 && !self.groups.have_one_owner(&keys) {
                let mut fixed: Vec<Vec<u8>> =
                    args[..args.len() - keys.len()].iter().map(|arg| arg.to_vec()).collect();
                for nth in 0..keys.len() {
                    let alone = row.narrowed(args, |other, _| other == nth);
                    let alone: Vec<&[u8]> = alone.iter().map(Vec::as_slice).collect();
                    fixed.extend(self.arguments_of_wait(db, &alone).await?.pop());
                }
                return Ok(fixed);
            }
            let mut items = Items::default();
            items.across(Touch::No, &Action::Arguments.encoded(), &[(db, args)], &[]);
            match answer_of(self.run_one(Access::Read, items).await.into_outcome())? {
                Answer::Arguments { args } => Ok(args.into_iter().map(Vec::from).collect()),
                _ => Err(Refusal::NoQuorum.into()),
            }
        })
    }
}
