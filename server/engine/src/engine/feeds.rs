//! What a command must do about change feeds before it runs: lock those that watch its keys, and change none.

use smallvec::SmallVec;

use crate::command::{Access, Args, Scope};
use crate::error::CommandError;
use crate::handler::{Command, Handler, NamedDatabases};
use crate::keyspace::{Feeds, Plan, ShardId, View};
use crate::record::feed_of;
use crate::time::DbIndex;

/// Adds the shards of the feeds that a command may append to or names. A command that may change other keys
/// than it names has locked their whole database, and with it their feeds.
pub(crate) fn add_shards(
    feeds: &Feeds,
    (row, args): (&Command, Args<'_>),
    db: DbIndex,
    places: &mut SmallVec<ShardId, 16>,
) {
    if row.is_write() {
        // A database that does not exist has no feeds.
        for db in row.databases_of(args, db, u16::MAX) {
            row.each_named_key(args, |key| feeds.add_shards(db, key, places));
        }
    }
}

/// Locks the feeds of a command that has just locked its keys.
pub(super) fn hold(row: &Command, args: Args<'_>, view: &mut View<'_>) -> Result<(), CommandError> {
    let db = view.db();
    let is_concerned =
        view.hold_feeds(|feeds, places| add_shards(feeds, (row, args), db, places))?;
    if !is_concerned && row.scope == Scope::Keys && !matches!(row.handler, Handler::Script(_)) {
        view.ignore_feeds();
    }
    Ok(())
}

impl View<'_> {
    /// The shards of the feeds that a script's call needs, once the view holds those of its keys.
    #[inline]
    #[must_use]
    pub fn plan_of_feeds(&self, row: &Command, args: Args<'_>) -> Option<Plan> {
        let (feeds, mut places) = (self.fed()?, SmallVec::new());
        add_shards(&feeds, (row, args), self.db(), &mut places);
        Some(Plan::Some(places))
    }
}

/// The error for a command that would change a feed.
#[inline(never)]
pub(super) fn refusal(row: &Command, args: Args<'_>, view: &View<'_>) -> Option<CommandError> {
    if row.is_for_feeds || !matches!(row.handler, Handler::Write(_)) {
        return None;
    }
    let named = match (row.databases)(args) {
        NamedDatabases::These([Some(db), _]) => u16::try_from(db).ok().map(DbIndex),
        _ => None,
    };
    let mut feed = None;
    let _ = row.each_key(args, |index, access| {
        // The database that a command names is that of its destination.
        let db = named.filter(|_| access == Access::Overwrite).unwrap_or(view.db());
        let is_changed = !matches!(access, Access::Read | Access::Look | Access::NotKey);
        if is_changed && view.stored(db, args[index]).and_then(feed_of).is_some() {
            feed = Some(args[index]);
        }
    });
    feed.map(CommandError::is_feed)
}
