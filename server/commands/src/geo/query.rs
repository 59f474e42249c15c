//! Parses the arguments of the searches: GEOSEARCH, GEOSEARCHSTORE and the GEORADIUS family.

use holdfast_engine::command::Args;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::value::number::parse_f64;
use holdfast_engine::value::sorted_set::SortedSet;

use super::area::{Area, Shape};
use super::place::GeoPlace;
use super::{place_of, unit};
use crate::live_members::Living;

/// The command whose arguments are parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// GEORADIUS: around a place; can store its result.
    Radius,
    /// GEORADIUS_RO
    RadiusReadOnly,
    /// GEORADIUSBYMEMBER: around a member; can store its result.
    Member,
    /// GEORADIUSBYMEMBER_RO
    MemberReadOnly,
    /// GEOSEARCH
    Search,
    /// GEOSEARCHSTORE
    SearchStore,
}

impl Form {
    /// Index of the argument with the key to search.
    pub(super) const fn source(self) -> usize {
        if matches!(self, Self::SearchStore) { 2 } else { 1 }
    }

    const fn is_search(self) -> bool {
        matches!(self, Self::Search | Self::SearchStore)
    }
}

/// The order of the results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// The order in which they are found.
    Any,
    /// The nearest first.
    Ascending,
    /// The farthest first.
    Descending,
}

/// Where to store the results instead of replying with them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) key: &'a [u8],
    /// Whether to store distances as scores, instead of places.
    pub(super) distances: bool,
}

/// A search.
#[derive(Debug)]
pub(super) struct Query<'a> {
    /// `None` if the key does not exist.
    pub(super) area: Option<Area>,
    /// Metres per unit of the distances in the reply.
    pub(super) unit: f64,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_place: bool,
    pub(super) order: Order,
    /// Most results; 0 for all.
    pub(super) count: usize,
    /// Whether any `count` matches are enough, instead of the nearest ones.
    pub(super) any: bool,
    pub(super) destination: Option<Destination<'a>>,
}

const NO_MEMBER: CommandError = CommandError::known("ERR could not decode requested zset member");

fn number(arg: &[u8], error: &'static str) -> Result<f64, CommandError> {
    parse_f64(arg).ok_or(CommandError::known(error))
}

/// Parses a radius and its unit. Returns the circle, and the metres per unit.
fn circle(radius: &[u8], name: &[u8]) -> Result<(Shape, f64), CommandError> {
    let radius = number(radius, "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err(CommandError::known("ERR radius cannot be negative"));
    }
    let unit = unit(name)?;
    Ok((Shape::Circle { radius_m: radius * unit }, unit))
}

fn rectangle(width: &[u8], height: &[u8], name: &[u8]) -> Result<(Shape, f64), CommandError> {
    let width = number(width, "ERR need numeric width")?;
    let height = number(height, "ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::known("ERR height or width cannot be negative"));
    }
    let unit = unit(name)?;
    Ok((Shape::Box { width_m: width * unit, height_m: height * unit }, unit))
}

