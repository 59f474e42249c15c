//! The line that CLIENT LIST shows for a client.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::CommandError;

use super::table::table;
use crate::session::Client;

/// The client types that CLIENT LIST and CLIENT KILL distinguish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Sends commands.
    Normal,
    /// A master that this server replicates from. No client has this type.
    Master,
    /// A replica that is fed with the changes of this server.
    Replica,
    /// Has a subscription.
    PubSub,
}

impl Kind {
    /// Parses the name of a type.
    ///
    /// # Errors
    /// `ERR Unknown client type '…'`
    pub(crate) fn parse(name: &[u8]) -> Result<Self, CommandError> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Self::Normal),
            b"master" | b"primary" => Ok(Self::Master),
            b"replica" | b"slave" => Ok(Self::Replica),
            b"pubsub" => Ok(Self::PubSub),
            _ => Err(CommandError::new(format!(
                "ERR Unknown client type '{}'",
                String::from_utf8_lossy(name)
            ))),
        }
    }

    /// The type of a client.
    #[must_use]
    pub(crate) fn of(client: &Client) -> Self {
        let shown = &client.shown;
        match shown.subscriptions() {
            _ if shown.replica.load(Relaxed) => Self::Replica,
            0 => Self::Normal,
            _ => Self::PubSub,
        }
    }
}

/// The letters of the field `flags`.
pub(crate) fn flags(client: &Client) -> String {
    let shown = &client.shown;
    let mut flags = String::new();
    let mut when = |yes: bool, flag: char| {
        if yes {
            flags.push(flag);
        }
    };
    when(shown.replica.load(Relaxed), 'S');
    when(shown.monitor.load(Relaxed), 'O');
    when(shown.multi.load(Relaxed) >= 0, 'x');
    when(Kind::of(client) == Kind::PubSub, 'P');
    when(shown.blocked.load(Relaxed) || shown.paused.load(Relaxed), 'b');
    when(shown.closing.load(Relaxed), 'c');
    when(client.is_unix, 'U');
    when(shown.tracking.load(Relaxed), 't');
    when(shown.broken_redirect.load(Relaxed), 'R');
    when(shown.broadcast.load(Relaxed), 'B');
    when(shown.no_evict.load(Relaxed), 'e');
    when(shown.no_touch.load(Relaxed), 'T');
    if flags.is_empty() {
        flags.push('N');
    }
    flags
}

/// One client as CLIENT LIST shows it, without the line end.
#[must_use]
pub(crate) fn line(client: &Client, now_us: u64) -> String {
    let shown = &client.shown;
    let names = client.names();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let seconds_since = |us: u64| now_us.saturating_sub(us) / 1_000_000;
    let command = match shown.last_command.load(Relaxed) {
        0 => "NULL",
        id => table().names().get(id as usize - 1).map_or("NULL", String::as_str),
    };
    let (query, free) =
        (shown.query_buffer_len.load(Relaxed), shown.query_buffer_free.load(Relaxed));
    let output = shown.output_len.load(Relaxed) + client.pushes_len();
    let multi_mem = shown.multi_mem.load(Relaxed);
    let total = client.memory();
    let events = if output > 0 { "rw" } else { "r" };
    format!(
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} \
         ssub={} multi={} watch={} qbuf={query} qbuf-free={free} argv-mem=0 \
         multi-mem={multi_mem} rbs=0 rbp=0 obl=0 oll={} omem={output} tot-mem={total} \
         events={events} cmd={command} user={} redir={} resp={} lib-name={} lib-ver={} \
         tot-net-in={} tot-net-out={} tot-cmds={}",
        client.id,
        client.addr,
        client.local_addr,
        client.fd,
        text(&names.name),
        seconds_since(client.connected_us),
        seconds_since(shown.last_used_us.load(Relaxed)),
        flags(client),
        shown.db.load(Relaxed),
        shown.sub.load(Relaxed),
        shown.psub.load(Relaxed),
        shown.ssub.load(Relaxed),
        shown.multi.load(Relaxed),
        shown.watches.load(Relaxed),
        usize::from(output > 0),
        text(&client.user()),
        shown.redir.load(Relaxed),
        shown.resp.load(Relaxed),
        text(&names.lib_name),
        text(&names.lib_ver),
        shown.traffic.received_len(),
        shown.traffic.sent_len(),
        shown.traffic.commands(),
    )
}
