//! Dead letters: entries that a group has delivered too often.
//!
//! Instead of being delivered once more, such an entry is added to the stream that the group names,
//! and acknowledged. Four more fields say where it came from.

use holdfast_engine::effects::{Effects, Straying};
use holdfast_engine::error::CommandError;
use holdfast_engine::keyspace::{Told, View};
use holdfast_engine::value::stream::StreamId;
use holdfast_engine::value::stream::block::Item;
use holdfast_engine::value::stream::entries::BLOCK_LEN_MAX;

use super::add::append;
use super::{peek_stream, stream_at};

/// The error for a group whose dead letters would come back to it.
pub(super) const OWN_LETTERS: CommandError =
    CommandError::known("ERR A stream cannot take its own dead letters");

/// An entry on its way to the stream for dead letters.
pub(super) struct Dead {
    id: StreamId,
    deliveries: u64,
    /// Alternating fields and values.
    texts: Vec<Vec<u8>>,
}

impl Dead {
    pub(super) fn new(item: Item<'_>, deliveries: u64) -> Self {
        let mut texts = Vec::with_capacity(2 * item.fields.len());
        let room = &mut itoa::Buffer::new();
        for (field, value) in item.fields {
            texts.push(field.text(room).to_vec());
            texts.push(value.text(room).to_vec());
        }
        Self { id: item.id, deliveries, texts }
    }
}

/// The stream for dead letters of a group, if it has one.
fn letters_of(
    view: &View<'_>,
    key: &[u8],
    group: &[u8],
) -> Result<Option<Box<[u8]>>, CommandError> {
    let group = peek_stream(view, key)?.and_then(|stream| stream.groups.get(group));
    Ok(group.and_then(|group| group.dead_letters.as_ref()).map(|letters| letters.stream.clone()))
}

/// Checks that a stream and the one for its dead letters are in the same Raft group for good.
///
/// # Errors
/// `CROSSSLOT …`
pub(super) fn check_slot(view: &View<'_>, (key, to): (&[u8], &[u8])) -> Result<(), CommandError> {
    let colocation = view.keyspace().colocation();
    if view.keyspace().group_rules().needs_colocation
        && colocation.slot_of(key) != colocation.slot_of(to)
    {
        return Err(CommandError::known(
            "CROSSSLOT With several Raft groups a stream and its dead letters need the same hash tag",
        ));
    }
    Ok(())
}

/// Checks that the group can send dead letters, before anything is claimed.
///
/// # Errors
/// If their stream cannot take an entry.
pub(super) fn can_bury(
    view: &View<'_>,
    key: &[u8],
    group: &[u8],
    effects: &Effects,
) -> Result<(), CommandError> {
    let Some(to) = letters_of(view, key, group)? else { return Ok(()) };
    if *to == *key {
        // It was renamed or copied to this key.
        return Err(OWN_LETTERS);
    }
    if effects.straying != Straying::Provided {
        check_slot(view, (key, &to))?;
    }
    if !view.covers(&to) {
        // The group was created after this command had chosen which shards to lock.
        return Err(CommandError::known("BUSY The group has just been created, try again"));
    }
    match view.uncounted(|view| stream_at(view, &to)) {
        Ok(Some(stream)) if stream.feed.is_some() => Err(CommandError::is_feed(&to)),
        Ok(Some(stream)) if stream.entries.last_id == StreamId::MAX => Err(CommandError::known(
            "ERR The stream for dead letters has exhausted the last possible ID",
        )),
        Ok(_) => Ok(()),
        Err(_) => Err(CommandError::new(format!(
            "WRONGTYPE The key '{}' for dead letters holds no stream",
            String::from_utf8_lossy(&to)
        ))),
    }
}

/// Adds dead letters of a group to their stream. [`can_bury`] must have succeeded.
///
/// # Errors
/// None, if it has.
pub(super) fn bury(
    view: &mut View<'_>,
    (key, group): (&[u8], &[u8]),
    dead: &[Dead],
    effects: &mut Effects,
) -> Result<(), CommandError> {
    if dead.is_empty() {
        return Ok(());
    }
    let Some(to) = letters_of(view, key, group)? else { return Ok(()) };
    for letter in dead {
        let id = letter.id.text();
        let mut room = itoa::Buffer::new();
        let origin: [&[u8]; 8] = [
            b"dead-letter-stream",
            key,
            b"dead-letter-group",
            group,
            b"dead-letter-id",
            &id,
            b"dead-letter-deliveries",
            room.format(letter.deliveries).as_bytes(),
        ];
        let mut texts: Vec<&[u8]> = letter.texts.iter().map(Vec::as_slice).collect();
        let len: usize = texts.iter().chain(&origin).map(|text| text.len()).sum();
        // The largest possible entry has no room for more fields.
        if len <= BLOCK_LEN_MAX {
            texts.extend(origin);
        }
        append(view, &to, &texts, effects)?;
        let mut told = Told::default();
        told.push(view.db(), &[b"XACK", key, group, &id]);
        view.tell(&told);
    }
    Ok(())
}
