//! GEOSEARCH, GEOSEARCHSTORE, GEORADIUS, GEORADIUSBYMEMBER and their read-only forms.

use holdfast_engine::collections::ordered_map;
use holdfast_engine::command::{Access, Args, Begin, Find, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::is;
use holdfast_engine::keyspace::{LONG_STEPS, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::listpack::Entry;
use holdfast_engine::value::sorted_set::{Bound, Direction, SortedSet};

use super::area::Area;
use super::place::GeoPlace;
use super::query::{Form, Order, Query};
use super::sieve::Sieve;
use super::{distance_reply, place_reply};
use crate::live_members::Living;
use crate::sorted_set::{living_sorted_set_at, store_counted};

/// A member that was found.
struct Found<'v> {
    member: Entry<'v>,
    score: f64,
    /// Distance from the centre of the area; 0 unless the query needs it.
    distance_m: f64,
}

/// Finds the members in an area, at most `limit` of them.
fn find<'v>(living: &Living<'v, SortedSet>, area: &Area, limit: Option<usize>) -> Vec<Found<'v>> {
    /// Elements that a limited search visits before it checks whether it has found enough.
    const CHUNK: usize = 64;
    let set = living.stored();
    let limit = limit.unwrap_or(usize::MAX);
    let sieve = Sieve::new(area);
    let mut found = Vec::with_capacity(set.len().min(CHUNK));
    for cell in area.cells() {
        let (from, below) = cell.scores();
        let (mut at, end) = (set.rank(Bound::Below(from)), set.rank(Bound::Below(below)));
        while at < end && found.len() < limit {
            let count = if limit == usize::MAX { end - at } else { CHUNK.min(end - at) };
            set.visit(at, count, Direction::Ascending, |member, score| {
                if sieve.contains(GeoPlace::of_score(score))
                    && found.len() < limit
                    && living.shows(member)
                {
                    found.push(Found { member, score, distance_m: 0.0 });
                }
            });
            at += count;
        }
    }
    found
}

/// Estimates how many elements a search visits: those in the cells around the area, or the whole
/// set if it is small.
fn near(set: &SortedSet, area: &Area) -> usize {
    if set.len() < LONG_STEPS {
        return set.len();
    }
    let cells = area.cells().into_iter().map(|cell| cell.scores());
    let rank = |score| set.rank(Bound::Below(score));
    cells.map(|(from, below)| rank(below).saturating_sub(rank(from))).sum()
}

/// Parses the arguments and searches the sorted set at the key. Returns the results in order, and
/// the query.
fn run<'v, 'a>(
    view: &'v View<'_>,
    args: Args<'a>,
    form: Form,
) -> Result<(Vec<Found<'v>>, Query<'a>), CommandError> {
    let set = living_sorted_set_at(view, args[form.source()])?;
    let query = Query::parse(args, form, set.as_ref())?;
    let (Some(set), Some(area)) = (set, &query.area) else { return Ok((Vec::new(), query)) };
    view.expects(if query.any { query.count } else { near(set.stored(), area) })?;
    let mut found = find(&set, area, query.any.then_some(query.count));
    let stores_distances = query.destination.is_some_and(|destination| destination.distances);
    if query.with_distance || stores_distances || !matches!(query.order, Order::Any) {
        for one in &mut found {
            one.distance_m = area.middle.distance_m(GeoPlace::of_score(one.score));
        }
    }
    match query.order {
        Order::Any => {}
        Order::Ascending => found.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m)),
        Order::Descending => found.sort_by(|a, b| b.distance_m.total_cmp(&a.distance_m)),
    }
    if query.count > 0 {
        found.truncate(query.count);
    }
    Ok((found, query))
}

fn reply(view: &View<'_>, found: Vec<Found<'_>>, query: &Query<'_>) -> Reply {
    let extras = [query.with_distance, query.with_hash, query.with_place];
    let extras = extras.into_iter().filter(|is_wanted| *is_wanted).count();
    let each = |one: Found<'_>| {
        let member = one.member.reply();
        if extras == 0 {
            return member;
        }
        let mut parts = Vec::with_capacity(1 + extras);
        parts.push(member);
        if query.with_distance {
            parts.push(distance_reply(one.distance_m / query.unit));
        }
        if query.with_hash {
            parts.push(Reply::Integer(one.score as i64));
        }
        if query.with_place {
            parts.push(place_reply(GeoPlace::of_score(one.score), view.limits()));
        }
        Reply::Array(parts)
    };
    Reply::Array(found.into_iter().map(each).collect())
}

fn look(view: &View<'_>, args: Args<'_>, form: Form) -> CommandResult {
    let (found, query) = run(view, args, form)?;
    Ok(reply(view, found, &query))
}

