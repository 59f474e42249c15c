//! Messages that producers may send again: the options IDMP and IDMPAUTO of XADD, and XCFGSET.

use std::borrow::Cow;

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::context::rules::{FIRST, Rules};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Newer, Told, View};
use holdfast_engine::reply::{CommandResult, Reply};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_128_with_seed};

use super::{edit_stream, peek_stream, stream_at};

/// Longest id of a producer or a message, in bytes. The stream keeps them.
const ID_LEN_MAX: usize = 1 << 16;

/// By what a stream knows a message again.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark<'a> {
    /// Who has sent it.
    pub(super) producer: &'a [u8],
    /// `IDMP`: the id that the producer has given it. With `IDMPAUTO` its content is the id.
    message: Option<&'a [u8]>,
}

impl<'a> Mark<'a> {
    /// Reads `option` if it is IDMP or IDMPAUTO with its values, which are the first of `after`.
    /// Also returns their number.
    ///
    /// # Errors
    /// Redis's, and one for ids that are too long.
    pub(super) fn read(
        option: &[u8],
        after: Args<'a>,
        is_first: bool,
    ) -> Result<Option<(Self, usize)>, CommandError> {
        let (mark, count) = match after {
            [producer, message, ..] if is(option, "IDMP") => {
                (Self { producer, message: Some(*message) }, 2)
            }
            [producer, ..] if is(option, "IDMPAUTO") => (Self { producer, message: None }, 1),
            _ => return Ok(None),
        };
        let error = if !is_first {
            "ERR syntax error, IDMP/IDMPAUTO specified multiple times"
        } else if mark.producer.is_empty() && mark.message.is_some() {
            "ERR syntax error, IDMP requires a non-empty producer ID"
        } else if mark.producer.is_empty() {
            "ERR syntax error, IDMPAUTO requires a non-empty producer ID"
        } else if mark.message.is_some_and(<[u8]>::is_empty) {
            "ERR syntax error, IDMP requires a non-empty idempotent ID"
        } else if mark.producer.len().max(mark.message.map_or(0, <[u8]>::len)) > ID_LEN_MAX {
            "ERR The IDs of IDMP must have at most 65536 bytes"
        } else {
            return Ok(Some((mark, count)));
        };
        Err(CommandError::known(error))
    }

    /// The id of a message with these fields and values. With IDMPAUTO, their order does not matter.
    pub(super) fn message_id(&self, fields: &[&[u8]], rules: Rules) -> Cow<'a, [u8]> {
        if let Some(message) = self.message {
            return Cow::Borrowed(message);
        }
        let (pairs, _) = fields.as_chunks::<2>();
        let hash = if rules.idmpauto_has_redis_ids {
            content_hash(pairs)
        } else {
            first_content_hash(pairs)
        };
        Cow::Owned(hash.to_le_bytes().to_vec())
    }

    /// The id under which version 1 of the protocol has stored this message, if that is another.
    pub(super) fn first_message_id(&self, fields: &[&[u8]], rules: Rules) -> Option<Cow<'a, [u8]>> {
        let differs = self.message.is_none() && rules.idmpauto_has_redis_ids;
        differs.then(|| self.message_id(fields, Rules::of(FIRST)))
    }
}

/// The id that Redis 8.6 gives a message for its content. It is in snapshots and goes to replicas,
/// so each server must know the messages of the other again.
fn content_hash(pairs: &[[&[u8]; 2]]) -> u128 {
    let (mut sums, mut xors) = ([0u64; 2], [0u64; 2]);
    for [field, value] in pairs {
        let mut hasher = Xxh3Default::new();
        hasher.update(field);
        hasher.update(&(field.len() as u64).to_le_bytes());
        hasher.update(value);
        let hash = hasher.digest128();
        for (nth, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[nth] = sums[nth].wrapping_add(half);
            xors[nth] ^= half;
        }
    }
    let (low, high) = (sums[0] ^ xors[1].rotate_left(1), sums[1] ^ xors[0].rotate_left(1));
    u128::from(high) << 64 | u128::from(low)
}

