//! Determines which shards a command needs, from its row and its arguments.

use smallvec::SmallVec;

use super::Engine;
use crate::command::{Args, Flags, Reach, Scope, ScriptFlags};
use crate::handler::options::is;
use crate::handler::{Command, Handler, ScriptName};
use crate::keyspace::{Keyspace, Plan, ShardId};
use crate::script::{Sha, Shebang};
use crate::time::DbIndex;
use crate::value::stream::group::has_dead_letters;

impl Engine {
    /// The shards that a command needs.
    #[inline]
    #[must_use]
    pub fn plan(&self, row: &Command, args: Args<'_>, db: DbIndex) -> Plan {
        match row.single_key(args) {
            Some(key) => Plan::One(self.place(db, key)),
            None => self.plan_by_scope(row, args, db),
        }
    }

    /// Whether a command would have to wait for its shards at this moment.
    #[must_use]
    pub fn would_wait(&self, row: &Command, args: Args<'_>, db: DbIndex) -> bool {
        let plan = match self.plan(row, args, db) {
            // It locks one shard after the other.
            Plan::Nothing if row.flags.has(Flags::UNORDERED) => Plan::Db(db),
            plan => plan,
        };
        self.keyspace.is_busy(&plan, super::lock_mode(row))
    }

    #[inline(never)]
    pub(super) fn plan_by_scope(&self, row: &Command, args: Args<'_>, db: DbIndex) -> Plan {
        if matches!(row.handler, Handler::Script(_)) && self.reaches_beyond_keys(row, args) {
            return Plan::All;
        }
        match row.scope {
            Scope::Free => Plan::Nothing,
            Scope::All => Plan::All,
            Scope::Db => Plan::Db(db),
            Scope::KeysInTwoDbs => {
                let mut places = SmallVec::new();
                for db in row.databases_of(args, db, self.keyspace.databases()) {
                    row.each_named_key(args, |key| places.push(self.place(db, key)));
                }
                Plan::of(places)
            }
            Scope::KeysUnlessPatterns
                if (args.iter().skip(2))
                    .any(|arg| is(arg, "BY") || is(arg, "GET") || is(arg, "STORE")) =>
            {
                Plan::Db(db)
            }
            Scope::KeysUnlessDeadLetters if has_dead_letters() => Plan::Db(db),
            Scope::KeysUnlessClaims
                if has_dead_letters()
                    && args.iter().any(|arg| arg.eq_ignore_ascii_case(b"claim")) =>
            {
                Plan::Db(db)
            }
            Scope::Keys
            | Scope::KeysUnlessPatterns
            | Scope::KeysUnlessDeadLetters
            | Scope::KeysUnlessClaims => {
                let mut places = SmallVec::new();
                // If a count is malformed, the handler returns an error and accesses no key.
                row.each_named_key(args, |key| places.push(self.place(db, key)));
                Plan::of(places)
            }
        }
    }

    /// Whether a script or function has accessed a key that it had not declared.
    fn reaches_beyond_keys(&self, row: &Command, args: Args<'_>) -> bool {
        self.look_at_script(row, args, |_, reach| reach.is_undeclared()).unwrap_or(false)
    }

    /// Whether a script or function is not expected to stray.
    pub(crate) fn trusts(&self, row: &Command, args: Args<'_>) -> bool {
        self.look_at_script(row, args, |_, reach| reach.is_trusted()).unwrap_or(false)
    }

    /// Whether a command is a script or function that has strayed here before.
    #[must_use]
    pub fn has_strayed(&self, row: &Command, args: Args<'_>) -> bool {
        matches!(row.handler, Handler::Script(_))
            && self
                .look_at_script(row, args, |_, reach| {
                    reach.has_strayed(&self.keyspace.colocation())
                })
                .unwrap_or(false)
    }

    /// The flags that a command's script or function declares. `None` if it declares none, or if
    /// the command calls no known script or function.
    #[must_use]
    pub fn promises(&self, row: &Command, args: Args<'_>) -> Option<ScriptFlags> {
        if !matches!(row.handler, Handler::Script(_)) {
            return None;
        }
        match self.look_at_script(row, args, |flags, _| flags) {
            Some(flags) => flags,
            None => Shebang::parse(args.get(1)?).ok()?.flags,
        }
    }

    /// Calls `look` for the script or function that a command calls. Returns `None` if it is
    /// unknown.
    fn look_at_script<T>(
        &self,
        row: &Command,
        args: Args<'_>,
        look: impl FnOnce(Option<ScriptFlags>, &Reach) -> T,
    ) -> Option<T> {
        let text = args.get(1)?;
        let sha = match row.script {
            ScriptName::Function => {
                let libraries = self.keyspace.libraries();
                let (_, function) = libraries.function(text)?;
                return Some(look(Some(function.flags), &function.reach));
            }
            ScriptName::Sha { .. } => Sha::parse(text),
            ScriptName::Text => Some(Sha::of(text)),
        };
        let script = self.scripts.find(&sha?)?;
        Some(look(script.flags, &script.reach))
    }

    /// The shard of a key.
    #[inline]
    #[must_use]
    pub fn place(&self, db: DbIndex, key: &[u8]) -> ShardId {
        ShardId { db, shard: Keyspace::shard_of(self.keyspace.hash(key)) }
    }
}