fn look_or_store(
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
    (form, event): (Form, &'static str),
) -> CommandResult {
    let (found, query) = run(view, args, form)?;
    let Some(destination) = query.destination else { return Ok(reply(view, found, &query)) };
    let count = found.len();
    // In a coarse grid, a cell may have been searched twice.
    let mut distinct = ordered_map(count);
    for one in found {
        let score = if destination.distances { one.distance_m / query.unit } else { one.score };
        distinct.insert(one.member, score);
    }
    let result = SortedSet::of_distinct(distinct.into_iter().collect(), count, view.limits());
    store_counted(view, destination.key, result, event, count.max(1), effects)
}

/// `GEOSEARCH key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius unit | BYBOX
/// width height unit> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`: the
/// members inside the area. O(N + log M) for N members in the cells around it. `BYPOLYGON count
/// longitude latitude …` replaces centre and shape; distances are then in metres from the middle of
/// the corners.
fn geosearch(view: &View<'_>, args: Args<'_>) -> CommandResult {
    look(view, args, Form::Search)
}

/// `GEORADIUS_RO key longitude latitude radius unit …`: as GEORADIUS, without STORE.
fn georadius_ro(view: &View<'_>, args: Args<'_>) -> CommandResult {
    look(view, args, Form::RadiusReadOnly)
}

/// `GEORADIUSBYMEMBER_RO key member radius unit …`: as GEORADIUSBYMEMBER, without STORE.
fn georadiusbymember_ro(view: &View<'_>, args: Args<'_>) -> CommandResult {
    look(view, args, Form::MemberReadOnly)
}

/// `GEORADIUS key longitude latitude radius unit … [STORE key | STOREDIST key]`: the members inside
/// the circle, or the number of members stored.
fn georadius(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    look_or_store(view, args, effects, (Form::Radius, "georadiusstore"))
}

/// `GEORADIUSBYMEMBER key member radius unit … [STORE key | STOREDIST key]`: as GEORADIUS,
/// around a member.
fn georadiusbymember(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    look_or_store(view, args, effects, (Form::Member, "georadiusstore"))
}

/// `GEOSEARCHSTORE destination source … [STOREDIST]`: the number of members stored. Searches as
/// GEOSEARCH does.
fn geosearchstore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    look_or_store(view, args, effects, (Form::SearchStore, "geosearchstore"))
}

/// The index of the key after the last `word`, which is `STORE` or `STOREDIST`.
fn destination(args: Args<'_>, word: &str) -> Option<usize> {
    let (mut at, mut found) = (5, None);
    while at + 1 < args.len() {
        if is(args[at], "STORE") || is(args[at], "STOREDIST") {
            found = is(args[at], word).then_some(at + 1).or(found);
            at += 1;
        }
        at += 1;
    }
    found
}

fn store_key(args: Args<'_>) -> Option<usize> {
    destination(args, "STORE")
}

fn storedist_key(args: Args<'_>) -> Option<usize> {
    destination(args, "STOREDIST")
}

/// The key to search, and the key after STORE or STOREDIST.
const fn keys(options_at: i64) -> [KeySpec; 3] {
    const ONE: Find = Find::Range { last: 0, step: 1, limit: 0 };
    [
        KeySpec::one(1, Access::Read),
        KeySpec {
            begin: Begin::Keyword("STORE", options_at, store_key),
            find: ONE,
            access: Access::Overwrite,
        },
        KeySpec {
            begin: Begin::Keyword("STOREDIST", options_at, storedist_key),
            find: ONE,
            access: Access::Overwrite,
        },
    ]
}

const RADIUS_KEYS: &[KeySpec] = &keys(6);
const MEMBER_KEYS: &[KeySpec] = &keys(5);
const KEY: &[KeySpec] = &[KeySpec::one(1, Access::Read)];

const RADIUS_COMPLEXITY: &str = "O(N+log(M)) where N is the number of elements inside the bounding box of the circular area delimited by center and radius and M is the number of items inside the index.";
const SEARCH_COMPLEXITY: &str = "O(N+log(M)) where N is the number of elements in the grid-aligned bounding box area around the shape provided as the filter and M is the number of items inside the shape";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("georadius", -6, Group::Geo, georadius)
        .keys(RADIUS_KEYS)
        .flags(Flags::DENYOOM.with(Flags::MOVABLE_KEYS))
        .doc(
            "3.2.0",
            RADIUS_COMPLEXITY,
            "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
            "Queries a geospatial index for members within a distance from a coordinate, optionally stores the result.",
        ),
    Command::read("georadius_ro", -6, Group::Geo, georadius_ro).keys(KEY).doc(
        "3.2.10",
        RADIUS_COMPLEXITY,
        "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        "Returns members from a geospatial index that are within a distance from a coordinate.",
    ),
    Command::write("georadiusbymember", -5, Group::Geo, georadiusbymember)
        .keys(MEMBER_KEYS)
        .flags(Flags::DENYOOM.with(Flags::MOVABLE_KEYS))
        .doc(
            "3.2.0",
            RADIUS_COMPLEXITY,
            "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
            "Queries a geospatial index for members within a distance from a member, optionally stores the result.",
        ),
    Command::read("georadiusbymember_ro", -5, Group::Geo, georadiusbymember_ro).keys(KEY).doc(
        "3.2.10",
        RADIUS_COMPLEXITY,
        "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        "Returns members from a geospatial index that are within a distance from a member.",
    ),
    Command::read("geosearch", -7, Group::Geo, geosearch)
        .keys(KEY)
        .doc(
            "6.2.0",
            SEARCH_COMPLEXITY,
            "key <<FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> | BYPOLYGON num-vertices longitude latitude [longitude latitude ...]> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
            "Queries a geospatial index for members inside an area of a box or a circle.",
        )
        .differs("Has BYPOLYGON, as Valkey 9."),
    Command::write("geosearchstore", -8, Group::Geo, geosearchstore)
        .keys(&[KeySpec::one(1, Access::Overwrite), KeySpec::one(2, Access::Read)])
        .flags(Flags::DENYOOM)
        .doc(
            "6.2.0",
            SEARCH_COMPLEXITY,
            "destination source <<FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> | BYPOLYGON num-vertices longitude latitude [longitude latitude ...]> [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
            "Queries a geospatial index for members inside an area of a box or a circle, optionally stores the result.",
        )
        .differs("Has BYPOLYGON, as Valkey 9."),
];
