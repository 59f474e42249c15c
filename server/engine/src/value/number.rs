//! Numbers as text, exactly as Redis reads and prints them.
//!
//! Redis prints numbers in three ways:
//! [`DoubleText`] (ZSCORE, RESP3 doubles: shortest), [`format_g17`] (`%.17g`) and
//! [`LongDouble`](super::long_double::LongDouble) (INCRBYFLOAT: `%.17Lf` without zeros).
//! Nothing here may depend on a locale or round differently on another machine.

/// Reads an integer as strictly as Redis: digits with an optional leading `-`; no `+`, no spaces,
/// no leading zeros, no `-0`.
#[inline]
#[must_use]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    match *text {
        [b'0'] => return Some(0),
        [b'1'..=b'9', ..] => {}
        [b'-', b'1'..=b'9', ..] => return parse_negative(&text[1..]),
        _ => return None,
    }
    // An `i64` has at most 19 digits, and 19 digits cannot overflow a `u64`.
    if text.len() > 19 {
        return None;
    }
    let mut value: u64 = 0;
    for byte in text {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + u64::from(digit);
    }
    i64::try_from(value).ok()
}

fn parse_negative(digits: &[u8]) -> Option<i64> {
    if digits.len() > 19 {
        return None;
    }
    let mut value: u64 = 0;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + u64::from(digit);
    }
    0i64.checked_sub_unsigned(value)
}

const POWERS_OF_TEN: [u128; 21] = {
    let mut powers = [1; 21];
    let mut exponent = 1;
    while exponent < powers.len() {
        powers[exponent] = 10 * powers[exponent - 1];
        exponent += 1;
    }
    powers
};

/// Reads a number such as `-12.25`; `None` for any other spelling, and for more than 15 digits.
///
/// So many digits and their power of ten are exact as doubles, so their quotient is rounded as parsing does.
#[inline]
pub(crate) fn short_decimal(text: &[u8]) -> Option<f64> {
    const LEN_MAX: usize = 16;
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    if !(2..=LEN_MAX).contains(&unsigned.len()) {
        return None;
    }
    let (mut digits, mut point) = (0i64, None);
    for (at, byte) in unsigned.iter().enumerate() {
        match byte {
            b'0'..=b'9' => digits = digits * 10 + i64::from(byte - b'0'),
            b'.' if point.is_none() => point = Some(at),
            _ => return None,
        }
    }
    let value = digits as f64 / POWERS_OF_TEN[unsigned.len() - 1 - point?] as i64 as f64;
    Some(if unsigned.len() < text.len() { -value } else { value })
}

/// Reads a double as strictly as Redis reads scores. The whole text must be a decimal or
/// hexadecimal number, or `inf` or `infinity` in any case. NaN, spaces, and numbers that overflow
/// or underflow to zero are refused.
#[must_use]
pub fn parse_f64(text: &[u8]) -> Option<f64> {
    // Most scores are whole numbers. The conversion rounds as parsing does.
    if let Some(whole) = integer_text(text) {
        return Some(whole as f64);
    }
    if let Some(value) = short_decimal(text) {
        return Some(value);
    }
    let unsigned = match text {
        [b'+' | b'-', rest @ ..] => rest,
        _ => text,
    };
    match unsigned {
        [b'0', b'x' | b'X', hex @ ..] => {
            let (mantissa, exponent, sticky) = scan_hex(hex)?;
            let value = if mantissa == 0 {
                0.0
            } else {
                let (mantissa, exponent) = F64.round(mantissa, exponent, sticky)?;
                if mantissa == 0 {
                    return None;
                }
                f64_from_parts(mantissa, exponent)
            };
            Some(if text[0] == b'-' { -value } else { value })
        }
        [b'0'..=b'9' | b'.', ..] => {
            let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
            let underflow = value == 0.0 && has_nonzero_digit(unsigned);
            (value.is_finite() && !underflow).then_some(value)
        }
        _ if is_infinity(unsigned) => {
            Some(if text[0] == b'-' { f64::NEG_INFINITY } else { f64::INFINITY })
        }
        _ => None,
    }
}

/// Whether `text`, without its sign, is one of C's spellings of infinity.
pub(super) fn is_infinity(text: &[u8]) -> bool {
    text.eq_ignore_ascii_case(b"inf") || text.eq_ignore_ascii_case(b"infinity")
}

