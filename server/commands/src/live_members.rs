//! What the commands on sets and sorted sets do about members that expire.
//!
//! A command that changes a set first removes its expired members. A command that reads sees a copy
//! without them or, if the set is large, passes over them ([`Living`]); the server removes them soon after.

mod reading;

use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::keyspace::{Edit, LONG_STEPS, Told, View};
use holdfast_engine::record::Value;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::Object;
use holdfast_engine::value::mortal::Perishable;
use holdfast_engine::value::set::Set;
use holdfast_engine::value::sorted_set::SortedSet;

pub(crate) use self::reading::Living;

/// Most members of a set that is copied to hide those that have expired.
const COPIED_MAX: usize = 1_000;

/// About the most members that HSWEEP removes, which takes some milliseconds.
const SWEPT_AT_ONCE: usize = 10_000;

/// A type of value whose members can expire.
pub(crate) trait Collection: Perishable {
    /// The class of its events.
    const CLASS: EventClass;
    /// The event for members that have expired.
    const EXPIRED: &'static str;
    /// The command by which replicas remove them; `None` if they get the whole value instead.
    const REMOVAL: Option<&'static [u8]>;

    fn of(object: &Object) -> Option<&Self>;
    fn of_mut(object: &mut Object) -> Option<&mut Self>;
    fn into_object(self) -> Object;
}

impl Collection for Set {
    const CLASS: EventClass = EventClass::SET;
    const EXPIRED: &'static str = "sexpired";
    const REMOVAL: Option<&'static [u8]> = Some(b"SREM");

    #[inline]
    fn of(object: &Object) -> Option<&Self> {
        if let Object::Set(set) = object { Some(set) } else { None }
    }

    #[inline]
    fn of_mut(object: &mut Object) -> Option<&mut Self> {
        if let Object::Set(set) = object { Some(set) } else { None }
    }

    fn into_object(self) -> Object {
        Object::Set(self)
    }
}

impl Collection for SortedSet {
    const CLASS: EventClass = EventClass::SORTED_SET;
    const EXPIRED: &'static str = "zexpired";
    const REMOVAL: Option<&'static [u8]> = None;

    #[inline]
    fn of(object: &Object) -> Option<&Self> {
        if let Object::SortedSet(set) = object { Some(set) } else { None }
    }

    #[inline]
    fn of_mut(object: &mut Object) -> Option<&mut Self> {
        if let Object::SortedSet(set) = object { Some(set) } else { None }
    }

    fn into_object(self) -> Object {
        Object::SortedSet(self)
    }
}

/// The set at `key`, if the key exists. A large one may have members that have expired: see [`Living`].
///
/// # Errors
/// `WRONGTYPE`
#[inline]
pub(crate) fn find<'v, C: Collection>(
    view: &'v View<'_>,
    key: &[u8],
) -> Result<Option<&'v C>, CommandError> {
    let Some(record) = view.get(key) else { return Ok(None) };
    let set = match record.value() {
        Value::Object(object) => C::of(object).ok_or(CommandError::WRONG_TYPE)?,
        _ => return Err(CommandError::WRONG_TYPE),
    };
    Ok(if set.mortal().is_some() { living(view, set) } else { Some(set) })
}

/// Copies a set without its expired members. Returns `None` if no member has expired, or if the set
/// is large. Only the large encoding can be read without a copy.
fn copy_of_living<'v, C: Collection>(view: &'v View<'_>, set: &C) -> Option<&'v Object> {
    let needs_copy =
        set.count() <= COPIED_MAX || !set.is_large_and_mortal() && view.hides_expired_members();
    if needs_copy { copy_without_expired(view, set) } else { None }
}

/// Copies a set without its expired members, if it has any.
fn copy_without_expired<'v, C: Collection>(view: &'v View<'_>, set: &C) -> Option<&'v Object> {
    if set.expired_len(view.now()) == 0 {
        return None;
    }
    let mut living = set.clone();
    living.remove_expired(view.now(), usize::MAX, None);
    Some(view.keep(living.into_object()))
}

/// The set without the members that have expired, unless it is large; `None` if none is left.
pub(crate) fn living<'v, C: Collection>(view: &'v View<'_>, set: &'v C) -> Option<&'v C> {
    let living = match copy_of_living(view, set) {
        Some(copy) => C::of(copy)?,
        None => set,
    };
    (living.count() > 0).then_some(living)
}

/// A value of any type without its expired members, for a command that takes time for all members anyway.
pub(crate) fn living_object<'v>(view: &'v View<'_>, object: &'v Object) -> &'v Object {
    let copy = match object {
        Object::Set(set) if view.hides_expired_members() => copy_without_expired(view, set),
        Object::SortedSet(set) if view.hides_expired_members() => copy_without_expired(view, set),
        Object::Set(set) => copy_of_living(view, set),
        Object::SortedSet(set) => copy_of_living(view, set),
        _ => None,
    };
    copy.unwrap_or(object)
}

/// How an edit began and ended for members that expire.
#[derive(Debug, Default)]
struct Swept {
    /// Number of members that had expired.
    expired: usize,
    /// Their names, if replicas are to be told.
    names: Option<Vec<Vec<u8>>>,
    /// Whether no member was left then.
    emptied: bool,
    /// Whether other members expire first now.
    has_new_due: bool,
    /// So many members have expired that removing them takes long.
    asks_for: Option<usize>,
}

