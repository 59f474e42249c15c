//! Divides a job on keys of several groups into one part per group.
//!
//! A command runs in the group that owns its keys. If several do, it is divided by key where its row
//! allows that. Otherwise it runs in the coordinator, which borrows the other groups' keys. Any
//! command on a borrowed slot runs there too, so the parts have no slot in common and their order
//! does not matter.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_engine::CommandError;
use holdfast_engine::across::{Expiry, Loan};
use holdfast_engine::command::Group;
use holdfast_engine::handler::{Handler, Spread};
use holdfast_engine::time::DbIndex;
use holdfast_engine::transaction::Watch;

use super::leases;
use crate::entry::action::Attempt;
use crate::groups::map::{Map, Route};
use crate::request::job::{Call, Form, Job};

pub(crate) const ONE_GROUP_ONLY: CommandError = CommandError::known(
    "CROSSSLOT A script or a blocking command needs keys of one Raft group: give them one hash tag, \
     as in {user1}:a and {user1}:b",
);

const UNNAMED_KEYS: CommandError = CommandError::known(
    "CROSSSLOT With several Raft groups a command cannot read keys by a pattern (BY, GET)",
);

const ENTANGLED: CommandError = CommandError::known(
    "CROSSSLOT A command on keys of several Raft groups cannot be in one transaction with a command \
     on all keys, or share a slot with a script, a lock or a claim: give the keys one hash tag",
);

const LATE_LEASE: CommandError = CommandError::known(
    "CROSSSLOT With several Raft groups a transaction must change leases before locks and scripts",
);

/// What one group does.
pub(crate) struct Part<'a> {
    pub(crate) route: &'a Route,
    pub(crate) calls: Vec<Call<'a>>,
    /// For each call: which of the job's calls it is, or is a piece of, and for which of its keys.
    pub(crate) origins: Vec<(usize, Vec<usize>)>,
    pub(crate) watches: Vec<Watch>,
    lends: BTreeSet<(DbIndex, &'a [u8])>,
    /// The attempt whose locks it takes over, see `program::reserve`.
    pub(crate) reservation: Option<Attempt>,
}

impl Part<'_> {
    /// The keys that it lends to the coordinator.
    pub(crate) fn lends(&self, expiry: Expiry) -> Vec<Loan> {
        self.lends.iter().map(|(db, key)| Loan::of(*db, key, expiry)).collect()
    }
}

/// A call, or its piece for one group.
struct Piece<'a> {
    call: Call<'a>,
    origin: (usize, Vec<usize>),
    keys: Vec<(&'a [u8], u16)>,
    /// The place of its group in the map; `None` if the coordinator borrows keys for it.
    place: Option<usize>,
}

/// Whether a job is the script by which `redlock-client` takes several locks. That library answers CROSSSLOT
/// with one transaction, and its timeouts do not allow for two steps per key.
pub(crate) fn wants_refusal(job: &Job<'_>) -> bool {
    job.is_script() && job.calls[0].args[1].starts_with(b"-- redlock:lock-take\n")
}

/// How expiries travel with the keys that these calls borrow.
pub(crate) fn expiry_for(calls: &[Call<'_>]) -> Expiry {
    let counts_durations = calls.iter().all(|call| (call.row.counts_durations)(&call.args));
    if counts_durations { Expiry::Remaining } else { Expiry::Exact }
}

/// Whether a job has a script, a change of a lease, or a command whose values need not be borrowed whole.
pub(crate) fn needs_program(job: &Job<'_>, map: &Map) -> bool {
    let is_stepwise = |call: &Call<'_>| {
        let mut places = BTreeSet::new();
        call.row
            .each_named_key(&call.args, |key| _ = places.insert(map.place_of(job.slot_of(key))));
        places.len() > 1
    };
    job.calls.iter().any(|call| {
        matches!(call.row.handler, Handler::Script(_))
            || leases::changes_lease(call)
            || call.row.stepwise.is_some() && is_stepwise(call)
    })
}

