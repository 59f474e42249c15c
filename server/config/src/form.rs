//! How values look: parsing them, printing them for CONFIG GET, and writing them as lines of a
//! configuration file.
//!
//! Error texts are exactly Redis's, because clients and operators match on them. Values that are
//! more than a number or a text are parsed in `special`.

use super::directive::{Directive, Kind, Words};
use super::special;
use super::types::{BufferLimit, EventFlags};
use super::value::{Lines, Reason, Value, size};

impl Directive {
    /// Parses `words`, the arguments after the name.
    ///
    /// `before` is the current value, because some directives change only part of it.
    ///
    /// # Errors
    /// The reason, in Redis's exact words.
    pub fn read(&self, words: &[&[u8]], before: &Value, lines: Lines) -> Result<Value, Reason> {
        let words = &words.iter().map(|word| self.own_word(word)).collect::<Vec<_>>()[..];
        let value = match self.kind {
            Kind::FlagWords(list) => flag_words(list, words)?,
            Kind::SavePoints => special::save_points(words, before, lines)?,
            Kind::BufferLimits => special::buffer_limits(words, before)?,
            Kind::OomScores => special::oom_scores(words)?,
            Kind::Addresses => special::addresses(words)?,
            Kind::Percentiles => special::percentiles(words)?,
            Kind::HostPort => special::host_port(words)?,
            Kind::Prefixes => special::prefixes(words, before, lines)?,
            Kind::Peers => special::peers(words, before, lines)?,
            Kind::Patterns => special::patterns(words, before, lines)?,
            _ => {
                let &[word] = words else {
                    return Err(match self.unit {
                        Some(_) => {
                            "wrong number of arguments: a duration is one word, as in 90s or 7d"
                        }
                        None => "wrong number of arguments",
                    }
                    .into());
                };
                self.read_word(word)?
            }
        };
        if let Some(check) = self.check {
            check(&value)?;
        }
        Ok(value)
    }

