//! Tells replicas what only newer releases of Redis can store: expiries of fields (7.4), trims that
//! regard groups (8.2), messages that producers may send again (8.6), entries that were given
//! back (8.8), and expiries of the members of sets (8.12).
//!
//! Replicas do not say which release they are, and all get the same bytes. A command that one of
//! them lacks would abort its whole transaction there. So these commands run in a script, which
//! catches the error.

use crate::command::Args;
use crate::record::{Record, Value};
use crate::time::{Date, DateOffset};
use crate::value::hash::FIELD_EXPIRY_MAX;
use crate::value::mortal::Perishable;
use crate::value::stream::group::NOBODY;
use crate::value::stream::{Entries, Stream, StreamId};
use crate::value::{Object, integer_text};

/// Runs commands on its key. Each attempt is two lengths, a command and its substitute, both
/// without the key. After a failure without a substitute, the rest would fail, too.
const SCRIPT: &[u8] = b"local a,i=ARGV,1 while a[i] do \
    local j=i+2+a[i] local k=j+a[i+1] \
    local r=redis.pcall(a[i+2],KEYS[1],unpack(a,i+3,j-1)) \
    if type(r)=='table' and r.err then \
    if j==k then return end redis.pcall(a[j],KEYS[1],unpack(a,j+1,k-1)) end i=k end";

/// Most attempts of one script, which then takes about a millisecond.
const ATTEMPTS_MAX: usize = 500;

/// Commands on one key that a replica may lack.
#[derive(Debug)]
pub struct Newer<'a> {
    key: &'a [u8],
    /// The groups whose entries are given back anew.
    renewed_groups: Vec<&'a [u8]>,
    /// The arguments of the script for each attempt.
    attempts: Vec<Vec<Vec<u8>>>,
}

impl<'a> Newer<'a> {
    /// No commands yet.
    #[must_use]
    pub fn new(key: &'a [u8]) -> Self {
        Self { key, renewed_groups: Vec::new(), attempts: Vec::new() }
    }

    /// What a replica lacks of a record that it has got in the format of Redis 7.0.
    pub(super) fn of(record: &'a Record, offset: DateOffset) -> Self {
        let mut newer = Self::new(record.key());
        match record.value() {
            Value::Object(Object::Hash(hash)) => {
                for (field, at) in hash.expiries().into_iter().flat_map(|all| all.iter()) {
                    newer.expire_field(field, offset.date(at));
                }
            }
            Value::Object(Object::Set(set)) => {
                set.each_expiry(|member, at| newer.expire_member(member, Some(offset.date(at))));
            }
            Value::Object(Object::Stream(stream)) => newer.add_stream(stream),
            _ => {}
        }
        newer
    }

    /// Sets the expiry of a hash's field.
    pub fn expire_field(&mut self, field: &[u8], date: Date) {
        let at = date.min(FIELD_EXPIRY_MAX).0.to_string();
        self.attempt(&[b"HPEXPIREAT", at.as_bytes(), b"FIELDS", b"1", field], &[]);
    }

    /// Sets or clears the expiry of a set's member.
    pub fn expire_member(&mut self, member: &[u8], date: Option<Date>) {
        match date.map(|date| date.min(FIELD_EXPIRY_MAX).0.to_string()) {
            Some(at) => {
                self.attempt(&[b"SPEXPIREAT", at.as_bytes(), b"MEMBERS", b"1", member], &[])
            }
            None => self.attempt(&[b"SPERSIST", b"MEMBERS", b"1", member], &[]),
        }
    }

    fn add_stream(&mut self, stream: &'a Stream) {
        for (name, group) in stream.groups.iter().filter(|(_, of)| of.given_back_len() > 0) {
            self.renewed_groups.push(name);
            for id in group.consumers().get(NOBODY).into_iter().flat_map(|of| of.pending()) {
                let deliveries = group.pending().get(id).map_or(0, |pending| pending.deliveries);
                self.give_back(name, *id, deliveries);
            }
        }
        let Some(producers) = &stream.producers else { return };
        self.configure_producers(producers.duration_s, producers.messages_max);
        for (producer, message, _, entry) in producers.iter() {
            // Redis has no form for a message whose entry is gone.
            if stream.entries.get(entry).is_some() {
                self.remember(producer, message, entry);
            }
        }
    }

