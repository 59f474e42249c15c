//! `math.random` and `math.randomseed`.
//!
//! Every node that executes the same proposal must draw the same numbers. So this does not use the
//! C library's generator, and no state survives a run.

use super::LibError;
use super::args::{Args, Builtin, LibResult, none, one};
use crate::random::Generator;
use crate::script::bridge::value::Value;

pub(crate) static RANDOM: Builtin = Builtin::new("random", random);

pub(crate) static RANDOMSEED: Builtin = Builtin::new("randomseed", |args| {
    let seed = args.integer(1)?;
    let generator = match args.shared.follows(|rules| rules.randomseed_follows_redis) {
        true => Generator::rand48(seed as u32),
        false => Generator::SplitMix(seed as u64),
    };
    args.shared.random.set(Some(generator));
    none()
});

fn random<'a>(args: &Args<'a>) -> LibResult<'a> {
    let shared = args.shared;
    let unseeded = || Generator::SplitMix(shared.ask(|caller| caller.seed()).unwrap_or(0));
    let mut generator = shared.random.get().unwrap_or_else(unseeded);
    let unit = generator.next_unit();
    shared.random.set(Some(generator));
    let (low, high) = match args.len() {
        0 => return one(Value::Number(unit)),
        1 => (1.0, args.number(1)?.trunc()),
        2 => (args.number(1)?.trunc(), args.number(2)?.trunc()),
        _ => return Err(LibError::text("wrong number of arguments")),
    };
    if low > high {
        return Err(args.bad(args.len(), "interval is empty"));
    }
    one(Value::Number((unit * (high - low + 1.0)).floor() + low))
}
