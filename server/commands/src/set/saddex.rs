//! SADDEX: adds members to a set together with their expiry.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::context::rules;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{ExpiryForm, is};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Told, View};
use holdfast_engine::limits::Limits;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::Object;
use holdfast_engine::value::mortal::Perishable;
use holdfast_engine::value::set::Set;

use super::{edit_set, remove_emptied};
use crate::hash::expire::{parse_instant, split_fields, unknown_argument};
use crate::members::{NO_MEMBERS, REPEATED_MEMBERS, tell_members};

/// What becomes of the expiries of the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    /// No option.
    Cleared,
    /// `KEEPTTL`
    Kept,
    Until(ClockMillis),
    /// A time in the past, which removes the members.
    Over,
}

#[derive(Debug)]
struct Request<'a> {
    members: Args<'a>,
    /// Whether all members must exist (`MXX`), or none (`MNX`).
    must_exist: Option<bool>,
    lifetime: Lifetime,
}

impl<'a> Request<'a> {
    /// Parses the arguments after the key, which may come in any order.
    fn parse(mut rest: Args<'a>, view: &View<'_>) -> Result<Self, CommandError> {
        let (mut members, mut must_exist, mut lifetime) = (None, None, Lifetime::Cleared);
        while let [word, after @ ..] = rest {
            rest = after;
            let form = ExpiryForm::of_option(word);
            if is(word, "MEMBERS") {
                if members.is_some() {
                    return Err(REPEATED_MEMBERS);
                } else if after.is_empty() {
                    return Err(CommandError::wrong_arity("saddex"));
                }
                let (found, after) = split_fields(after, 1, "ERR invalid number of members")?;
                (members, rest) = (Some(found), after);
            } else if is(word, "MNX") || is(word, "MXX") {
                if must_exist.replace(is(word, "MXX")).is_some() {
                    return Err(CommandError::known(
                        "ERR Only one of MXX or MNX arguments can be specified",
                    ));
                }
            } else if form.is_none() && !is(word, "KEEPTTL") {
                return Err(unknown_argument(word));
            } else if lifetime != Lifetime::Cleared {
                return Err(CommandError::known(
                    "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
                ));
            } else if let Some(form) = form {
                let [time, after @ ..] = after else {
                    return Err(CommandError::known("ERR missing expire time"));
                };
                let at = parse_instant(time, form, view, "saddex")?;
                lifetime = if at <= view.now() { Lifetime::Over } else { Lifetime::Until(at) };
                rest = after;
            } else {
                lifetime = Lifetime::Kept;
            }
        }
        Ok(Self { members: members.ok_or(NO_MEMBERS)?, must_exist, lifetime })
    }

    /// Returns the number of members that it has added, removed or given another expiry.
    fn apply(&self, set: &mut Set, limits: &Limits) -> usize {
        let is_as_wanted =
            |member: &&[u8]| self.must_exist.is_none_or(|wanted| set.contains(member) == wanted);
        if !self.members.iter().all(is_as_wanted) {
            return 0;
        }
        let changes = |member: &&&[u8]| {
            let expires_at = match self.lifetime {
                Lifetime::Over => return set.remove(member),
                Lifetime::Kept => return set.insert(member, limits),
                Lifetime::Cleared => None,
                Lifetime::Until(at) => Some(at),
            };
            let is_new = set.insert(member, limits);
            let has_other_expiry = set.expiry_of(member) != expires_at;
            if has_other_expiry {
                set.set_expiry(member, expires_at);
            }
            is_new || has_other_expiry
        };
        self.members.iter().filter(changes).count()
    }
}

/// `SADDEX key [MNX|MXX] [EX s | PX ms | EXAT t | PXAT t | KEEPTTL] MEMBERS count member [member …]`: 1 if a member
/// was added, removed or given another expiry, else 0. If the condition fails for one member, nothing changes. O(N).
fn saddex(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (key, limits) = (args[1], view.limits());
    let request = Request::parse(&args[2..], view)?;
    let edited = edit_set(view, key, effects, |set| match request.apply(set, limits) {
        0 => Edit::Declined((0, false)),
        changes => Edit::Made((changes, set.is_empty())),
    })?;
    let (changes, emptied) = edited.unwrap_or_else(|| {
        let mut set = Set::for_members(request.members[0], request.members.len(), limits);
        let changes = request.apply(&mut set, limits);
        if changes > 0 {
            view.set_object(key, Object::Set(set), None, effects);
        }
        (changes, false)
    });
    if changes == 0 {
        return Ok(Reply::flag(false));
    }
    effects.changed(changes as u64);
    let events: &[_] = match request.lifetime {
        Lifetime::Cleared | Lifetime::Kept => &["sadd"],
        Lifetime::Until(_) => &["sadd", "sexpire"],
        Lifetime::Over => &["srem"],
    };
    for event in events {
        effects.event(EventClass::SET, event, view.db(), key);
    }
    if emptied {
        remove_emptied(view, key, effects);
    }
    Ok(Reply::flag(true))
}

fn tell_added(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let request = Request::parse(&args[2..], view).expect("Invariant: the command has run");
    tell_members(view, args[1], request.members, told);
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("saddex", -5, Group::Set, saddex)
    .retold(Retold::With(tell_added))
    .keys(&[KeySpec::one(1, Access::Modify)])
    .flags(Flags::DENYOOM.with(Flags::FAST))
    .since_protocol(rules::REDIS_8_12)
    .doc(
        "8.12.0",
        "O(N) where N is the number of specified members",
        "key [MNX | MXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] MEMBERS nummembers member [member ...]",
        "Adds members to a set, and sets when they expire.",
    )
    .differs("As Redis 8.12.")];

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn only_changes_have_events() {
        Bench::new().check_events(&[
            ("SADDEX s MXX MEMBERS 1 a", "", 0),
            ("SADDEX s EX 9 MEMBERS 2 a b", "0:new s, 0:sadd s, 0:sexpire s", 2),
            ("SADDEX s EX 9 MEMBERS 1 a", "", 0),
            ("SADDEX s KEEPTTL MEMBERS 1 a", "", 0),
            ("SADDEX s MEMBERS 1 a", "0:sadd s", 1),
            ("SADDEX s PXAT 1 MEMBERS 3 a b c", "0:srem s, 0:del s", 2),
        ]);
    }
}
