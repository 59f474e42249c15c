//! BITRANGEINTARRAY: lists the offsets of the bits that are set, or clear.

use holdfast_engine::command::{Access, Args, Group, KeySpec};
use holdfast_engine::context::rules;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{CommandResult, Reply};

use super::basic::{BYTES_PER_STEP, string_bytes};
use super::bits::{Unit, position};

/// The whole reply is built in memory, where an offset takes hundreds of times the room of its bit.
const OFFSETS_MAX: usize = 1 << 22;
const TOO_MANY: CommandError = CommandError::known(
    "ERR value is out of range: a command may return 4194304 offsets, so ask for fewer with LIMIT",
);

/// `BITRANGEINTARRAY key start end [BYTE | BIT] [LIMIT count] [ZEROS]`: the offsets in bits, ascending. In a range
/// of bytes, LIMIT stops at the end of a byte, so that the next page can begin with the next one. O(N).
fn bitrangeintarray(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let (start, end) = (integer(args[2])?, integer(args[3])?);
    let (mut unit, mut limit, mut wanted) = (Unit::Byte, usize::MAX, true);
    let mut options = Options::after(args, 4);
    while let Some(option) = options.next() {
        if is(option, "LIMIT") {
            limit = usize::try_from(integer(options.value()?)?)
                .map_err(|_| CommandError::known("ERR LIMIT can't be negative"))?;
        } else if is(option, "ZEROS") {
            wanted = false;
        } else {
            unit = Unit::parse(Some(&option))?;
        }
    }
    let digits = &mut itoa::Buffer::new();
    let bytes = view.get(args[1]).map_or(Ok(&[][..]), |record| string_bytes(record, digits))?;
    let mut bits = if limit == 0 { 0..0 } else { unit.given_bits(bytes.len(), start, end) };
    let bit_count = (bits.end - bits.start) as usize;
    view.expects(bit_count / 8 / BYTES_PER_STEP + bit_count.min(limit))?;
    let mut offsets = Vec::new();
    while !bits.is_empty()
        && let Some(offset) = position(bytes, bits.clone(), wanted)
    {
        if offsets.len() == OFFSETS_MAX {
            return Err(TOO_MANY);
        }
        offsets.push(Reply::count(offset as usize));
        bits.start = offset + 1;
        if offsets.len() == limit {
            bits.end = if unit == Unit::Bit { bits.start } else { bits.start.next_multiple_of(8) };
        }
    }
    Ok(Reply::Array(offsets))
}

/// The rows of this file.
pub const ROWS: &[Command] =
    &[Command::read("bitrangeintarray", -4, Group::Bitmap, bitrangeintarray)
        .keys(&[KeySpec::one(1, Access::Read)])
        .since_protocol(rules::REDIS_8_12)
        .doc(
            "8.12.0",
            "O(N)",
            "key start end [BYTE | BIT] [LIMIT count] [ZEROS]",
            "Lists the offsets of the bits that are set, or clear, in a part of a string.",
        )
        .differs("As Redis 8.12, with at most 4,194,304 offsets in a reply.")];
