//! Arguments and results of library functions written in Rust.
//!
//! A library function returns its results or a [`LibError`]; it never raises a Lua error itself.
//! `bridge::builtin` raises it, so that scripts catch plain strings and
//! tables, with the position of the calling line.

use smallvec::SmallVec;

use super::LibError;
use crate::script::bridge::maker::Maker;
use crate::script::bridge::shared::Shared;
use crate::script::bridge::value::{Slot, Table, Value};

/// A library function.
pub(crate) struct Builtin {
    pub(crate) name: &'static str,
    pub(crate) run: for<'a> fn(&Args<'a>) -> LibResult<'a>,
}

impl Builtin {
    pub(crate) const fn new(
        name: &'static str,
        run: for<'a> fn(&Args<'a>) -> LibResult<'a>,
    ) -> Self {
        Self { name, run }
    }
}

/// The values that a library function returns.
pub(crate) enum Results<'a> {
    One(Value<'a>),
    Any(Values<'a>),
}

pub(crate) type Values<'a> = SmallVec<Value<'a>, 3>;

/// The result of a library function.
pub(crate) type LibResult<'a> = Result<Results<'a>, LibError>;

/// The arguments of one call, numbered from 1 as in Lua's messages.
pub(crate) struct Args<'a> {
    pub(crate) maker: &'a Maker<'a>,
    pub(crate) shared: &'a Shared,
    /// The table that the function was made with: see `bridge::builtin::function`.
    pub(crate) own: Table<'a>,
    builtin: &'a Builtin,
    values: &'a [Slot<'a>],
}

impl<'a> Args<'a> {
    #[inline]
    pub(crate) fn new(
        builtin: &'a Builtin,
        values: &'a [Slot<'a>],
        own: Table<'a>,
        maker: &'a Maker<'a>,
        shared: &'a Shared,
    ) -> Self {
        Self { maker, shared, own, builtin, values }
    }

    /// Counts work of this function: see [`Shared::charge`].
    #[inline]
    pub(crate) fn charge(&self, work: usize) -> Result<(), LibError> {
        self.shared.charge(work)
    }

    /// Checks the size of this function's output: see [`Shared::check_buffer`].
    #[inline]
    pub(crate) fn check_buffer(&self, len: usize) -> Result<(), LibError> {
        self.shared.check_buffer(len)
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    #[inline]
    pub(crate) fn get(&self, position: usize) -> Value<'a> {
        self.values.get(position - 1).map_or(Value::Nil, |slot| slot.value())
    }

    /// `bad argument #n to 'function' (what)`
    #[cold]
    pub(crate) fn bad(&self, position: usize, what: &str) -> LibError {
        LibError::Text(format!("bad argument #{position} to '{}' ({what})", self.builtin.name))
    }

    #[cold]
    fn expected(&self, position: usize, kind: &str) -> LibError {
        let got = if position > self.len() { "no value" } else { self.get(position).type_name() };
        self.bad(position, &format!("{kind} expected, got {got}"))
    }

    /// A string argument. Numbers are converted.
    #[inline]
    pub(crate) fn string(&self, position: usize) -> Result<&'a [u8], LibError> {
        match self.get(position) {
            Value::String(text) => Ok(text.as_bytes()),
            Value::Number(n) => Ok(self.maker.text_of_number(n)?.as_bytes()),
            _ => Err(self.expected(position, "string")),
        }
    }

    /// A number argument. Strings that contain a number are converted.
    #[inline]
    pub(crate) fn number(&self, position: usize) -> Result<f64, LibError> {
        let number = match self.get(position) {
            Value::Number(n) => Some(n),
            Value::String(text) => text.to_number(),
            _ => None,
        };
        number.ok_or_else(|| self.expected(position, "number"))
    }

    /// A number argument as an integer, truncated toward zero.
    #[inline]
    pub(crate) fn integer(&self, position: usize) -> Result<i64, LibError> {
        self.number(position).map(|n| n as i64)
    }

    /// An integer argument; `default` if it is absent or nil.
    #[inline]
    pub(crate) fn integer_or(&self, position: usize, default: i64) -> Result<i64, LibError> {
        match self.get(position) {
            Value::Nil => Ok(default),
            _ => self.integer(position),
        }
    }
}

/// Most values that a function may return: Lua's own limit, less what a call needs.
pub(crate) const RESULTS_MAX: usize = 7_900;

/// No result.
#[inline]
pub(crate) fn none<'a>() -> LibResult<'a> {
    Ok(Results::Any(Values::new()))
}

/// One result.
#[inline]
pub(crate) fn one(value: Value<'_>) -> LibResult<'_> {
    Ok(Results::One(value))
}

/// One string.
#[inline]
pub(crate) fn one_string<'a>(args: &Args<'a>, bytes: &[u8]) -> LibResult<'a> {
    one(args.maker.string(bytes)?)
}
