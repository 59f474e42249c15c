//! Longer reads for a pipeline whose rounds wait for the journal. The commands of one read share a sync, so a client
//! that loads large values would otherwise need a sync for each.

use bytes::BytesMut;

use super::sizes::{COMMANDS_PER_TURN, READ_AHEAD_MAX, READ_LEN};

/// The length of a connection's next read.
#[derive(Debug, Default)]
pub(super) struct WideReads {
    /// The length of the last read if that has filled the buffer, so that more input is probably waiting.
    filled_len: usize,
    /// The length that the buffer should have for the next read.
    wanted_len: usize,
    is_wide: bool,
}

impl WideReads {
    #[inline]
    pub(super) fn note_read(&mut self, received: usize, input: &BytesMut) {
        self.filled_len = if input.len() == input.capacity() { received } else { 0 };
    }

    /// Notes that the commands of the last read have shared a sync among so many clients.
    pub(super) fn note_sync(&mut self, commands: usize, clients: usize) {
        let filled_len = std::mem::take(&mut self.filled_len);
        // The next commands may be shorter, and should still fit into one turn.
        let turn_len = (filled_len * (COMMANDS_PER_TURN / 2)).checked_div(commands).unwrap_or(0);
        // Many clients fill a sync together, and so their buffers take no more memory than that of one.
        self.wanted_len = turn_len.min(READ_AHEAD_MAX / clients.max(1));
    }

    /// Makes room for the next read, unless a command lacks even more.
    #[inline]
    pub(super) fn widen(&mut self, input: &mut BytesMut, missing: usize) {
        let room = std::mem::take(&mut self.wanted_len).saturating_sub(input.len());
        if room > missing.saturating_add(READ_LEN) && !input.try_reclaim(room) {
            // `reserve` would allocate up to twice as much.
            let mut wide = BytesMut::with_capacity(input.len() + room);
            wide.extend_from_slice(input);
            (*input, self.is_wide) = (wide, true);
        }
    }

    /// Whether the buffer was widened, and is mostly unused. The caller releases it, because the client has paused.
    #[inline]
    pub(super) fn end(&mut self, input: &BytesMut) -> bool {
        input.len() < READ_AHEAD_MAX / 4 && std::mem::take(&mut self.is_wide)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn len_after(received: usize, commands: usize, clients: usize) -> usize {
        let (mut reads, mut input) = (WideReads::default(), BytesMut::with_capacity(READ_LEN));
        input.resize(received, 0);
        reads.note_read(received, &input);
        input.clear();
        reads.note_sync(commands, clients);
        reads.widen(&mut input, 0);
        assert_eq!(reads.end(&input), input.capacity() > READ_LEN);
        input.capacity()
    }

    #[test]
    fn only_long_pipelines_of_few_clients_get_longer_reads() {
        assert_eq!(len_after(READ_LEN, 16, 1), READ_AHEAD_MAX);
        assert_eq!(len_after(READ_LEN, 16, 4), READ_AHEAD_MAX / 4);
        assert_eq!(len_after(READ_LEN, 128, 1), 4 * READ_LEN);
        assert_eq!(len_after(READ_LEN, 16, 50), READ_LEN);
        assert_eq!(len_after(READ_LEN, 1000, 1), READ_LEN);
        assert_eq!(len_after(READ_LEN, 0, 1), READ_LEN);
        assert_eq!(len_after(READ_LEN - 1, 16, 1), READ_LEN);
    }
}