fn has_nonzero_digit(decimal: &[u8]) -> bool {
    decimal
        .iter()
        .take_while(|byte| !matches!(byte, b'e' | b'E'))
        .any(|byte| matches!(byte, b'1'..=b'9'))
}

/// Reads what follows `0x`: mantissa, binary exponent, and whether nonzero digits were cut off.
pub(super) fn scan_hex(text: &[u8]) -> Option<(u128, i32, bool)> {
    let (mut mantissa, mut exponent, mut sticky) = (0u128, 0i64, false);
    let (mut digits, mut after_point) = (0usize, false);
    let mut rest = text;
    while let [byte, tail @ ..] = rest {
        match byte {
            b'.' if !after_point => after_point = true,
            byte if byte.is_ascii_hexdigit() => {
                let digit = (*byte as char).to_digit(16)?;
                digits += 1;
                // 30 digits are 120 bits: more than any caller needs for rounding.
                if mantissa >> 116 == 0 {
                    mantissa = mantissa << 4 | u128::from(digit);
                    exponent -= if after_point { 4 } else { 0 };
                } else {
                    sticky |= digit != 0;
                    exponent += if after_point { 0 } else { 4 };
                }
            }
            _ => break,
        }
        rest = tail;
    }
    if digits == 0 {
        return None;
    }
    if let [b'p' | b'P', tail @ ..] = rest {
        exponent += scan_exponent(tail)?;
    } else if !rest.is_empty() {
        return None;
    }
    // The clamped exponent is still beyond the range of every type, and the cast cannot wrap.
    Some((mantissa, exponent.clamp(-1_000_000, 1_000_000) as i32, sticky))
}

/// Reads a signed decimal exponent. It saturates at 10^9, which is beyond every type's range.
pub(super) fn scan_exponent(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    };
    if digits.is_empty() {
        return None;
    }
    let mut value = 0i64;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = (value * 10 + i64::from(digit)).min(1_000_000_000);
    }
    Some(if negative { -value } else { value })
}

/// A binary floating-point format into which an exact value can be rounded.
pub(super) struct Format {
    pub(super) bits: u32,
    /// Exponent of the last mantissa bit of the smallest numbers.
    pub(super) exponent_min: i32,
    pub(super) exponent_max: i32,
}

pub(super) const F64: Format = Format { bits: 53, exponent_min: -1074, exponent_max: 971 };

impl Format {
    /// Rounds `mantissa * 2^exponent` to nearest, ties to even; `None` if it is too large. `sticky`
    /// says that the exact value is greater by less than the last bit of `mantissa`.
    ///
    /// `mantissa` is not 0. If `sticky`, it has at least two bits more than the format keeps.
    pub(super) fn round(&self, mantissa: u128, exponent: i32, sticky: bool) -> Option<(u64, i32)> {
        let length = (128 - mantissa.leading_zeros()) as i32;
        let mut target = exponent + length - self.bits as i32;
        target = target.max(self.exponent_min);
        let shift = target - exponent;
        if shift <= 0 {
            debug_assert!(!sticky, "a rounded value needs bits to round away");
            let rounded = (mantissa << -shift) as u64;
            return (target <= self.exponent_max).then_some((rounded, target));
        }
        if shift > 128 {
            return Some((0, target));
        }
        let (kept, half, below) = if shift == 128 {
            (0, mantissa >> 127 & 1 == 1, mantissa << 1 != 0)
        } else {
            let cut = mantissa & ((1 << shift) - 1);
            (mantissa >> shift, cut >> (shift - 1) == 1, cut & ((1 << (shift - 1)) - 1) != 0)
        };
        let up = half && (below || sticky || kept & 1 == 1);
        let mut rounded = kept + u128::from(up);
        if rounded >> self.bits != 0 {
            rounded >>= 1;
            target += 1;
        }
        (target <= self.exponent_max).then_some((rounded as u64, target))
    }
}

fn f64_from_parts(mantissa: u64, exponent: i32) -> f64 {
    // Only a subnormal, at the smallest exponent, has a mantissa without the top bit.
    if mantissa >> 52 == 0 {
        f64::from_bits(mantissa)
    } else {
        let biased = (exponent + 1075) as u64;
        f64::from_bits(biased << 52 | mantissa & ((1 << 52) - 1))
    }
}

