//! Makes one outcome of the replies that several groups have given to the parts of a job.

use holdfast_engine::Reply;
use holdfast_engine::handler::{Merge, Spread};
use holdfast_engine::keyspace::Keyspace;
use holdfast_engine::transaction::Replies;
use holdfast_engine::value::integer_text;
use holdfast_raft::runtime::tasks::random;

use super::plan::Part;
use crate::entry::outcome::Outcome;
use crate::request::job::{Form, Job};

/// The reply to a piece of a call, and the positions of the keys that it is for.
type Piece<'a> = (Reply, &'a [usize]);

/// The outcome of a job. `replies` has the order of `parts`; `keyspace` gives the order of SCAN.
pub(crate) fn outcome(
    job: &Job<'_>,
    parts: &[Part<'_>],
    replies: Vec<Replies>,
    keyspace: &Keyspace,
) -> Outcome {
    let mut pieces: Vec<Vec<Piece<'_>>> = vec![Vec::new(); job.calls.len()];
    let (mut hits, mut misses) = (0, 0);
    for (part, of_part) in parts.iter().zip(replies) {
        hits += of_part.hits;
        misses += of_part.misses;
        for ((call, positions), reply) in part.origins.iter().zip(of_part.replies) {
            pieces[*call].push((reply, positions));
        }
    }
    let mut replies =
        job.calls.iter().zip(pieces).map(|(call, mut pieces)| match call.row.spread {
            Spread::EachKey(how) | Spread::Everywhere(how) if pieces.len() > 1 => {
                merge(how, pieces, keyspace)
            }
            _ => pieces.pop().map_or(Reply::Nil, |(reply, _)| reply),
        });
    if job.form == Form::Transaction {
        return Outcome::Transaction(Some((
            Replies { replies: replies.collect(), hits, misses },
            0,
        )));
    }
    Outcome::Reply { reply: replies.next().unwrap_or(Reply::Nil), hits, misses, took_us: 0 }
}

pub(super) fn merge(how: Merge, pieces: Vec<Piece<'_>>, keyspace: &Keyspace) -> Reply {
    let (mut replies, positions): (Vec<Reply>, Vec<&[usize]>) = pieces.into_iter().unzip();
    if let Some(failed) = replies.iter().position(Reply::is_error) {
        return replies.swap_remove(failed);
    }
    match how {
        Merge::Join => replies.into_iter().reduce(join).unwrap_or(Reply::Nil),
        Merge::Sum => {
            let number = |reply| if let Reply::Integer(number) = reply { number } else { 0 };
            Reply::Integer(replies.into_iter().map(number).sum())
        }
        Merge::ByKey => {
            let mut all: Vec<_> = positions
                .into_iter()
                .flatten()
                .zip(replies.into_iter().flat_map(elements))
                .collect();
            all.sort_by_key(|(position, _)| **position);
            Reply::Array(all.into_iter().map(|(_, element)| element).collect())
        }
        Merge::Any => {
            let found = replies.into_iter().filter(|reply| *reply != Reply::Nil);
            found.min_by_key(|_| random()).unwrap_or(Reply::Nil)
        }
        Merge::Cursor => page(replies, keyspace),
    }
}

fn elements(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::Array(elements) => elements,
        Reply::Bulks(elements) => elements.iter().map(Reply::bulk_or_nil).collect(),
        _ => Vec::new(),
    }
}

fn join(one: Reply, other: Reply) -> Reply {
    match (one, other) {
        (_, Reply::Nil) => Reply::Nil,
        (Reply::Integer(one), Reply::Integer(other)) => Reply::Integer(one.min(other)),
        (Reply::Map(one), Reply::Map(other)) => {
            let fields = one.into_iter().zip(other);
            Reply::Map(fields.map(|((name, one), (_, other))| (name, join(one, other))).collect())
        }
        (one @ (Reply::Array(_) | Reply::Bulks(_)), other) => {
            let mut all = elements(one);
            all.extend(elements(other));
            // The keys of a lease are listed in order.
            if all.first().and_then(leased_key).is_some() {
                all.sort_by(|one, other| leased_key(one).cmp(&leased_key(other)));
            }
            Reply::Array(all)
        }
        (one, _) => one,
    }
}

fn leased_key(element: &Reply) -> Option<(i64, &[u8])> {
    let Reply::Array(pair) = element else { return None };
    if let [Reply::Integer(db), Reply::Bulk(key)] = &pair[..] { Some((*db, key)) } else { None }
}

/// All groups keep their keys in the same order, so one cursor serves all of them, also after a
/// split. The page ends where the first group has stopped.
fn page(replies: Vec<Reply>, keyspace: &Keyspace) -> Reply {
    let (mut cursors, mut found) = (Vec::new(), Vec::new());
    for reply in replies {
        if let Ok([Reply::Bulk(cursor), some]) = <[Reply; 2]>::try_from(elements(reply)) {
            cursors.extend(integer_text(&cursor).map(i64::unsigned_abs));
            found.extend(elements(some));
        }
    }
    let next = cursors.into_iter().filter(|cursor| *cursor != 0).min().unwrap_or(0);
    found.retain(|element| next == 0 || keyspace.cursor_of(key_of(element)).0 < next);
    Reply::Array(vec![Reply::bulk(next.to_string().as_bytes()), Reply::Array(found)])
}

fn key_of(element: &Reply) -> &[u8] {
    match element {
        Reply::Bulk(key) => key,
        Reply::Map(fields) => fields.first().map_or(&[], |(_, key)| key_of(key)),
        _ => &[],
    }
}
