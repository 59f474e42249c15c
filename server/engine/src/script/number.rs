//! Numbers as text, as Lua and Redis write them.

use std::fmt::Write as _;
use std::io::Write as _;
use std::ops::Range;

use smallvec::SmallVec;

use super::bridge::value::Value;

/// The doubles whose whole part fits an `i64`: from -2^63 up to, but not including, 2^63.
const I64_RANGE: Range<f64> = -9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0;

/// The text of a number that a script passes to a command or reads from a double reply. An integer
/// has all its digits. Any other number has the fewest digits that yield it again, as in Redis 7.2.
pub(crate) struct Text {
    room: [u8; Text::LEN_MAX],
    len: u8,
}

impl Text {
    /// Sign, 17 digits, point, `0.00000` and exponent, with some to spare.
    const LEN_MAX: usize = 32;

    pub(crate) fn new(n: f64) -> Self {
        let mut text = Self { room: [0; Self::LEN_MAX], len: 0 };
        if I64_RANGE.contains(&n) && n as i64 as f64 == n {
            text.push(itoa::Buffer::new().format(n as i64).as_bytes());
        } else if n.is_nan() {
            text.push(b"nan");
        } else if n.is_infinite() {
            text.push(if n > 0.0 { b"inf" } else { b"-inf" });
        } else {
            text.push_shortest(n);
        }
        text
    }

    #[inline]
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.room[..usize::from(self.len)]
    }

    fn push(&mut self, bytes: &[u8]) {
        let start = usize::from(self.len);
        let end = (start + bytes.len()).min(Self::LEN_MAX);
        self.room[start..end].copy_from_slice(&bytes[..end - start]);
        self.len = end as u8;
    }

    fn push_shortest(&mut self, n: f64) {
        // A number has only one shortest text of up to 15 digits, and with few decimals that needs no exponent.
        let mut plain = zmij::Buffer::new();
        let plain = plain.format_finite(n).as_bytes();
        let decimals = plain.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
        if plain.len() <= 16 && decimals < 7 && (1e-3..1e15).contains(&n.abs()) {
            return self.push(plain);
        }
        // Rust's `{:e}` gives the shortest digits as d.ddde±x.
        let mut room = [0; Self::LEN_MAX];
        let mut free = &mut room[..];
        let _ = write!(free, "{:e}", n.abs());
        let len = Self::LEN_MAX - free.len();
        let scientific = std::str::from_utf8(&room[..len]).unwrap_or("0");
        let (mantissa, exponent) = scientific.split_once('e').unwrap_or((scientific, "0"));
        let exponent: i32 = exponent.parse().unwrap_or(0);
        let digits: SmallVec<u8, 32> = mantissa.bytes().filter(u8::is_ascii_digit).collect();
        // The power of ten of the last digit.
        let last = exponent - (digits.len() as i32 - 1);
        if n < 0.0 {
            self.push(b"-");
        }
        if last >= 0 && exponent < digits.len() as i32 + 7 {
            self.push(&digits);
            self.push(&b"0000000"[..last as usize]);
        } else if last < 0 && (last > -7 || exponent.abs() < 4) {
            let whole = digits.len() as i32 + last;
            if whole <= 0 {
                self.push(b"0.");
                self.push(&b"0000000"[..(-whole) as usize]);
                self.push(&digits);
            } else {
                self.push(&digits[..whole as usize]);
                self.push(b".");
                self.push(&digits[whole as usize..]);
            }
        } else {
            self.push(&digits[..1]);
            if digits.len() > 1 {
                self.push(b".");
                self.push(&digits[1..]);
            }
            self.push(if exponent < 0 { b"e-" } else { b"e+" });
            self.push(itoa::Buffer::new().format(exponent.abs()).as_bytes());
        }
    }
}

/// The integer that a number is exactly; `None` also for -0.
#[inline]
pub(crate) fn exact_integer(n: f64) -> Option<i64> {
    let whole = n as i64;
    (I64_RANGE.contains(&n) && (whole as f64).to_bits() == n.to_bits()).then_some(whole)
}

/// The position in an array that a key stands for.
#[inline]
pub(crate) fn index_of(key: Value<'_>) -> Option<i64> {
    let Value::Number(n) = key else { return None };
    exact_integer(n).filter(|index| *index >= 1)
}