/// The magnitude of a finite double as `mantissa * 2^exponent`.
pub(super) fn f64_parts(value: f64) -> (u64, i32) {
    let fraction = value.to_bits() & ((1 << 52) - 1);
    match (value.abs().to_bits() >> 52) as i32 {
        0 => (fraction, F64.exponent_min),
        biased => (fraction | 1 << 52, biased - 1075),
    }
}

/// Room for the longest double: sign, 17 digits, point, `e-308` or leading zeros.
const DOUBLE_TEXT_MAX: usize = 32;

/// The text of a double as ZSCORE and RESP3 print it: the fewest digits that read back as the same
/// number, `1e+20` beyond 2^62, `inf`, `-inf`, `nan`.
///
/// This is the spelling of Redis 7.2. Redis 7.0 printed `%.17g` ([`format_g17`]), for example
/// `3.1000000000000001` instead of `3.1`.
#[derive(Clone, Copy)]
pub struct DoubleText {
    text: [u8; DOUBLE_TEXT_MAX],
    len: usize,
}

impl DoubleText {
    /// Prints `value`.
    #[must_use]
    pub fn new(value: f64) -> Self {
        /// Whole numbers up to this one are printed with all their digits.
        const WHOLE_MAX: f64 = (i64::MAX / 2) as f64;
        let mut out = Self { text: [0; DOUBLE_TEXT_MAX], len: 0 };
        if value.is_nan() {
            out.put(b"nan");
        } else if value.is_infinite() {
            out.put(if value < 0.0 { b"-inf" } else { b"inf" });
        } else if value == 0.0 {
            out.put(if value.is_sign_negative() { b"-0" } else { b"0" });
        } else if value.abs() <= WHOLE_MAX && value as i64 as f64 == value {
            out.put(itoa::Buffer::new().format(value as i64).as_bytes());
        } else {
            out.put_shortest(value);
        }
        out
    }

    /// The text.
    #[inline]
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.text[..self.len]
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        super::copy(&mut self.text[self.len..][..bytes.len()], bytes);
        self.len += bytes.len();
    }

    /// Prints the shortest digits. Numbers with at most 7 trailing zeros, with at most 6 decimals,
    /// or with a decimal exponent from -3 to 3 are printed without an exponent.
    fn put_shortest(&mut self, value: f64) {
        if value < 0.0 {
            self.put(b"-");
        }
        let mut buffer = zmij::Buffer::new();
        let shortest = buffer.format_finite(value.abs()).as_bytes();
        if (0.001..10_000.0).contains(&value.abs()) || is_plain(shortest) {
            return self.put(shortest);
        }
        let mut digits = [0; 20];
        let (count, scale) = shortest_digits(shortest, &mut digits);
        let digits = &digits[..count];
        // The value is 0.digits * 10^point.
        let point = count as i32 + scale;
        let exponent = (point - 1).unsigned_abs();
        if scale >= 0 && (exponent as usize) < count + 7 {
            self.put(digits);
            self.put(&b"0000000"[..scale as usize]);
        } else if scale < 0 && (scale > -7 || exponent < 4) {
            if point <= 0 {
                self.put(b"0.");
                self.put(&b"0000000"[..point.unsigned_abs() as usize]);
                self.put(digits);
            } else {
                let (whole, fraction) = digits.split_at(point as usize);
                self.put(whole);
                self.put(b".");
                self.put(fraction);
            }
        } else {
            self.put(&digits[..1]);
            if count > 1 {
                self.put(b".");
                self.put(&digits[1..]);
            }
            self.put(if point < 1 { b"e-" } else { b"e+" });
            self.put(itoa::Buffer::new().format(exponent).as_bytes());
        }
    }
}

impl std::fmt::Debug for DoubleText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(self.as_bytes()))
    }
}

/// Whether zmij's text of a number that is not whole is laid out as Redis does it. It differs only
/// for very small numbers and for some with seven decimals or more.
fn is_plain(text: &[u8]) -> bool {
    let Some(point) = text.iter().position(|byte| *byte == b'.') else {
        return false;
    };
    let decimals = &text[point + 1..];
    if decimals == b"0" || decimals.contains(&b'e') {
        return false;
    }
    let small_exponent = if text[0] == b'0' { !decimals.starts_with(b"000") } else { point <= 4 };
    decimals.len() < 7 || small_exponent
}

