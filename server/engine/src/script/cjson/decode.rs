//! JSON text to Lua values.

use smallvec::SmallVec;

use super::mark::array_mark;
use super::settings::Settings;
use crate::script::LibError;
use crate::script::args::Args;
use crate::script::bridge::value::{Table, Value};

/// Cost of a value in instructions, besides its bytes.
const VALUE_WORK: usize = 30;

/// Decodes a whole JSON text.
pub(super) fn decode<'a>(
    args: &Args<'a>,
    text: &[u8],
    settings: &Settings,
) -> Result<Value<'a>, LibError> {
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err(LibError::text("JSON parser does not support UTF-16 or UTF-32"));
    }
    args.charge(text.len() / 4)?;
    let mut decoder = Decoder { args, text, at: 0, settings, plain: None, unescaped: Vec::new() };
    let value = decoder.value()?;
    match decoder.token() {
        (_, Token::End) => Ok(value),
        other => Err(unexpected("the end", &other)),
    }
}

struct Decoder<'a, 'r> {
    args: &'r Args<'a>,
    text: &'r [u8],
    at: usize,
    settings: &'r Settings,
    /// The text of the last string token, if it has no escape.
    plain: Option<&'r [u8]>,
    /// Its text otherwise.
    unescaped: Vec<u8>,
}

/// An array or object whose end is still to come, and the key of its next value.
struct Open<'a> {
    table: Table<'a>,
    key: Value<'a>,
}

#[derive(Clone, Copy)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    /// Its text is in the decoder.
    String,
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Error(&'static str),
}

impl Token {
    /// The name of the token in lua-cjson's errors.
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::String => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Error(text) => text,
        }
    }
}

/// A token, and the offset that an error about it reports.
type Placed = (usize, Token);

#[cold]
fn unexpected(wanted: &str, (at, found): &Placed) -> LibError {
    let (found, character) = (found.name(), at + 1);
    LibError::text(format!("Expected {wanted} but found {found} at character {character}"))
}