    /// The word for which `word` is a synonym, or else itself.
    fn own_word<'a>(&self, word: &'a [u8]) -> &'a [u8] {
        let pair =
            self.synonyms.iter().find(|(theirs, _)| theirs.as_bytes().eq_ignore_ascii_case(word));
        pair.map_or(word, |(_, ours)| ours.as_bytes())
    }

    fn read_word(&self, word: &[u8]) -> Result<Value, Reason> {
        let number =
            |text: &[u8]| std::str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
        match self.kind {
            Kind::YesNo => match () {
                () if word.eq_ignore_ascii_case(b"yes") => Ok(Value::Flag(true)),
                () if word.eq_ignore_ascii_case(b"no") => Ok(Value::Flag(false)),
                () => Err("argument must be 'yes' or 'no'".into()),
            },
            Kind::Int(min, max) => {
                let n = match self.unit {
                    Some(unit) => unit.read(word)?,
                    None => {
                        number(word).ok_or("argument couldn't be parsed into an integer")?.into()
                    }
                };
                let n = within(n, min, max).map_err(|reason| match self.unit {
                    Some(unit) => format!("{reason}, in {}", unit.name()).into(),
                    None => reason,
                })?;
                Ok(Value::Number(self.clamp.map_or(n, |(low, high)| n.clamp(low, high))))
            }
            Kind::Octal(min, max) => {
                let n = std::str::from_utf8(word)
                    .ok()
                    .and_then(|text| i128::from_str_radix(text, 8).ok())
                    .ok_or("argument couldn't be parsed into an integer")?;
                if n < min || n > max {
                    let reason = format!("argument must be between {min:o} and {max:o} inclusive");
                    return Err(reason.into());
                }
                Ok(Value::Number(n))
            }
            Kind::Size(-1, _) if word == b"-1" => Ok(Value::Number(-1)),
            Kind::Size(min, max) => {
                let n = size(word).ok_or("argument must be a memory value")?;
                Ok(Value::Number(within(n, min, max)?))
            }
            Kind::SizeOrPercent => {
                if let Some(percent) = word.strip_suffix(b"%") {
                    let percent = number(percent)
                        .and_then(|n| u8::try_from(n).ok().or((n > 0).then_some(u8::MAX)))
                        .ok_or("argument must be a memory or percent value")?;
                    if percent > 100 {
                        return Err("percentage argument must be less or equal to 100".into());
                    }
                    return Ok(Value::Percent(percent));
                }
                let n = size(word).ok_or("argument must be a memory or percent value")?;
                Ok(Value::Number(within(n, 0, i128::from(i64::MAX))?))
            }
            Kind::OneOf(list) => lookup(list, word).map(Value::Word).ok_or_else(|| one_of(list)),
            Kind::Events => EventFlags::parse(word)
                .map(Value::Events)
                .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".into()),
            Kind::Directory => special::directory(word),
            _ => Ok(Value::Text(match self.unit.and_then(|unit| unit.read(word).ok()) {
                Some(count) => count.to_string().as_bytes().into(),
                None => word.into(),
            })),
        }
    }

    /// A warning about a valid argument that probably does not mean what its author thinks.
    pub(super) fn warning(&self, argument: &[u8]) -> Option<String> {
        let (name, text) = (self.name, String::from_utf8_lossy(argument));
        if matches!(self.kind, Kind::Patterns) {
            // Splitting would be dangerous: `geo:*,*` would make every key evictable.
            return text.replace("[,]", "").contains(',').then(|| {
                format!(
                    "'{name} {text}': a comma is part of its pattern, which then matches only keys with that \
                     comma. Separate patterns by spaces, or write [,] if the comma is meant"
                )
            });
        }
        let ((min, max), unit, count) = (self.plausible?, self.unit?, text.parse::<i128>().ok()?);
        (count != 0 && !(min..=max).contains(&count)).then(|| {
            format!("'{name} {count}' means {count} {}. If that is not meant, add a unit: ms, s, m, h or d", unit.name())
        })
    }

    /// The value as CONFIG GET prints it.
    #[must_use]
    pub fn print(&self, value: &Value) -> Vec<u8> {
        match value {
            Value::Flag(yes) => if *yes { "yes" } else { "no" }.into(),
            Value::Number(n) if matches!(self.kind, Kind::Octal(..)) => format!("{n:o}").into(),
            Value::Number(n) => n.to_string().into(),
            Value::Percent(n) => format!("{n}%").into(),
            Value::Word(n) => match self.kind {
                Kind::OneOf(list) => word_of(list, *n).into(),
                Kind::FlagWords(list) => words_of(list, *n).into(),
                _ => n.to_string().into(),
            },
            Value::Text(bytes) => bytes.to_vec(),
            Value::SavePoints(points) => {
                joined(points.iter().map(|p| format!("{} {}", p.seconds, p.changes)))
            }
            Value::BufferLimits(limits) => {
                joined(special::LIMIT_CLASSES.iter().zip(limits).map(|(class, limit)| {
                    let BufferLimit { hard_bytes, soft_bytes, soft_seconds } = limit;
                    format!("{class} {hard_bytes} {soft_bytes} {soft_seconds}")
                }))
            }
            Value::Events(flags) => flags.to_string().into(),
            Value::OomScores(scores) => joined(scores.iter().map(ToString::to_string)),
            Value::Addresses(list) => list.join(" ").into(),
            Value::Percentiles(list) => joined(list.iter().map(ToString::to_string)),
            Value::HostPort(None) => Vec::new(),
            Value::HostPort(Some((host, port))) => format!("{host} {port}").into(),
            Value::Patterns(list) => list.join(&b' '),
        }
    }

    /// The lines of a file that set `value`, without line ends. There are no lines for `no one`, or
    /// for an empty text whose default is empty.
    #[must_use]
    pub fn lines(&self, value: &Value) -> Vec<Vec<u8>> {
        let line = |rest: &[u8]| [self.name.as_bytes(), b" ", rest].concat();
        match value {
            Value::Number(n) if matches!(self.kind, Kind::Size(..) | Kind::SizeOrPercent) => {
                vec![line(size_text(*n).as_bytes())]
            }
            Value::Text(bytes) if bytes.is_empty() && self.default.is_empty() => Vec::new(),
            Value::Text(bytes) => vec![line(&super::words::quoted(bytes))],
            Value::SavePoints(points) if !points.is_empty() => points
                .iter()
                .map(|p| line(format!("{} {}", p.seconds, p.changes).as_bytes()))
                .collect(),
            Value::BufferLimits(limits) => special::LIMIT_NAMES
                .iter()
                .zip(limits)
                .map(|(class, limit)| {
                    let (hard, soft) = (limit.hard_bytes.into(), limit.soft_bytes.into());
                    let (hard, soft) = (size_text(hard), size_text(soft));
                    line(format!("{class} {hard} {soft} {}", limit.soft_seconds).as_bytes())
                })
                .collect(),
            Value::HostPort(None) => Vec::new(),
            _ => {
                let text = self.print(value);
                vec![line(if text.is_empty() { b"\"\"" } else { &text })]
            }
        }
    }
}

fn joined(parts: impl Iterator<Item = String>) -> Vec<u8> {
    parts.collect::<Vec<_>>().join(" ").into()
}

fn within(n: i128, min: i128, max: i128) -> Result<i128, Reason> {
    if n < min || n > max {
        return Err(format!("argument must be between {min} and {max} inclusive").into());
    }
    Ok(n)
}

fn lookup(list: Words, word: &[u8]) -> Option<i64> {
    list.iter()
        .find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(word))
        .map(|(_, number)| *number)
}

fn one_of(list: Words) -> Reason {
    // Words that share a number are alternative spellings; Redis lists them too.
    let names: Vec<_> = list.iter().map(|(name, _)| *name).collect();
    format!("argument(s) must be one of the following: {}", names.join(", ")).into()
}

fn flag_words(list: Words, words: &[&[u8]]) -> Result<Value, Reason> {
    if words.is_empty() {
        return Err(one_of(list));
    }
    let mut bits = 0;
    for word in words {
        bits |= lookup(list, word).ok_or_else(|| one_of(list))?;
    }
    Ok(Value::Word(bits))
}

fn word_of(list: Words, number: i64) -> &'static str {
    list.iter().find(|(_, n)| *n == number).map_or("unknown", |(name, _)| name)
}

fn words_of(list: Words, bits: i64) -> String {
    if bits == 0 {
        return word_of(list, 0).to_owned();
    }
    let set = list.iter().filter(|(_, bit)| bits & bit != 0).map(|(name, _)| *name);
    set.collect::<Vec<_>>().join(" ")
}

/// Bytes, in the largest unit that divides them.
fn size_text(bytes: i128) -> String {
    for (unit, shift) in [("gb", 30), ("mb", 20), ("kb", 10)] {
        if bytes != 0 && bytes % (1 << shift) == 0 {
            return format!("{}{unit}", bytes >> shift);
        }
    }
    bytes.to_string()
}
