//! What a connection asks about keys for itself, not for a reply.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use holdfast_engine::CommandError;
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_engine::transaction::Watch;

use super::pipeline::Pipeline;
use super::query::{answer_of, watches_of};
use super::session::{Access, Position};
use crate::entry::action::{Action, Answer};
use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::entry::outcome::Refusal;
use crate::groups::table::{Cluster, PipelineOrder};

impl Cluster {
    /// WATCH: the versions of keys.
    ///
    /// # Errors
    /// When the group of a key cannot be read.
    pub fn watch<'a>(
        self: &'a Arc<Self>,
        db: DbIndex,
        keys: Args<'a>,
    ) -> BoxFuture<'a, Result<Vec<Watch>, CommandError>> {
        self.watch_by(Access::Read, db, keys)
    }

    pub(super) fn watch_by<'a>(
        self: &'a Arc<Self>,
        access: Access,
        db: DbIndex,
        keys: Args<'a>,
    ) -> BoxFuture<'a, Result<Vec<Watch>, CommandError>> {
        Box::pin(async move {
            let (mut watches, mut items) = (watches_of(db, keys), Items::default());
            for watch in watches.chunks(1) {
                items.across(Touch::No, &Action::Versions.encoded(), &[], watch);
            }
            let position = &mut Position::default();
            let pipeline = Pipeline { order: PipelineOrder::PerGroup, access, position };
            for (watch, end) in watches.iter_mut().zip(self.run_in(pipeline, &items).await) {
                match answer_of(end)? {
                    Answer::Numbers { numbers } if numbers.len() == 1 => watch.version = numbers[0],
                    _ => return Err(Refusal::NoQuorum.into()),
                }
            }
            Ok(watches)
        })
    }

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
            let row =
                self.home.surroundings.engine().table().row_of(args).ok_or(CommandError::SYNTAX)?;
            let mut slots = Vec::new();
            row.each_named_key(args, |key| slots.push(self.slot_of(key)));
            if slots.len() > 1 && self.owner_of(&slots).is_none() {
                let mut fixed: Vec<Vec<u8>> =
                    args[..args.len() - slots.len()].iter().map(|arg| arg.to_vec()).collect();
                for nth in 0..slots.len() {
                    let alone = row.narrowed(args, |other, _| other == nth);
                    let alone: Vec<&[u8]> = alone.iter().map(Vec::as_slice).collect();
                    fixed.extend(self.arguments_of_wait(db, &alone).await?.pop());
                }
                return Ok(fixed);
            }
            let mut items = Items::default();
            items.across(Touch::No, &Action::Arguments.encoded(), &[(db, args)], &[]);
            match answer_of(self.run_one(Access::Read, items).await)? {
                Answer::Arguments { args } => Ok(args.into_iter().map(Vec::from).collect()),
                _ => Err(Refusal::NoQuorum.into()),
            }
        })
    }
}
