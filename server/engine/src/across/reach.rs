//! What a command needs of other Raft groups although its keys are all in this one.

use bytes::Bytes;

use crate::command::{Args, Scope};
use crate::handler::{Command, LeaseUse};
use crate::keyspace::{Keyspace, View};
use crate::record::{Record, Value};
use crate::time::ClockMillis;
use crate::value::{Object, integer_text};

impl Command {
    /// The lease to which a call ties its key.
    #[must_use]
    pub fn tied_lease(&self, args: Args<'_>) -> Option<u64> {
        let options = args.get(3..).filter(|_| self.lease == Some(LeaseUse::Ties))?;
        let mut named = options.windows(2).filter(|pair| pair[0].eq_ignore_ascii_case(b"LEASE"));
        named.find_map(|pair| u64::try_from(integer_text(pair[1])?).ok())
    }

    /// Whether a call may send dead letters.
    #[must_use]
    pub fn may_bury(&self, args: Args<'_>) -> bool {
        match self.scope {
            Scope::KeysUnlessDeadLetters => true,
            Scope::KeysUnlessClaims => args.iter().any(|arg| arg.eq_ignore_ascii_case(b"CLAIM")),
            _ => false,
        }
    }
}

impl Keyspace {
    /// Whether a call ties its key to a lease of which this group needs a copy first.
    #[must_use]
    pub fn lacks_lease(&self, row: &Command, args: Args<'_>, now: ClockMillis) -> bool {
        row.tied_lease(args).filter(|_| !self.slots().contains(0)).is_some_and(|id| {
            let slot = self.colocation().slot_of(args[1]);
            self.locks()
                .terms(id, now)
                .is_none_or(|terms| !terms.ranges.iter().any(|of| of.contains(slot)))
        })
    }
}

impl View<'_> {
    /// The streams in other slots to which a call may send dead letters. Its keys must be locked.
    #[must_use]
    pub fn far_dead_letters(&self, row: &Command, args: Args<'_>) -> Vec<Bytes> {
        let mut far = Vec::new();
        if row.may_bury(args) {
            let colocation = self.keyspace().colocation();
            row.each_named_key(args, |key| {
                let Some(Value::Object(Object::Stream(stream))) = self.peek(key).map(Record::value)
                else {
                    return;
                };
                let letters =
                    args.iter().filter_map(|name| stream.groups.get(*name)?.dead_letters.as_ref());
                let others =
                    letters.filter(|to| colocation.slot_of(&to.stream) != colocation.slot_of(key));
                far.extend(others.map(|to| Bytes::copy_from_slice(&to.stream)));
            });
        }
        far
    }
}
