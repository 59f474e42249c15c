//! GEOADD.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::CommandResult;

use super::place_of;
use crate::sorted_set::add::zadd;

/// `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]`: the reply
/// of ZADD with the scores of the places. O(log N) per member.
fn geoadd(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let is_option = |arg: &&&[u8]| is(arg, "NX") || is(arg, "XX") || is(arg, "CH");
    let options = &args[2..2 + args[2..].iter().take_while(is_option).count()];
    let given = |word: &str| options.iter().any(|option| is(option, word));
    let (places, rest) = args[2 + options.len()..].as_chunks::<3>();
    if !rest.is_empty() || given("NX") && given("XX") {
        return Err(CommandError::SYNTAX);
    }
    let mut scores = Vec::with_capacity(places.len());
    for [longitude, latitude, _] in places {
        let score = place_of(longitude, latitude)?.score() as u64;
        scores.push(itoa::Buffer::new().format(score).as_bytes().to_vec());
    }
    let mut as_zadd: Vec<&[u8]> = vec![b"ZADD", args[1]];
    as_zadd.extend_from_slice(options);
    for (score, [_, _, member]) in scores.iter().zip(places) {
        as_zadd.extend([score.as_slice(), member]);
    }
    zadd(view, &as_zadd, effects)
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("geoadd", -5, Group::Geo, geoadd)
    .retold(Retold::Same)
    .keys(&[KeySpec::one(1, Access::Modify)])
    .flags(Flags::DENYOOM)
    .doc(
        "3.2.0",
        "O(log(N)) for each item added, where N is the number of elements in the sorted set.",
        "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
        "Adds one or more members to a geospatial index. The key is created if it doesn't exist.",
    )];