impl<'a> Decoder<'a, '_> {
    /// Reads a value with all that it contains. It does not recurse, because scripts choose the limit on depth.
    fn value(&mut self) -> Result<Value<'a>, LibError> {
        let maker = self.args.maker;
        let mut open: SmallVec<Open<'a>, 8> = SmallVec::new();
        let mut token = self.token();
        loop {
            self.args.charge(VALUE_WORK)?;
            let mut value = match token.1 {
                Token::String => self.last_string()?,
                Token::Number(n) => Value::Number(n),
                Token::Boolean(yes) => Value::Boolean(yes),
                Token::Null => Value::Null,
                Token::ObjectBegin => {
                    self.check_depth(open.len() + 1)?;
                    let table = maker.table(None)?;
                    token = self.token();
                    if !matches!(token.1, Token::ObjectEnd) {
                        open.push(Open { table, key: self.key(token)? });
                        token = self.token();
                        continue;
                    }
                    Value::Table(table)
                }
                Token::ArrayBegin => {
                    self.check_depth(open.len() + 1)?;
                    let is_marked = self.settings.decode_array_with_array_mt;
                    let table =
                        maker.table(is_marked.then(|| array_mark(self.args)).transpose()?)?;
                    token = self.token();
                    if !matches!(token.1, Token::ArrayEnd) {
                        open.push(Open { table, key: Value::Number(1.0) });
                        continue;
                    }
                    Value::Table(table)
                }
                _ => return Err(unexpected("value", &token)),
            };
            loop {
                let Some(outer) = open.last_mut() else { return Ok(value) };
                maker.set(outer.table, outer.key, value)?;
                if let Some(key) = self.key_after(outer.key)? {
                    outer.key = key;
                    break;
                }
                value = Value::Table(outer.table);
                open.pop();
            }
            token = self.token();
        }
    }

    fn check_depth(&self, depth: usize) -> Result<(), LibError> {
        if depth as i64 > self.settings.decode_max_depth {
            return Err(LibError::text(format!(
                "Found too many nested data structures ({depth}) at character {}",
                self.at
            )));
        }
        Ok(())
    }

    #[inline]
    fn last_string(&self) -> Result<Value<'a>, LibError> {
        self.args.maker.string(self.plain.unwrap_or(&self.unescaped))
    }

    /// The key in an object that begins with `token`. Its colon is read too.
    #[inline]
    fn key(&mut self, token: Placed) -> Result<Value<'a>, LibError> {
        let Token::String = token.1 else { return Err(unexpected("object key string", &token)) };
        let key = self.last_string()?;
        match self.token() {
            (_, Token::Colon) => Ok(key),
            other => Err(unexpected("colon", &other)),
        }
    }

    /// Reads up to the next value of an array or object, and returns its key; `None` at the end.
    #[inline]
    fn key_after(&mut self, last: Value<'a>) -> Result<Option<Value<'a>>, LibError> {
        let token = self.token();
        match (last, token.1) {
            (Value::Number(index), Token::Comma) => Ok(Some(Value::Number(index + 1.0))),
            (Value::Number(_), Token::ArrayEnd) => Ok(None),
            (Value::Number(_), _) => Err(unexpected("comma or array end", &token)),
            (_, Token::Comma) => {
                let token = self.token();
                self.key(token).map(Some)
            }
            (_, Token::ObjectEnd) => Ok(None),
            _ => Err(unexpected("comma or object end", &token)),
        }
    }

    #[inline]
    fn token(&mut self) -> Placed {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        let start = self.at;
        let token = match self.text.get(start) {
            None | Some(0) => return (start, Token::End),
            Some(b'{') => Token::ObjectBegin,
            Some(b'}') => Token::ObjectEnd,
            Some(b'[') => Token::ArrayBegin,
            Some(b']') => Token::ArrayEnd,
            Some(b':') => Token::Colon,
            Some(b',') => Token::Comma,
            Some(b'"') => {
                return match self.string() {
                    Ok(()) => (start, Token::String),
                    Err((at, why)) => (at, Token::Error(why)),
                };
            }
            Some(b'-' | b'0'..=b'9') => {
                if !self.settings.decode_invalid_numbers && self.is_lax_number() {
                    return (start, Token::Error("invalid number"));
                }
                return (start, self.number());
            }
            Some(_) => return (start, self.word()),
        };
        self.at += 1;
        (start, token)
    }

    fn word(&mut self) -> Token {
        let rest = &self.text[self.at..];
        for (word, token) in [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ] {
            if rest.starts_with(word) {
                self.at += word.len();
                return token;
            }
        }
        let may_be_number = matches!(rest.first(), Some(b'+' | b'i' | b'I' | b'n' | b'N'));
        if may_be_number && self.settings.decode_invalid_numbers && self.is_lax_number() {
            return self.number();
        }
        Token::Error("invalid token")
    }

    /// Whether a number starts here that JSON forbids: `+1`, `01`, `0x1`, `inf`, `nan`.
    fn is_lax_number(&self) -> bool {
        let rest = &self.text[self.at..];
        if rest.starts_with(b"+") {
            return true;
        }
        let rest = rest.strip_prefix(b"-").unwrap_or(rest);
        match rest {
            [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
            [b'0'..=b'9', ..] => false,
            _ => has_prefix(rest, b"inf") || has_prefix(rest, b"nan"),
        }
    }

    /// Reads the longest number at the current place, as C's `strtod` does.
    fn number(&mut self) -> Token {
        let rest = &self.text[self.at..];
        let sign_len = usize::from(matches!(rest.first(), Some(b'-' | b'+')));
        let negative = rest.first() == Some(&b'-');
        let body = &rest[sign_len..];
        let (len, magnitude) = if let Some(short) = short_integer(body) {
            short
        } else if has_prefix(body, b"infinity") {
            (8, f64::INFINITY)
        } else if has_prefix(body, b"inf") {
            (3, f64::INFINITY)
        } else if has_prefix(body, b"nan") {
            (3, f64::NAN)
        } else if has_prefix(body, b"0x") && body.get(2).is_some_and(u8::is_ascii_hexdigit) {
            let digits = body[2..].iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
            let value = body[2..2 + digits].iter().fold(0.0, |value, &byte| {
                value * 16.0 + f64::from(char::from(byte).to_digit(16).unwrap_or(0))
            });
            (2 + digits, value)
        } else {
            let len = decimal_len(body);
            match std::str::from_utf8(&body[..len]).ok().and_then(|text| text.parse().ok()) {
                Some(value) => (len, value),
                None => return Token::Error("invalid number"),
            }
        };
        self.at += sign_len + len;
        Token::Number(if negative { -magnitude } else { magnitude })
    }

    /// Reads a string for [`Self::last_string`]. An error has its own offset.
    fn string(&mut self) -> Result<(), (usize, &'static str)> {
        self.unescaped.clear();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = &rest[..plain_len(rest)];
            self.at += plain.len();
            match self.text.get(self.at) {
                None | Some(0) => return Err((self.at, "unexpected end of string")),
                Some(b'"') => {
                    self.plain = self.unescaped.is_empty().then_some(plain);
                    if self.plain.is_none() {
                        self.unescaped.extend_from_slice(plain);
                    }
                    self.at += 1;
                    return Ok(());
                }
                Some(_) => {
                    self.unescaped.extend_from_slice(plain);
                    self.escape()?;
                }
            }
        }
    }

    fn escape(&mut self) -> Result<(), (usize, &'static str)> {
        let at = self.at;
        let byte = match self.text.get(at + 1) {
            Some(b'"') => b'"',
            Some(b'\\') => b'\\',
            Some(b'/') => b'/',
            Some(b'b') => 0x08,
            Some(b'f') => 0x0c,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'u') => {
                let (symbol, len) =
                    unicode(&self.text[at..]).ok_or((at, "invalid unicode escape code"))?;
                self.unescaped.extend_from_slice(symbol.encode_utf8(&mut [0; 4]).as_bytes());
                self.at += len;
                return Ok(());
            }
            _ => return Err((at, "invalid escape code")),
        };
        self.unescaped.push(byte);
        self.at += 2;
        Ok(())
    }
}