type Edited<T> = Edit<Result<Option<T>, CommandError>>;

fn run<C, T>(set: &mut C, work: impl FnOnce(&mut C) -> Result<Edit<T>, CommandError>) -> Edited<T> {
    match work(set) {
        Ok(edit) => edit.map(|result| Ok(Some(result))),
        Err(error) => Edit::Declined(Err(error)),
    }
}

/// Changes the set at `key` with `work` and returns its result; `None` if the key does not exist.
/// Members that have expired are removed first.
///
/// # Errors
/// `WRONGTYPE`, or the error of `work`, which must not have changed anything then.
#[inline]
pub(crate) fn edit<C: Collection, T>(
    view: &mut View<'_>,
    key: &[u8],
    effects: &mut Effects,
    work: impl FnOnce(&mut C) -> Result<Edit<T>, CommandError>,
) -> Result<Option<T>, CommandError> {
    let (mut work, mut mortal) = (Some(work), false);
    let edited = view.edit(key, effects, |record| {
        let Some(set) = record.object_mut().and_then(C::of_mut) else {
            return Edit::Declined(Err(CommandError::WRONG_TYPE));
        };
        mortal = set.mortal().is_some();
        match work.take_if(|_| !mortal) {
            Some(work) => {
                let edit = run(set, work);
                mortal = set.mortal().is_some();
                edit
            }
            None => Edit::Declined(Ok(None)),
        }
    });
    if !mortal {
        return Ok(edited.transpose()?.flatten());
    }
    match work {
        Some(work) => edit_mortal(view, key, effects, (usize::MAX, work)),
        None => {
            view.note_due(key);
            Ok(edited.transpose()?.flatten())
        }
    }
}

/// [`edit`] for a set with members that expire. Removes about `most` of those that have expired.
#[inline(never)]
fn edit_mortal<C: Collection, T>(
    view: &mut View<'_>,
    key: &[u8],
    effects: &mut Effects,
    (most, work): (usize, impl FnOnce(&mut C) -> Result<Edit<T>, CommandError>),
) -> Result<Option<T>, CommandError> {
    let (now, mut swept, mut work) = (view.now(), Swept::default(), Some(work));
    let removal = C::REMOVAL.filter(|_| view.tells());
    swept.names = removal.map(|_| Vec::new());
    let mut has_time = false;
    let edited = loop {
        let edited = view.edit(key, effects, |record| {
            let Some(set) = record.object_mut().and_then(C::of_mut) else {
                return Edit::Declined(Err(CommandError::WRONG_TYPE));
            };
            let expired = set.expired_len(now).min(most);
            swept.asks_for = Some(expired).filter(|count| *count >= LONG_STEPS && !has_time);
            match work.take_if(|_| swept.asks_for.is_none()) {
                Some(work) => swept.edit(set, (now, most), work),
                None => Edit::Declined(Ok(None)),
            }
        });
        match swept.asks_for.take() {
            Some(count) => view.expects(count)?,
            None => break edited,
        }
        has_time = true;
    };
    if swept.has_new_due {
        view.note_due(key);
    }
    if let Some((removal, names)) = removal.zip(swept.names) {
        let mut told = Told::default();
        told.members(view.db(), removal, key, names.iter().map(Vec::as_slice));
        view.tell(&told);
    }
    if swept.expired > 0 {
        effects.changed(swept.expired as u64);
        effects.event(C::CLASS, C::EXPIRED, view.db(), key);
    }
    if swept.emptied {
        remove_emptied(view, key, effects);
    }
    Ok(edited.transpose()?.flatten())
}

impl Swept {
    /// Removes expired members, then runs `work`, if any member is left.
    fn edit<C: Collection, T>(
        &mut self,
        set: &mut C,
        (now, most): (ClockMillis, usize),
        work: impl FnOnce(&mut C) -> Result<Edit<T>, CommandError>,
    ) -> Edited<T> {
        let due = set.first_expiry();
        self.expired = set.remove_expired(now, most, self.names.as_mut());
        if self.expired > 0 && set.count() == 0 {
            self.emptied = true;
            return Edit::Made(Ok(None));
        }
        let edit = run(set, work);
        set.forget_expiries();
        self.has_new_due = set.first_expiry() != due;
        // The members stay removed whatever the command does.
        if self.expired > 0 { Edit::Made(edit.into_result()) } else { edit }
    }
}

/// Removes expired members of the set at `key`, about 10,000 at most. Replies with their number.
pub(crate) fn sweep<C: Collection>(
    view: &mut View<'_>,
    key: &[u8],
    effects: &mut Effects,
) -> CommandResult {
    let before = effects.changes;
    edit_mortal(view, key, effects, (SWEPT_AT_ONCE, |_: &mut C| Ok(Edit::Declined(()))))?;
    Ok(Reply::Integer((effects.changes - before) as i64))
}

/// Deletes a key whose collection has become empty, and reports that.
pub(crate) fn remove_emptied(view: &mut View<'_>, key: &[u8], effects: &mut Effects) {
    if view.remove(key, effects) {
        effects.event(EventClass::GENERIC, "del", view.db(), key);
    }
}