    /// Gives a pending entry back. Before Redis 8.8 it belongs to a consumer without a name, from
    /// which anyone may claim it at once.
    pub fn give_back(&mut self, group: &[u8], id: StreamId, deliveries: u64) {
        let (id, count) = (id.text(), deliveries.to_string());
        let (id, count) = (&id[..], count.as_bytes());
        self.attempt(
            &[b"XNACK", group, b"FAIL", b"IDS", b"1", id, b"RETRYCOUNT", count, b"FORCE"],
            &[b"XCLAIM", group, NOBODY, b"0", id, b"TIME", b"0", b"RETRYCOUNT", count, b"FORCE"],
        );
    }

    /// Removes entries, which a trim with ACKED has found behind entries that stay. Before Redis 8.2
    /// that takes XDEL, whose mark is then taken back as far as XSETID can.
    pub fn trim_behind(&mut self, ids: &[StreamId], entries: &Entries) {
        /// Most ids of one XDEL. Lua unpacks a few thousand values.
        const IDS_MAX: usize = 1000;
        let Some(last) = ids.last() else { return };
        let first_kept = last.next().unwrap_or(*last).text();
        let trim: [&[u8]; 4] = [b"XTRIM", b"MINID", &first_kept, b"ACKED"];
        for ids in ids.chunks(IDS_MAX) {
            let texts: Vec<_> = ids.iter().map(|id| id.text()).collect();
            let mut delete: Vec<&[u8]> = vec![b"XDEL"];
            delete.extend(texts.iter().map(|text| &text[..]));
            self.attempt(&trim, &delete);
        }
        // XSETID ignores 0-0.
        let deleted = entries.max_deleted_id.max(StreamId::new(0, 1)).text();
        self.attempt(&trim, &[b"XSETID", &entries.last_id.text(), b"MAXDELETEDID", &deleted]);
    }

    /// Sets for how long, and how many, messages of producers are known.
    pub fn configure_producers(&mut self, duration_s: u32, messages_max: u32) {
        let (duration, size) = (duration_s.to_string(), messages_max.to_string());
        let (duration, size) = (duration.as_bytes(), size.as_bytes());
        self.attempt(&[b"XCFGSET", b"IDMP-DURATION", duration, b"IDMP-MAXSIZE", size], &[]);
    }

    /// Records which entry a message of a producer has become.
    pub fn remember(&mut self, producer: &[u8], message: &[u8], entry: StreamId) {
        self.attempt(&[b"XIDMPRECORD", producer, message, &entry.text()], &[]);
    }

    fn attempt(&mut self, command: Args<'_>, substitute: Args<'_>) {
        let lengths = [command.len(), substitute.len()].map(|len| len.to_string().into_bytes());
        let words = command.iter().chain(substitute).map(|word| word.to_vec());
        self.attempts.push(lengths.into_iter().chain(words).collect());
    }

    /// The commands that an EVAL of this module attempts; `None` for any other EVAL.
    #[must_use]
    pub fn attempted(eval: Args<'a>) -> Option<Vec<Vec<&'a [u8]>>> {
        let [_, SCRIPT, b"1", key, attempts @ ..] = eval else { return None };
        let number = |text: &[u8]| usize::try_from(integer_text(text)?).ok();
        let (mut rest, mut commands) = (attempts, Vec::new());
        while let [command_len, substitute_len, words @ ..] = rest {
            let (command, after) = words.split_at_checked(number(command_len)?)?;
            let (name, args) = command.split_first()?;
            commands.push([&[*name, *key], args].concat());
            rest = after.get(number(substitute_len)?..)?;
        }
        Some(commands)
    }

    /// Calls `tell` with each command for replicas.
    pub(super) fn each(&self, mut tell: impl FnMut(Args<'_>)) {
        for group in &self.renewed_groups {
            tell(&[b"XGROUP", b"DELCONSUMER", self.key, group, NOBODY]);
        }
        for attempts in self.attempts.chunks(ATTEMPTS_MAX) {
            let mut eval: Vec<&[u8]> = vec![b"EVAL", SCRIPT, b"1", self.key];
            eval.extend(attempts.iter().flatten().map(Vec::as_slice));
            tell(&eval);
        }
    }
}
