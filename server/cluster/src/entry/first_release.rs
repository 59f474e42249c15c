//! The rules of release 8a8cce52, for the entries that it wrote.
//!
//! Its log also holds the commands that it refused. Later releases accept some of them, and must not run
//! them when they replay that log. Frozen, because that release is.

use holdfast_engine::CommandError;
use holdfast_engine::command::Args;

/// No later release lets an entry's scripts run more instructions, which take some seconds. By default
/// 8a8cce52 allowed ten times as many, which is all that tells its entries from those of 9840ad2b.
pub const INSTRUCTION_LIMIT_MAX: u64 = 100_000_000;

/// The commands on keys that came with 9840ad2b. Only scripts can have called them before.
const LATER_COMMANDS: &str = "\
    blmovem cl.throttle digest hsweep increx lmovem msetex restore-asking sdiffcard sexpire \
    sexpireat sexpiretime spersist spexpire spexpireat spexpiretime spttl sttl sunioncard \
    xackdel xcfgset xdelex xidmprecord xnack zexpire zexpireat zexpiretime zpersist zpexpire \
    zpexpireat zpexpiretime zpttl zttl";

/// The options that came with it: the command, where its options begin, and their names.
const LATER_OPTIONS: &[(&str, usize, &str)] = &[
    ("delex", 2, "ifdeq ifdne"),
    ("geosearch", 2, "bypolygon"),
    ("geosearchstore", 3, "bypolygon"),
    ("lock.release", 3, "unconfirmed"),
    ("set", 3, "ifdeq ifdne"),
    ("xgroup", 5, "deadletter maxdeliveries"),
    ("xread xreadgroup", 1, "claim maxcount maxsize"),
    ("xtrim", 2, "acked delref keepref"),
];

fn is_among(word: &[u8], names: &str) -> bool {
    names.split(' ').any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether an entry with this limit on instructions is known to be of that release.
pub(crate) fn has_written(instruction_limit: u64) -> bool {
    instruction_limit > INSTRUCTION_LIMIT_MAX
}

/// Fails for a command that only later releases accept.
pub(crate) fn admit(args: Args<'_>) -> Result<(), CommandError> {
    if is_among(args[0], LATER_COMMANDS) {
        return Err(CommandError::known("ERR Unknown Redis command called from script"));
    }
    if has_later_option(args) == Some(true) { Err(CommandError::SYNTAX) } else { Ok(()) }
}

fn has_later_option(args: Args<'_>) -> Option<bool> {
    let is = |at: usize, names: &str| args.get(at).is_some_and(|word| is_among(word, names));
    if is(0, "bitop") {
        return Some(is(1, "andor diff diff1 one"));
    }
    if is(0, "zinter zunion zinterstore zunionstore") {
        let at = 1 + usize::from(is(0, "zinterstore zunionstore"));
        let keys: usize = str::from_utf8(args.get(at)?).ok()?.parse().ok()?;
        let mut options = keys.checked_add(at + 1)?..args.len();
        return Some(options.any(|at| is(at, "aggregate") && is(at + 1, "count")));
    }
    if is(0, "xadd") {
        let mut at = 2;
        while is(at, "nomkstream maxlen minid limit") {
            at += if is(at, "nomkstream") { 1 } else { 2 + usize::from(is(at + 1, "~ =")) };
        }
        return Some(is(at, "acked at delay delref idmp idmpauto keepref"));
    }
    let &(_, mut at, later) = LATER_OPTIONS.iter().find(|(names, ..)| is(0, names))?;
    while at < args.len() && !is(at, later) && !is(at, "streams") {
        // Any text may follow these.
        at += 1 + usize::from(is(at, "ifeq ifne frommember")) + 2 * usize::from(is(at, "group"));
    }
    Some(is(at, later))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_options_are_refused_and_texts_that_look_like_them_are_not() {
        let admits =
            |line: &str| admit(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).is_ok();
        for (later, earlier) in [
            ("DELEX k IFDNE 00", "DELEX k IFEQ IFDNE"),
            ("SET k v GET ifdeq 00", "SET IFDEQ IFDEQ IFNE IFDEQ"),
            ("BITOP DIFF d a b", "BITOP OR diff one"),
            ("XADD s MAXLEN ~ 5 DELAY 9 * f v", "XADD s MAXLEN 5 * delay 9"),
            (
                "XREADGROUP GROUP g c CLAIM 0 STREAMS s >",
                "XREADGROUP GROUP g claim STREAMS claim >",
            ),
            ("XGROUP CREATE s g $ MAXDELIVERIES 2", "XGROUP CREATE s deadletter $"),
            ("ZUNIONSTORE d 1 a AGGREGATE COUNT", "ZUNIONSTORE d 2 aggregate count"),
            ("INCREX k", "INCR k"),
        ] {
            assert!(!admits(later) && admits(earlier), "{later}, or {earlier}");
        }
    }
}
