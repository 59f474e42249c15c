//! Decides whether places are in an area, nearly always without a sine.
//!
//! Invariant: it answers as [`Area::distance_m`] does, which it asks about places near the edge.

use std::f64::consts::FRAC_PI_2;

use super::area::{Area, Shape};
use super::place::{EARTH_RADIUS_M, GeoPlace, radians};

/// The relative error that a bound allows for. That of the exact formula is a million times smaller.
const MARGIN: f64 = 1e-9;

/// An area, with what all its places share.
pub(super) struct Sieve<'a> {
    area: &'a Area,
    cos_latitude: f64,
    /// The haversine of the radius, or of half the width. `None` if that has no use.
    limit: Option<f64>,
}

/// A lower and an upper bound of the haversine of an angle, which is the square of the sine of its half.
#[inline]
fn haversine_bounds(angle: f64) -> (f64, f64) {
    let square = angle * angle / 4.0;
    (square * (1.0 - square * (1.0 / 3.0)).max(0.0), square)
}

impl<'a> Sieve<'a> {
    pub(super) fn new(area: &'a Area) -> Self {
        let reach_m = match area.shape {
            Shape::Circle { radius_m } => Some(radius_m),
            Shape::Box { width_m, .. } => Some(width_m / 2.0),
            Shape::Polygon { .. } => None,
        };
        // The sine rises only so far, and the square of a tiny one loses its digits.
        let half_angle = reach_m.map(|reach_m| reach_m / (2.0 * EARTH_RADIUS_M));
        let sine = half_angle.filter(|angle| (1e-12..FRAC_PI_2).contains(angle)).map(libm::sin);
        let cos_latitude = libm::cos(radians(area.middle.latitude));
        Self { area, cos_latitude, limit: sine.map(|sine| sine * sine) }
    }

    #[inline]
    pub(super) fn contains(&self, place: GeoPlace) -> bool {
        self.guess(place).unwrap_or_else(|| self.area.distance_m(place).is_some())
    }

    /// `None` if the bounds do not decide.
    #[inline]
    fn guess(&self, place: GeoPlace) -> Option<bool> {
        let (middle, limit) = (self.area.middle, self.limit?);
        let north = radians(place.latitude) - radians(middle.latitude);
        let east = haversine_bounds(radians(place.longitude) - radians(middle.longitude));
        // A cosine changes by no more than its angle.
        let cos = ((self.cos_latitude - north.abs()).max(0.0), self.cos_latitude + north.abs());
        let (low, high) = match self.area.shape {
            Shape::Box { height_m, .. } if place.latitude_distance_m(middle) > height_m / 2.0 => {
                return Some(false);
            }
            Shape::Box { .. } => (cos.0 * cos.0 * east.0, cos.1 * cos.1 * east.1),
            _ => {
                let north = haversine_bounds(north);
                let low = north.0 + self.cos_latitude * cos.0 * east.0;
                (low, north.1 + self.cos_latitude * cos.1 * east.1)
            }
        };
        let is_inside = high < limit * (1.0 - MARGIN);
        (is_inside || low > limit * (1.0 + MARGIN)).then_some(is_inside)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_answers_as_the_exact_distance_does(
            (longitude, latitude) in (-180.0..180.0f64, -85.0..85.0f64),
            (east, north, scale) in (-360.0..360.0f64, -170.0..170.0f64, 0..28i32),
        ) {
            let middle = GeoPlace { longitude, latitude };
            let moved = |degrees: f64, by: f64, max: f64| (degrees + by / 2f64.powi(scale)).clamp(-max, max);
            let place = GeoPlace { longitude: moved(longitude, east, 180.0), latitude: moved(latitude, north, 85.0) };
            let beside = GeoPlace { longitude, ..place };
            for factor in [0.0, 0.1, 0.9, 0.999, 1.0 - 1e-15, 1.0, 1.0 + 1e-15, 1.001, 1.1, 10.0] {
                let radius_m = factor * middle.distance_m(place);
                let width_m = factor * 2.0 * place.distance_m(beside);
                for shape in [Shape::Circle { radius_m }, Shape::Box { width_m, height_m: 2.0 * radius_m }] {
                    let area = Area { middle, shape };
                    prop_assert_eq!(Sieve::new(&area).contains(place), area.distance_m(place).is_some());
                }
            }
        }
    }
}
