//! Commands on keys of several Raft groups, as commands on one key each.
//!
//! Invariant: whatever can fail comes before the first change.

use holdfast_engine::command::Args;
use holdfast_engine::handler::Stepper;
use holdfast_engine::handler::options::is;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::integer_text;

/// The first reply that is not nil, if `before`, one of `keys` and `after` are a command.
fn pop_first(steps: &mut dyn Stepper, [before, keys, after]: [Args<'_>; 3]) -> CommandResult {
    let mut reply = Reply::NilArray;
    for key in keys {
        reply = steps.call(&[before, &[key], after].concat());
        if !matches!(reply, Reply::Nil | Reply::NilArray) {
            break;
        }
    }
    reply.into_result()
}

/// `BLPOP key [key ...] timeout`, and the commands of the same form.
pub(crate) fn pop(steps: &mut dyn Stepper, args: Args<'_>) -> CommandResult {
    let (keys, timeout) = args[1..].split_at(args.len() - 2);
    pop_first(steps, [&args[..1], keys, timeout])
}

/// LMPOP and the commands of the same form, whose number of keys is at `COUNT_AT`.
pub(crate) fn pop_many<const COUNT_AT: usize>(
    steps: &mut dyn Stepper,
    args: Args<'_>,
) -> CommandResult {
    steps.call_on_nothing(args).into_result()?;
    let count = integer_text(args[COUNT_AT]).map_or(0, |count| count as usize);
    let (keys, options) = args[COUNT_AT + 1..].split_at(count);
    pop_first(steps, [&[&args[..COUNT_AT], &[b"1"]].concat(), keys, options])
}

/// LMOVE and BLMOVE.
pub(crate) fn lmove(steps: &mut dyn Stepper, args: Args<'_>) -> CommandResult {
    move_element(steps, args, (args[3], args[4]))
}

/// RPOPLPUSH and BRPOPLPUSH.
pub(crate) fn rpoplpush(steps: &mut dyn Stepper, args: Args<'_>) -> CommandResult {
    move_element(steps, args, (b"RIGHT", b"LEFT"))
}

fn move_element(
    steps: &mut dyn Stepper,
    args: Args<'_>,
    (from, to): (&[u8], &[u8]),
) -> CommandResult {
    let nothing = steps.call_on_nothing(args).into_result()?;
    let (index, pop): (&[u8], _) =
        if is(from, "LEFT") { (b"0", b"LPOP") } else { (b"-1", b"RPOP") };
    let Reply::Bulk(element) = steps.call(&[b"LINDEX", args[1], index]).into_result()? else {
        return Ok(nothing);
    };
    steps
        .call(&[if is(to, "LEFT") { b"LPUSH" } else { b"RPUSH" }, args[2], &element])
        .into_result()?;
    steps.call(&[pop, args[1]]).into_result()
}

/// SMOVE. The member keeps its expiry.
pub(crate) fn smove(steps: &mut dyn Stepper, args: Args<'_>) -> CommandResult {
    let (source, destination, member) = (args[1], args[2], args[3]);
    if steps.call(&[b"SCARD", source]).into_result()? == Reply::Integer(0) {
        return Ok(Reply::flag(false));
    }
    // -2 if it is no member, -1 if it has no expiry.
    let mut expiry_in = |key| {
        steps.call(&[b"SPEXPIRETIME", key, b"MEMBERS", b"1", member]).into_result().map(|reply| {
            match reply {
                Reply::Array(all) => {
                    if let [Reply::Integer(at)] = all[..] {
                        at
                    } else {
                        -2
                    }
                }
                _ => -2,
            }
        })
    };
    let (at, before) = (expiry_in(source)?, expiry_in(destination)?);
    if at == -2 {
        return Ok(Reply::flag(false));
    }
    steps.call(&[b"SREM", source, member]);
    steps.call(&[b"SADD", destination, member]);
    if at >= 0 {
        let at = at.to_string();
        steps.call(&[b"SPEXPIREAT", destination, at.as_bytes(), b"MEMBERS", b"1", member]);
    } else if before >= 0 {
        steps.call(&[b"SPERSIST", destination, b"MEMBERS", b"1", member]);
    }
    Ok(Reply::flag(true))
}

/// XREAD and XREADGROUP. `options` are the arguments before `keys`, and `group` is that of the reader.
pub(crate) fn read_streams(
    steps: &mut dyn Stepper,
    [options, keys, ids]: [Args<'_>; 3],
    group: Option<&[u8]>,
) -> CommandResult {
    let alone = |nth: usize| [options, &[keys[nth], ids[nth]]].concat();
    for (nth, (key, id)) in keys.iter().zip(ids).enumerate() {
        let Some(group) = group else { break };
        // It fails for the same keys, groups and ids as the read, and changes nothing.
        let check: Args<'_> =
            &[b"XPENDING", key, group, if *id == b">" { b"0" } else { id }, b"+", b"0"];
        if matches!(id, [b'-' | b'+' | b'(', ..]) || steps.call(check).is_error() {
            return steps.call(&alone(nth)).into_result();
        }
    }
    let mut found = Vec::new();
    for nth in 0..keys.len() {
        if let Reply::PairMap(more) = steps.call(&alone(nth)).into_result()? {
            found.extend(more);
        }
    }
    Ok(if found.is_empty() { Reply::NilArray } else { Reply::PairMap(found) })
}