/// Appends the text of [`format_g`] for a precision of at most 15.
pub(crate) fn push_g(out: &mut Vec<u8>, n: f64, precision: usize) {
    // Without an exponent, a number's shortest text is right if it has no more digits than wanted.
    if (1e-4..1e15).contains(&n.abs()) {
        let mut room = zmij::Buffer::new();
        let text = room.format_finite(n);
        let text = text.strip_suffix(".0").unwrap_or(text);
        let significant = text.trim_start_matches(['-', '0', '.']);
        if significant.bytes().filter(u8::is_ascii_digit).count() <= precision {
            return out.extend_from_slice(text.as_bytes());
        }
    }
    out.extend_from_slice(format_g(n, precision).as_bytes());
}

/// The text of C's `%.{precision}g`.
pub(crate) fn format_g(n: f64, precision: usize) -> String {
    if n.is_nan() {
        return if n.is_sign_negative() { "-nan" } else { "nan" }.to_owned();
    }
    if n.is_infinite() {
        return if n > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    let precision = precision.max(1);
    let scientific = format!("{:.*e}", precision - 1, n);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if exponent < -4 || exponent >= precision as i32 {
        let mut text = without_trailing_zeros(mantissa).to_owned();
        let sign = if exponent < 0 { '-' } else { '+' };
        let _ = write!(text, "e{sign}{:02}", exponent.abs());
        text
    } else {
        let decimals = (precision as i32 - 1 - exponent).max(0) as usize;
        without_trailing_zeros(&format!("{n:.decimals$}")).to_owned()
    }
}

fn without_trailing_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// A number as an integer reply, truncated toward zero. A number out of range becomes the smallest
/// integer, as C's conversion does on x86, and therefore Redis.
#[inline]
pub(crate) fn truncate(n: f64) -> i64 {
    if I64_RANGE.contains(&n) { n as i64 } else { i64::MIN }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_arguments_are_written_in_full_or_shortest() {
        for (n, text) in [
            (0.0, "0"),
            (-0.0, "0"),
            (3.0, "3"),
            (-17.0, "-17"),
            (1e15, "1000000000000000"),
            (3.1, "3.1"),
            (0.1, "0.1"),
            (-0.001_5, "-0.0015"),
            (1.5e-7, "1.5e-7"),
            (1e20, "1e+20"),
            (1.234_567_890_123_456_7e300, "1.2345678901234567e+300"),
            (f64::INFINITY, "inf"),
        ] {
            assert_eq!(Text::new(n).as_bytes(), text.as_bytes(), "{n}");
        }
    }

    #[test]
    fn g_formats_as_c_does() {
        for (n, text) in [
            (1e14, "1e+14"),
            (123_456.0, "123456"),
            (0.1, "0.1"),
            (1e-5, "1e-05"),
            (0.000_1, "0.0001"),
            (123_456_789_012_345_678.0, "1.2345678901235e+17"),
            (-0.0, "-0"),
            (1.5, "1.5"),
            (99_999_999_999_999.9, "1e+14"),
        ] {
            assert_eq!(format_g(n, 14), text, "{n}");
        }
    }

    #[test]
    fn truncation_never_saturates_upward() {
        assert_eq!(truncate(-1.9), -1);
        assert_eq!(truncate(f64::INFINITY), i64::MIN);
        assert_eq!(truncate(f64::NAN), i64::MIN);
    }

    proptest::proptest! {
        #[test]
        fn the_short_way_to_g_gives_the_same_text(
            digits in -99_999_999_999_999_999_i64..99_999_999_999_999_999,
            dropped in 0_u32..18,
            exponent in -20..4,
            precision in 1_usize..=14,
        ) {
            let n: f64 = format!("{}e{exponent}", digits / 10_i64.pow(dropped)).parse().unwrap();
            let mut text = Vec::new();
            push_g(&mut text, n, precision);
            proptest::prop_assert_eq!(String::from_utf8(text).unwrap(), format_g(n, precision));
        }

        #[test]
        fn shortest_text_reads_back(n in proptest::num::f64::NORMAL) {
            let text = Text::new(n);
            let text = std::str::from_utf8(text.as_bytes()).unwrap();
            proptest::prop_assert_eq!(text.parse::<f64>().unwrap(), n, "{}", text);
        }
    }
}