/// The number of bytes before the first that ends a string, or begins an escape.
#[inline]
fn plain_len(text: &[u8]) -> usize {
    /// Most strings end sooner than a vector search would pay off.
    const SHORT: usize = 16;
    let (head, tail) = text.split_at(text.len().min(SHORT));
    head.iter()
        .position(|byte| matches!(byte, b'"' | b'\\' | 0))
        .unwrap_or_else(|| head.len() + memchr::memchr3(b'"', b'\\', 0, tail).unwrap_or(tail.len()))
}

/// The length and value of the number at the start of `text`, if it is an integer of at most 15 digits.
#[inline]
fn short_integer(text: &[u8]) -> Option<(usize, f64)> {
    let len = text.iter().take(15).take_while(|byte| byte.is_ascii_digit()).count();
    if len == 0 || matches!(text.get(len), Some(b'0'..=b'9' | b'.' | b'e' | b'E' | b'x' | b'X')) {
        return None;
    }
    Some((len, text[..len].iter().fold(0, |n, digit| n * 10 + i64::from(digit - b'0')) as f64))
}

/// The character of `\uXXXX` or of a surrogate pair, and the length of the escape in bytes.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = hex_escape(text)?;
    if unit & 0xf800 != 0xd800 {
        return Some((char::from_u32(unit)?, 6));
    }
    let low = hex_escape(&text[6..])?;
    if unit & 0x400 != 0 || low & 0xfc00 != 0xdc00 {
        return None;
    }
    Some((char::from_u32(0x1_0000 + ((unit & 0x3ff) << 10) + (low & 0x3ff))?, 12))
}

fn hex_escape(text: &[u8]) -> Option<u32> {
    let digits = text.strip_prefix(b"\\u")?.get(..4)?;
    digits.iter().try_fold(0, |unit, &byte| Some(unit * 16 + char::from(byte).to_digit(16)?))
}

fn has_prefix(text: &[u8], prefix: &[u8]) -> bool {
    text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// The length of the decimal number at the start of `text`; 0 if there is none.
fn decimal_len(text: &[u8]) -> usize {
    let digits = |from: usize| text[from..].iter().take_while(|b| b.is_ascii_digit()).count();
    let whole = digits(0);
    let mut len = whole;
    if text.get(len) == Some(&b'.') {
        let fraction = digits(len + 1);
        if whole + fraction == 0 {
            return 0;
        }
        len += 1 + fraction;
    } else if whole == 0 {
        return 0;
    }
    if matches!(text.get(len), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(text.get(len + 1), Some(b'+' | b'-')));
        let exponent = digits((len + 1 + sign).min(text.len()));
        if exponent > 0 {
            len += 1 + sign + exponent;
        }
    }
    len
}