/// Parses the number of corners and their places.
fn polygon(options: &mut Options<'_>) -> Result<Vec<GeoPlace>, CommandError> {
    let count = integer(options.value()?)
        .map_err(|_| CommandError::known("ERR invalid number of vertices"))?;
    let given = options.left() / 2;
    let count = usize::try_from(count).ok().filter(|count| (3..=given).contains(count));
    let count = count
        .ok_or(CommandError::known("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
    (0..count).map(|_| place_of(options.value()?, options.value()?)).collect()
}

fn member(set: &Living<'_, SortedSet>, name: &[u8]) -> Result<GeoPlace, CommandError> {
    set.score(name).map(GeoPlace::of_score).ok_or(NO_MEMBER)
}

/// The centre, as given by FROMMEMBER or FROMLONLAT.
#[derive(Debug, Clone, Copy)]
enum From {
    Nothing,
    GeoPlace(GeoPlace),
    /// A member; `None` if the key does not exist.
    Member(Option<GeoPlace>),
}

impl<'a> Query<'a> {
    /// Parses the arguments. `set` is the sorted set to search.
    pub(super) fn parse(
        args: Args<'a>,
        form: Form,
        set: Option<&Living<'_, SortedSet>>,
    ) -> Result<Self, CommandError> {
        let mut query = Self {
            area: None,
            unit: 1.0,
            with_distance: false,
            with_hash: false,
            with_place: false,
            order: Order::Any,
            count: 0,
            any: false,
            destination: None,
        };
        let (mut from, mut shape) = (From::Nothing, None);
        let first = match form {
            Form::Radius | Form::RadiusReadOnly => {
                from = From::GeoPlace(place_of(args[2], args[3])?);
                shape = Some(circle(args[4], args[5])?);
                6
            }
            Form::Member | Form::MemberReadOnly => {
                if let Some(set) = set {
                    from = From::Member(Some(member(set, args[2])?));
                    shape = Some(circle(args[3], args[4])?);
                }
                5
            }
            Form::Search => 2,
            Form::SearchStore => {
                query.destination = Some(Destination { key: args[1], distances: false });
                3
            }
        };
        let mut options = Options::after(args, first);
        while let Some(option) = options.next() {
            let left = options.left();
            if is(option, "WITHDIST") {
                query.with_distance = true;
            } else if is(option, "WITHHASH") {
                query.with_hash = true;
            } else if is(option, "WITHCOORD") {
                query.with_place = true;
            } else if is(option, "ANY") {
                query.any = true;
            } else if is(option, "ASC") {
                query.order = Order::Ascending;
            } else if is(option, "DESC") {
                query.order = Order::Descending;
            } else if is(option, "COUNT") && left >= 1 {
                query.count = usize::try_from(integer(options.value()?)?)
                    .ok()
                    .filter(|count| *count > 0)
                    .ok_or(CommandError::known("ERR COUNT must be > 0"))?;
            } else if form == Form::SearchStore && is(option, "STOREDIST") {
                query.destination = Some(Destination { key: args[1], distances: true });
            } else if matches!(form, Form::Radius | Form::Member)
                && left >= 1
                && (is(option, "STORE") || is(option, "STOREDIST"))
            {
                let distances = is(option, "STOREDIST");
                query.destination = Some(Destination { key: options.value()?, distances });
            } else if form.is_search() {
                search_option(option, &mut options, set, (&mut from, &mut shape))?;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        query.check(args, form, (from, shape.is_some()))?;
        if query.count > 0 && query.order == Order::Any && !query.any {
            query.order = Order::Ascending;
        }
        if let (From::GeoPlace(middle) | From::Member(Some(middle)), Some((shape, unit))) =
            (from, shape)
        {
            query.area = Some(Area { middle, shape });
            query.unit = unit;
        }
        Ok(query)
    }

    /// Checks that the options can be combined.
    fn check(
        &self,
        args: Args<'_>,
        form: Form,
        (from, has_shape): (From, bool),
    ) -> Result<(), CommandError> {
        let shows = self.with_distance || self.with_hash || self.with_place;
        if self.destination.is_some() && shows {
            return Err(CommandError::known(match form {
                Form::SearchStore => {
                    "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD \
                     options"
                }
                _ => {
                    "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and \
                     WITHCOORD options"
                }
            }));
        }
        let name = || String::from_utf8_lossy(args[0]).into_owned();
        if form.is_search() && matches!(from, From::Nothing) {
            return Err(CommandError::new(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {}",
                name()
            )));
        }
        if form.is_search() && !has_shape {
            return Err(CommandError::new(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {}",
                name()
            )));
        }
        if self.any && self.count == 0 {
            return Err(CommandError::known("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }
}

/// Parses an option that only GEOSEARCH and GEOSEARCHSTORE have: the centre or the shape.
fn search_option(
    option: &[u8],
    options: &mut Options<'_>,
    set: Option<&Living<'_, SortedSet>>,
    (from, shape): (&mut From, &mut Option<(Shape, f64)>),
) -> Result<(), CommandError> {
    let left = options.left();
    let is_box = matches!(shape, Some((Shape::Box { .. }, _)));
    let is_circle = matches!(shape, Some((Shape::Circle { .. }, _)));
    if matches!(shape, Some((Shape::Polygon { .. }, _))) {
        // It has its own centre.
        return Err(CommandError::SYNTAX);
    }
    if is(option, "FROMMEMBER") && left >= 1 && !matches!(from, From::GeoPlace(_)) {
        let name = options.value()?;
        *from = From::Member(set.map(|set| member(set, name)).transpose()?);
    } else if is(option, "FROMLONLAT") && left >= 2 && !matches!(from, From::Member(_)) {
        *from = From::GeoPlace(place_of(options.value()?, options.value()?)?);
    } else if is(option, "BYRADIUS") && left >= 2 && !is_box {
        *shape = Some(circle(options.value()?, options.value()?)?);
    } else if is(option, "BYBOX") && left >= 3 && !is_circle {
        *shape = Some(rectangle(options.value()?, options.value()?, options.value()?)?);
    } else if is(option, "BYPOLYGON")
        && left >= 2
        && shape.is_none()
        && matches!(from, From::Nothing)
    {
        let corners = polygon(options)?;
        *from = From::GeoPlace(GeoPlace::middle_of(&corners));
        *shape = Some((Shape::Polygon { corners }, 1.0));
    } else {
        return Err(CommandError::SYNTAX);
    }
    Ok(())
}
