//! What a pop of a list or a sorted set has taken, as the command that puts it back.

use crate::command::Args;
use crate::reply::Reply;
use crate::value::integer_text;

/// Whether the command with this name hands its client elements that are then nowhere else.
#[inline]
#[must_use]
pub fn is_pop(name: &str) -> bool {
    let name = name.strip_prefix('b').unwrap_or(name);
    matches!(name, "lpop" | "rpop" | "lmpop" | "zpopmin" | "zpopmax" | "zmpop")
}

/// An LPUSH, an RPUSH or a ZADD NX with at least one element. A member that was added again keeps its new score.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Popped(Vec<Vec<u8>>);

impl Popped {
    /// What the command with this name has taken. `None` if it is no pop, or has found nothing.
    #[must_use]
    pub fn of(name: &str, args: Args<'_>, reply: &Reply) -> Option<Self> {
        let (key, taken) = match (name, reply) {
            ("lpop" | "rpop" | "zpopmin" | "zpopmax", _) => (args[1], std::slice::from_ref(reply)),
            (_, Reply::Array(parts)) if is_pop(name) => match parts.split_first()? {
                (Reply::Bulk(key), taken) => (&key[..], taken),
                _ => return None,
            },
            _ => return None,
        };
        let push_after_keys = |count_at: usize| {
            let end =
                args.get(count_at + 1 + usize::try_from(integer_text(args[count_at])?).ok()?)?;
            Some(if end.eq_ignore_ascii_case(b"left") { "lpush" } else { "rpush" })
        };
        let push = match name {
            "lpop" | "blpop" => "lpush",
            "rpop" | "brpop" => "rpush",
            "lmpop" => push_after_keys(1)?,
            "blmpop" => push_after_keys(2)?,
            _ => "zadd",
        };
        let mut words = vec![push.into(), key.to_vec()];
        if push == "zadd" {
            words.push(b"NX".into());
        }
        let head_len = words.len();
        taken.iter().for_each(|part| flatten(part, &mut words));
        // The first element goes back last, and a score comes before its member.
        words[head_len..].reverse();
        Self::from_args(words)
    }

    /// `None` unless these are the arguments of such a command.
    pub(crate) fn from_args(args: Vec<Vec<u8>>) -> Option<Self> {
        let is_valid = match &args.first()?[..] {
            b"lpush" | b"rpush" => args.len() >= 3,
            b"zadd" => args.len() >= 5,
            _ => false,
        };
        is_valid.then_some(Self(args))
    }

    /// The command's name and arguments.
    #[must_use]
    pub fn into_args(self) -> Vec<Vec<u8>> {
        self.0
    }

    pub(crate) fn args(&self) -> Vec<&[u8]> {
        self.0.iter().map(Vec::as_slice).collect()
    }

    /// The key that it came from.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.0[1]
    }

    /// The number of its elements or members.
    #[must_use]
    pub fn count(&self) -> u64 {
        let words = self.0.len() as u64;
        if self.0[0] == b"zadd" { (words - 3) / 2 } else { words - 2 }
    }
}

/// Appends the elements, members and scores in a reply, in their order.
fn flatten(reply: &Reply, words: &mut Vec<Vec<u8>>) {
    match reply {
        Reply::Bulk(element) => words.push(element.to_vec()),
        Reply::Double(score) => words.push(format!("{score:e}").into_bytes()),
        Reply::Bulks(elements) => words.extend(elements.iter().flatten().map(Vec::from)),
        Reply::Array(parts) => parts.iter().for_each(|part| flatten(part, words)),
        Reply::Pairs(pairs) => {
            pairs
                .iter()
                .flat_map(|(member, score)| [member, score])
                .for_each(|part| flatten(part, words));
        }
        _ => {}
    }
}
