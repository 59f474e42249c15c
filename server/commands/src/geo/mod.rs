//! Geospatial commands. A place is the score of a sorted set: 52 bits that alternate between
//! longitude and latitude, so places close to each other usually have similar scores. The scores
//! are identical to Redis's.
//!
//! `place` converts between places and scores and measures distances. `area` finds the ranges of
//! scores that cover an area, and `sieve` the places in it. `add` and `read` have the simple commands, `query` and `search` the
//! searches. Sines and square roots come from the crate libm, not from the platform, because all
//! nodes must compute identical results.

pub mod add;
mod area;
mod place;
mod query;
pub mod read;
pub mod search;
mod sieve;
#[cfg(test)]
mod tests;

use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::limits::Limits;
use holdfast_engine::reply::Reply;
use holdfast_engine::value::long_double::LongDouble;
use holdfast_engine::value::number::parse_f64;
use place::GeoPlace;
use smallvec::SmallVec;

/// Parses a longitude and a latitude.
///
/// # Errors
/// `ERR value is not a valid float`, or `ERR invalid longitude,latitude pair …`
fn place_of(longitude: &[u8], latitude: &[u8]) -> Result<GeoPlace, CommandError> {
    let longitude = parse_f64(longitude).ok_or(CommandError::NOT_A_FLOAT)?;
    let latitude = parse_f64(latitude).ok_or(CommandError::NOT_A_FLOAT)?;
    let place = GeoPlace { longitude, latitude };
    if place.is_valid() {
        return Ok(place);
    }
    Err(CommandError::new(format!(
        "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
    )))
}

/// The length of a unit in metres.
///
/// # Errors
/// `ERR unsupported unit provided. …`
fn unit(arg: &[u8]) -> Result<f64, CommandError> {
    [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)]
        .into_iter()
        .find_map(|(name, metres)| is(arg, name).then_some(metres))
        .ok_or(CommandError::known("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

/// A distance as a reply, with four decimals.
fn distance_reply(distance: f64) -> Reply {
    /// The factor for four decimals.
    const SCALE: u64 = 10_000;
    // Ties round to even, as on the processor.
    let scaled = (distance * SCALE as f64).round_ties_even() as u64;
    let mut room = itoa::Buffer::new();
    let mut text = SmallVec::<u8, 32>::from(room.format(scaled / SCALE).as_bytes());
    // The leading 1 keeps the zeros of the decimals, and gives way to the point.
    let point = text.len();
    text.extend_from_slice_copy(room.format(SCALE + scaled % SCALE).as_bytes());
    text[point] = b'.';
    Reply::bulk(&text)
}

/// A coordinate as a reply, with up to 17 decimals.
fn coordinate_reply(degrees: f64) -> Reply {
    Reply::Decimal(LongDouble::of_finite(degrees).to_text().into())
}

/// A place as a reply: longitude and latitude. Redis 8 writes them as it writes scores.
fn place_reply(place: GeoPlace, limits: &Limits) -> Reply {
    let reply = if limits.compat_version() >= 8 { Reply::Double } else { coordinate_reply };
    Reply::Array(vec![reply(place.longitude), reply(place.latitude)])
}
