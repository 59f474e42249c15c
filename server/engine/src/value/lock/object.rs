//! Locks as the objects of keys.

use super::super::object::Object;
use super::full::Full;
use super::holder::{Hold, Mode, marked};
use super::{Lock, OWNER_INLINE_MAX, Short};
use crate::time::ClockMillis;

/// A lock with one holder.
#[must_use]
pub fn with_hold(mode: Mode, hold: Hold) -> Object {
    if mode == Mode::Exclusive && hold.is_plain() && hold.owner.len() <= OWNER_INLINE_MAX {
        return Object::ShortLock(Short::new(&hold.owner, marked(hold.token, hold.is_unconfirmed)));
    }
    Object::Lock(Box::new(Full::new(mode, hold)))
}

/// An exclusive lock with only an owner and a token, from borrowed bytes.
#[must_use]
pub fn exclusive(owner: &[u8], token: u64, expires_at: ClockMillis) -> Object {
    if owner.len() <= OWNER_INLINE_MAX {
        return Object::ShortLock(Short::new(owner, token));
    }
    with_hold(Mode::Exclusive, Hold::plain(owner, token, expires_at))
}

/// The lock in the form in which everything can be changed. A short lock becomes a full one and
/// stays so. `None` if the object is not a lock.
pub fn full_mut(object: &mut Object, expires_at: ClockMillis) -> Option<&mut Full> {
    if let Object::ShortLock(short) = object {
        let hold = Hold::plain(short.owner(), short.token(), expires_at);
        let hold = Hold { is_unconfirmed: short.is_unconfirmed(), ..hold };
        *object = Object::Lock(Box::new(Full::new(Mode::Exclusive, hold)));
    }
    match object {
        Object::Lock(full) => Some(full),
        _ => None,
    }
}

/// Marks the hold of `owner` as confirmed. The lock keeps its form.
pub fn confirm(object: &mut Object, owner: &[u8]) {
    match object {
        Object::ShortLock(short) => short.token = short.token().to_le_bytes(),
        Object::Lock(full) => full.update(owner, |hold| hold.is_unconfirmed = false),
        _ => {}
    }
}

impl<'a> Lock<'a> {
    /// The object's lock; `None` if it has another type.
    #[must_use]
    pub fn of(object: &'a Object) -> Option<Self> {
        match object {
            Object::ShortLock(short) => Some(Self::Short(short)),
            Object::Lock(full) => Some(Self::Full(full)),
            _ => None,
        }
    }
}