/// The parts of a job in the order of their slots. The last one is the coordinator's. The map must
/// know the owners of all slots that the job needs.
///
/// # Errors
/// `CROSSSLOT …` if the job needs a program.
pub(crate) fn parts<'a>(
    job: &Job<'a>,
    map: &'a Map,
    databases: u16,
) -> Result<Vec<Part<'a>>, CommandError> {
    let place_of = |slot: u16| map.place_of(slot).unwrap_or_default();
    let places: BTreeSet<usize> = match job.needs.all {
        true => (0..map.routes().len()).collect(),
        false => job.needs.slots.iter().map(|slot| place_of(*slot)).collect(),
    };
    let places: Vec<usize> = places.into_iter().collect();
    let coordinator = places.last().copied().unwrap_or_default();
    let mut pieces = pieces(job, &places, place_of)?;
    entangle(&mut pieces, |slot| place_of(slot) != coordinator);

    let empty = |place: &usize| Part {
        route: &map.routes()[*place],
        calls: Vec::new(),
        origins: Vec::new(),
        watches: Vec::new(),
        lends: BTreeSet::new(),
        reservation: None,
    };
    let mut parts: Vec<Part<'a>> = places.iter().map(empty).collect();
    let nth = |place: usize| places.partition_point(|other| *other < place);
    for Piece { call, origin, keys, place } in pieces {
        if place.is_none() {
            if job.needs.all || !can_borrow(&call) {
                return Err(ENTANGLED);
            }
            let dbs = call.row.databases_of(&call.args, call.db, databases);
            for (key, slot) in keys.into_iter().filter(|(_, slot)| place_of(*slot) != coordinator) {
                parts[nth(place_of(slot))].lends.extend(dbs.clone().map(|db| (db, key)));
            }
        }
        let part = &mut parts[nth(place.unwrap_or(coordinator))];
        part.calls.push(call);
        part.origins.push(origin);
    }
    for watch in &job.watches {
        parts[nth(place_of(job.slot_of(&watch.key)))].watches.push(watch.clone());
    }
    Ok(parts)
}

fn pieces<'a>(
    job: &Job<'a>,
    places: &[usize],
    place_of: impl Fn(u16) -> usize,
) -> Result<Vec<Piece<'a>>, CommandError> {
    let mut pieces = Vec::new();
    // A lease gets its id from the token counter, which must then be equal in all groups.
    let mut counters_differ = false;
    for (nth, call) in job.calls.iter().enumerate() {
        let mut keys = Vec::new();
        call.row.each_named_key(&call.args, |key| keys.push((key, job.slot_of(key))));
        let piece = |args, keys, place| Piece {
            call: Call { args, ..*call },
            origin: (nth, Vec::new()),
            keys,
            place,
        };
        let (is_lock, is_script) =
            (call.row.group == Group::Lock, matches!(call.row.handler, Handler::Script(_)));
        match call.row.spread {
            Spread::Everywhere(_) if is_lock && call.row.is_write() && counters_differ => {
                return Err(LATE_LEASE);
            }
            Spread::Everywhere(_) => pieces.extend(
                places.iter().map(|place| piece(call.args.clone(), Vec::new(), Some(*place))),
            ),
            _ if call.row.needs_all_slots(&call.args) => return Err(UNNAMED_KEYS),
            // The coordinator must know the whole reply of a tagged command.
            Spread::EachKey(_) if !matches!(job.form, Form::Once(_)) => {
                let mut by_place = BTreeMap::new();
                for (position, (key, slot)) in keys.into_iter().enumerate() {
                    let place = place_of(slot);
                    let piece = by_place
                        .entry(place)
                        .or_insert_with(|| piece(vec![call.args[0]], Vec::new(), Some(place)));
                    piece.call.args.push(key);
                    piece.keys.push((key, slot));
                    piece.origin.1.push(position);
                }
                pieces.extend(by_place.into_values());
            }
            Spread::EachKey(_) | Spread::AnyKey | Spread::Together => {
                let mut owners = keys.iter().map(|(_, slot)| place_of(*slot));
                let first = owners.next().or(places.last().copied());
                let place = first.filter(|first| owners.all(|other| other == *first));
                if place.is_none() && is_script {
                    return Err(ONE_GROUP_ONLY);
                }
                counters_differ |= call.row.is_write() && (is_lock || is_script);
                pieces.push(piece(call.args.clone(), keys, place));
            }
        }
    }
    Ok(pieces)
}

/// Moves every piece on a borrowed slot to the coordinator, which may then borrow further slots.
fn entangle(pieces: &mut [Piece<'_>], is_foreign: impl Fn(u16) -> bool) {
    let mut moved: Vec<usize> =
        (0..pieces.len()).filter(|nth| pieces[*nth].place.is_none()).collect();
    let mut by_slot: BTreeMap<u16, Vec<usize>> = BTreeMap::new();
    for (nth, piece) in pieces.iter().enumerate().filter(|(_, piece)| piece.place.is_some()) {
        for (_, slot) in piece.keys.iter().filter(|(_, slot)| is_foreign(*slot)) {
            by_slot.entry(*slot).or_default().push(nth);
        }
    }
    while let Some(nth) = moved.pop() {
        let others: Vec<usize> = pieces[nth]
            .keys
            .iter()
            .filter_map(|(_, slot)| by_slot.remove(slot))
            .flatten()
            .collect();
        moved.extend(others.into_iter().filter(|other| pieces[*other].place.take().is_some()));
    }
}

/// Whether a call needs nothing of a group but the keys that it names.
fn can_borrow(call: &Call<'_>) -> bool {
    let may_bury = call.row.may_bury(&call.args);
    // The key would be tied to the lease in the wrong group.
    let may_tie = call.row.tied_lease(&call.args).is_some();
    !(may_bury
        || may_tie
        || call.row.group == Group::Lock
        || matches!(call.row.handler, Handler::Script(_)))
}