/// The id that version 1 of the protocol gives a message for its content.
fn first_content_hash(pairs: &[[&[u8]; 2]]) -> u128 {
    let hash_of = |[field, value]: &[&[u8]; 2]| xxh3_128_with_seed(value, xxh3_64(field));
    pairs.iter().map(hash_of).fold(0, u128::wrapping_add)
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`: OK. Sets for how long the stream
/// knows the messages of producers, and how many of each. A change forgets them all. O(N) in their
/// number.
fn xcfgset(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    /// Most seconds.
    const DURATION_MAX: u32 = 86_400;
    /// Most messages of one producer.
    const MESSAGES_MAX: u32 = 10_000;
    let key = args[1];
    if view.uncounted(|view| stream_at(view, key))?.is_none() {
        return Err(CommandError::NO_SUCH_KEY);
    }
    let (mut duration_s, mut messages_max) = (None, None);
    let mut options = Options::after(args, 2);
    while let Some(option) = options.next() {
        let (place, most, repeated, outside) = if is(option, "IDMP-DURATION") {
            (
                &mut duration_s,
                DURATION_MAX,
                "ERR IDMP-DURATION specified multiple times",
                "ERR IDMP-DURATION must be between 1 and 86400 seconds",
            )
        } else if is(option, "IDMP-MAXSIZE") {
            (
                &mut messages_max,
                MESSAGES_MAX,
                "ERR IDMP-MAXSIZE specified multiple times",
                "ERR IDMP-MAXSIZE must be between 1 and 10000 entries",
            )
        } else {
            return Err(CommandError::SYNTAX);
        };
        let number = options.value()?;
        if place.is_some() {
            return Err(CommandError::known(repeated));
        }
        let number = u32::try_from(integer(number)?).ok();
        let number = number.filter(|number| (1..=most).contains(number));
        *place = Some(number.ok_or(CommandError::known(outside))?);
    }
    if duration_s.is_none() && messages_max.is_none() {
        return Err(CommandError::known("ERR At least one parameter must be specified"));
    }
    edit_stream(view, key, effects, |stream| {
        stream.producers.get_or_insert_default().configure(duration_s, messages_max);
        Ok(Edit::Bookkeeping(()))
    })?;
    effects.changed(1);
    Ok(Reply::Ok)
}

fn tell_configured(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let stream = peek_stream(view, args[1]).ok().flatten();
    if let Some(producers) = stream.and_then(|stream| stream.producers.as_ref()) {
        let mut newer = Newer::new(args[1]);
        newer.configure_producers(producers.duration_s, producers.messages_max);
        told.newer(view.db(), &newer);
    }
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("xcfgset", -2, Group::Stream, xcfgset)
    .retold(Retold::With(tell_configured))
    .keys(&[KeySpec::one(1, Access::Modify)])
    .flags(Flags::FAST)
    .doc(
        "8.6.0",
        "O(1)",
        "key [IDMP-DURATION idmp-duration] [IDMP-MAXSIZE idmp-maxsize]",
        "Sets the IDMP configuration parameters for a stream.",
    )
    .differs("Not in Redis 7.2; as Redis 8.6.")];

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn what_is_sent_again_is_not_added_again() {
        let mut bench = Bench::new();
        bench.check(&[
            ("xadd s IDMP p 1 * f v", "\"1700000000000-0\""),
            ("xadd s IDMP p 1 * other fields", "\"1700000000000-0\""),
            ("xadd s IDMP q 1 * f v", "\"1700000000000-1\""),
            ("xadd s IDMPAUTO p * a 1 b 2", "\"1700000000000-2\""),
            ("xadd s MAXLEN 100 IDMPAUTO p * b 2 a 1", "\"1700000000000-2\""),
            ("xadd s IDMPAUTO p * a 2 b 1", "\"1700000000000-3\""),
            ("xadd s IDMP p 2 DELAY 500 * f v", "\"1700000000500-0\""),
            ("xadd s IDMP p 2 DELAY 900 * f v", "\"1700000000500-0\""),
            ("xlen s", "4"),
            ("xadd none NOMKSTREAM IDMP p 1 * f v", "nil"),
        ]);
        bench.pass_ms(99_999);
        bench.check(&[("xadd s IDMP p 1 * f v", "\"1700000000000-0\"")]);
        bench.pass_ms(1);
        bench.check(&[("xadd s IDMP p 1 * f v", "\"1700000100000-0\"")]);
    }

    #[test]
    fn only_the_latest_messages_are_known() {
        Bench::new().check(&[
            ("xadd s 1-0 f v", "\"1-0\""),
            ("xcfgset s IDMP-MAXSIZE 2 IDMP-DURATION 5", "OK"),
            ("xadd s IDMP p 1 * f v", "\"1700000000000-0\""),
            ("xadd s IDMP p 2 * f v", "\"1700000000000-1\""),
            ("xadd s IDMP p 3 * f v", "\"1700000000000-2\""),
            ("xadd s IDMP p 1 * f v", "\"1700000000000-3\""),
            ("xadd s IDMP p 3 * f v", "\"1700000000000-2\""),
            ("xcfgset s IDMP-MAXSIZE 2", "OK"),
            ("xadd s IDMP p 3 * f v", "\"1700000000000-2\""),
            ("xcfgset s IDMP-MAXSIZE 3", "OK"),
            ("xadd s IDMP p 3 * f v", "\"1700000000000-4\""),
        ]);
    }

    #[test]
    fn bad_options_are_told() {
        Bench::new().check(&[
            (
                "xadd s IDMP p 1 IDMPAUTO p * f v",
                "-ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            ),
            ("xadd s IDMP  1 * f v", "-ERR syntax error, IDMP requires a non-empty producer ID"),
            ("xadd s IDMP p  * f v", "-ERR syntax error, IDMP requires a non-empty idempotent ID"),
            (
                "xadd s IDMPAUTO  * f v",
                "-ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            ),
            (
                "xadd s IDMP p 1 5-0 f v",
                "-ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
            ),
            ("xcfgset s IDMP-MAXSIZE 1", "-ERR no such key"),
            ("xadd s 1-0 f v", "\"1-0\""),
            ("xcfgset s", "-ERR At least one parameter must be specified"),
            ("xcfgset s IDMP-DURATION 0", "-ERR IDMP-DURATION must be between 1 and 86400 seconds"),
            (
                "xcfgset s IDMP-MAXSIZE 10001",
                "-ERR IDMP-MAXSIZE must be between 1 and 10000 entries",
            ),
            (
                "xcfgset s IDMP-MAXSIZE 1 IDMP-MAXSIZE 1",
                "-ERR IDMP-MAXSIZE specified multiple times",
            ),
            ("xcfgset s FOO 1", "-ERR syntax error"),
        ]);
    }
}
