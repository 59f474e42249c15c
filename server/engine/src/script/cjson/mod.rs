//! The table `cjson`: JSON, as lua-cjson 2.1 does it.
//!
//! Settings last only until the end of the run, because a script's result must not depend on the
//! scripts that ran before it on the same thread.
//! Source: <https://www.kyne.com.au/~mark/software/lua-cjson-manual.html>

mod decode;
mod encode;
mod mark;
mod settings;

pub(crate) use settings::Settings;
use settings::{DEFAULT, InvalidNumbers};

use super::LibError;
use super::args::{Args, Builtin, LibResult, Results, one, one_string};
use crate::script::bridge::builtin::set_functions;
use crate::script::bridge::maker::Maker;
use crate::script::bridge::value::{Table, Value};

/// `cjson.new`
pub(crate) static NEW: Builtin = Builtin::new("new", |args| {
    let own = own_table(args.maker)?;
    // An instance that is garbage may have had the same address.
    args.shared.json_settings.borrow_mut().remove(&own.address());
    one(instance(args.maker, own)?)
});

const FUNCTIONS: &[Builtin] = &[
    Builtin::new("encode", encode),
    Builtin::new("decode", decode),
    Builtin::new("encode_sparse_array", encode_sparse_array),
    Builtin::new("encode_max_depth", |args| depth(args, |settings| &mut settings.encode_max_depth)),
    Builtin::new("decode_max_depth", |args| depth(args, |settings| &mut settings.decode_max_depth)),
    Builtin::new("encode_number_precision", |args| {
        too_many(args, 1)?;
        one(integer(args, 1, 1, 14, |settings| &mut settings.number_precision)?)
    }),
    Builtin::new("encode_keep_buffer", |args| switch(args, |settings| &mut settings.keep_buffer)),
    Builtin::new("decode_invalid_numbers", |args| {
        switch(args, |settings| &mut settings.decode_invalid_numbers)
    }),
    Builtin::new("decode_array_with_array_mt", |args| {
        switch(args, |settings| &mut settings.decode_array_with_array_mt)
    }),
    Builtin::new("encode_invalid_numbers", encode_invalid_numbers),
];

/// The library that scripts find.
pub(crate) fn table<'a>(maker: &Maker<'a>) -> Result<Value<'a>, LibError> {
    instance(maker, own_table(maker)?)
}

/// The table that stands for an instance, as its functions' [`Args::own`]. In old entries it is the metatable of arrays.
fn own_table<'a>(maker: &Maker<'a>) -> Result<Table<'a>, LibError> {
    let table = maker.table(None)?;
    // Hidden from scripts, because their changes to it would outlive the run.
    maker.set_field(table, "__metatable", Value::Boolean(false))?;
    Ok(table)
}

/// A library table with its own settings.
fn instance<'a>(maker: &Maker<'a>, own: Table<'a>) -> Result<Value<'a>, LibError> {
    let table = maker.table(None)?;
    maker.set_field(table, "_NAME", maker.string(b"cjson")?)?;
    maker.set_field(table, "_VERSION", maker.string(b"2.1.0")?)?;
    maker.set_field(table, "null", Value::Null)?;
    set_functions(maker, table, FUNCTIONS, Some(own))?;
    Ok(Value::Table(table))
}

/// The settings of the instance whose function was called.
fn current(args: &Args<'_>) -> Settings {
    args.shared.json_settings.borrow().get(&args.own.address()).copied().unwrap_or(DEFAULT)
}

fn change(args: &Args<'_>, change: impl FnOnce(&mut Settings)) {
    change(args.shared.json_settings.borrow_mut().entry(args.own.address()).or_insert(DEFAULT));
}

fn encode<'a>(args: &Args<'a>) -> LibResult<'a> {
    if args.len() != 1 {
        return Err(args.bad(1, "expected 1 argument"));
    }
    one_string(args, &encode::encode(args, &current(args))?)
}

fn decode<'a>(args: &Args<'a>) -> LibResult<'a> {
    if args.len() != 1 {
        return Err(args.bad(1, "expected 1 argument"));
    }
    args.maker.need_no_frame();
    one(decode::decode(args, args.string(1)?, &current(args))?)
}

fn too_many(args: &Args<'_>, most: usize) -> Result<(), LibError> {
    if args.len() > most {
        return Err(args.bad(most + 1, "found too many arguments"));
    }
    Ok(())
}

type Field<T> = fn(&mut Settings) -> &mut T;

fn depth<'a>(args: &Args<'a>, field: Field<i64>) -> LibResult<'a> {
    too_many(args, 1)?;
    one(integer(args, 1, 1, i64::from(i32::MAX), field)?)
}

/// Sets an integer setting if the argument is present. Returns the setting's value.
fn integer<'a>(
    args: &Args<'a>,
    position: usize,
    low: i64,
    high: i64,
    field: Field<i64>,
) -> Result<Value<'a>, LibError> {
    if !matches!(args.get(position), Value::Nil) {
        let n = args.integer(position)?;
        if !(low..=high).contains(&n) {
            let what = format!("expected integer between {low} and {high}");
            return Err(args.bad(1, &what));
        }
        change(args, |settings| *field(settings) = n);
    }
    Ok(Value::Number(*field(&mut current(args)) as f64))
}

/// The index of the option that the argument names. `false` means the first, `true` the second.
fn option(args: &Args<'_>, options: &[&str]) -> Result<Option<usize>, LibError> {
    match args.get(1) {
        Value::Nil => Ok(None),
        Value::Boolean(yes) => Ok(Some(usize::from(yes))),
        _ => {
            let text = args.string(1)?;
            match options.iter().position(|option| option.as_bytes() == text) {
                Some(index) => Ok(Some(index)),
                None => {
                    let text = String::from_utf8_lossy(text);
                    Err(args.bad(1, &format!("invalid option '{text}'")))
                }
            }
        }
    }
}

fn switch<'a>(args: &Args<'a>, field: Field<bool>) -> LibResult<'a> {
    too_many(args, 1)?;
    if let Some(index) = option(args, &["off", "on"])? {
        change(args, |settings| *field(settings) = index == 1);
    }
    one(Value::Boolean(*field(&mut current(args))))
}

fn encode_invalid_numbers<'a>(args: &Args<'a>) -> LibResult<'a> {
    too_many(args, 1)?;
    if let Some(index) = option(args, &["off", "on", "null"])? {
        change(args, |settings| {
            settings.encode_invalid_numbers =
                [InvalidNumbers::Refuse, InvalidNumbers::Write, InvalidNumbers::Null][index];
        });
    }
    match current(args).encode_invalid_numbers {
        InvalidNumbers::Refuse => one(Value::Boolean(false)),
        InvalidNumbers::Write => one(Value::Boolean(true)),
        InvalidNumbers::Null => one_string(args, b"null"),
    }
}

/// `encode_sparse_array([convert[, ratio[, safe]]])`
fn encode_sparse_array<'a>(args: &Args<'a>) -> LibResult<'a> {
    too_many(args, 3)?;
    if let Some(index) = option(args, &["off", "on"])? {
        change(args, |settings| settings.sparse_convert = index == 1);
    }
    let most = i64::from(i32::MAX);
    let ratio = integer(args, 2, 0, most, |settings| &mut settings.sparse_ratio)?;
    let safe = integer(args, 3, 0, most, |settings| &mut settings.sparse_safe)?;
    let convert = Value::Boolean(current(args).sparse_convert);
    Ok(Results::Any([convert, ratio, safe].into_iter().collect()))
}