/// Splits zmij's text into the digits without outer zeros and the power of ten of the last digit.
fn shortest_digits(text: &[u8], digits: &mut [u8; 20]) -> (usize, i32) {
    let (mut count, mut scale, mut after_point) = (0, 0i32, false);
    let mut rest = text;
    while let [byte, tail @ ..] = rest {
        rest = tail;
        match byte {
            b'.' => after_point = true,
            b'e' => {
                scale += scan_exponent(rest).unwrap_or(0) as i32;
                break;
            }
            digit => {
                scale -= i32::from(after_point);
                if (count > 0 || *digit != b'0') && count < digits.len() {
                    digits[count] = *digit;
                    count += 1;
                }
            }
        }
    }
    while count > 1 && digits[count - 1] == b'0' {
        count -= 1;
        scale += 1;
    }
    (count, scale)
}

/// The text of a double as C's `%.17g` prints it: Redis 7.0's doubles, and Lua numbers in replies.
#[must_use]
pub fn format_g17(value: f64) -> String {
    if value.is_nan() {
        return if value.is_sign_negative() { "-nan".into() } else { "nan".into() };
    }
    if value.is_infinite() {
        return if value < 0.0 { "-inf".into() } else { "inf".into() };
    }
    let magnitude = value.abs();
    if !(0.0001..1e15).contains(&magnitude) {
        return general_g17(value);
    }
    // Each of these powers is the least double above the exact one.
    let zeros = [0.1, 0.01, 0.001].iter().filter(|power| magnitude < **power).count() as u32;
    let whole_digits = (magnitude as u64).checked_ilog10().map_or(0, |log| log + 1);
    let (mantissa, exponent) = f64_parts(magnitude);
    let mut text = String::with_capacity(DOUBLE_TEXT_MAX);
    if value < 0.0 {
        text.push('-');
    }
    push_fixed(&mut text, mantissa, exponent.unsigned_abs(), 17 + zeros - whole_digits);
    text
}

/// Appends `mantissa / 2^shift` with this many decimals, ties to even, and without trailing zeros.
///
/// There is at least one decimal, and as an integer the decimals fit 64 bits.
pub(super) fn push_fixed(text: &mut String, mantissa: u64, shift: u32, decimals: u32) {
    let mut whole = mantissa.unbounded_shr(shift);
    let scale = POWERS_OF_TEN[decimals as usize];
    let scaled = u128::from(mantissa - whole.unbounded_shl(shift)) * scale;
    let kept = scaled.unbounded_shr(shift);
    let cut = scaled - kept.unbounded_shl(shift);
    let half = 1 << (shift.clamp(1, 128) - 1);
    let mut fraction = kept + u128::from(cut > half || cut == half && kept & 1 == 1);
    if fraction == scale {
        whole += 1;
        fraction = 0;
    }
    let mut room = itoa::Buffer::new();
    text.push_str(room.format(whole));
    if fraction > 0 {
        let (mut fraction, mut decimals) = (fraction as u64, decimals as usize);
        for zeros in [16, 8, 4, 2, 1] {
            let power = POWERS_OF_TEN[zeros] as u64;
            if fraction.is_multiple_of(power) {
                fraction /= power;
                decimals -= zeros;
            }
        }
        let digits = room.format(fraction);
        text.push_str(&".0000000000000000000"[..1 + decimals - digits.len()]);
        text.push_str(digits);
    }
}

/// [`format_g17`] for any finite number. It is several times slower.
fn general_g17(value: f64) -> String {
    let scientific = format!("{value:.16e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific;
    };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trim = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };
    if (-4..17).contains(&exponent) {
        return trim(&format!("{value:.*}", (16 - exponent) as usize));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", trim(mantissa), exponent.unsigned_abs())
}

/// The number whose canonical decimal text is exactly `bytes`: no sign but `-`, no leading zero, no
/// space, in the range of an `i64`.
#[inline]
#[must_use]
pub fn integer_text(bytes: &[u8]) -> Option<i64> {
    /// Length of `-9223372036854775808`.
    const LEN_MAX: usize = 20;
    let first = *bytes.first()?;
    if bytes.len() > LEN_MAX || !(first.is_ascii_digit() || first == b'-') {
        return None;
    }
    let (negative, digits) = match bytes {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [] | [b'0', _, ..] => return None,
        [b'0'] => return (!negative).then_some(0),
        _ => {}
    }
    let mut magnitude: u64 = 0;
    for digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        magnitude = magnitude.checked_mul(10)?.checked_add(u64::from(digit))?;
    }
    if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

#[cfg(test)]
mod tests;
