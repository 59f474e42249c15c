//! MONITOR: shows every command to the clients that asked for it.

use holdfast_engine::handler::Command;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Release};

use holdfast_engine::Reply;
use holdfast_engine::command::{Args, Flags};
use holdfast_engine::time::{Date, DbIndex};

use crate::observe::redact::without_passwords;
use crate::session::{Client, Session};

/// The clients in MONITOR mode.
#[derive(Debug, Default)]
pub struct Monitors {
    count: AtomicUsize,
    clients: RwLock<Vec<Arc<Client>>>,
}

impl Monitors {
    /// Whether any client uses MONITOR. This is the only check on the hot path.
    #[inline]
    #[must_use]
    pub fn any(&self) -> bool {
        self.count.load(Acquire) != 0
    }

    /// Adds a client.
    pub fn add(&self, client: Arc<Client>) {
        let mut clients = self.clients.write();
        clients.push(client);
        self.count.store(clients.len(), Release);
    }

    /// Removes a client.
    pub fn remove(&self, id: u64) {
        let mut clients = self.clients.write();
        clients.retain(|client| client.id != id);
        self.count.store(clients.len(), Release);
    }

    /// Shows a client's command unless it is one of administration. The database is the one
    /// selected now.
    pub(crate) fn show_client(&self, now: Date, session: &Session, row: &Command, args: Args<'_>) {
        if row.flags.has(Flags::ADMIN) {
            return;
        }
        let (client, args) = (&session.client, &*without_passwords(row, args));
        if client.is_unix {
            let from = format!("unix:{}", client.addr.trim_end_matches(":0"));
            self.show(now, session.db, &from, args);
        } else {
            self.show(now, session.db, &client.addr, args);
        }
    }

    /// Shows a command that a script calls.
    pub fn show_script(&self, now: Date, db: DbIndex, args: Args<'_>) {
        self.show(now, db, "lua", args);
    }

    /// Shows a command: `1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`.
    fn show(&self, now: Date, db: DbIndex, from: &str, args: Args<'_>) {
        let unix_us = now.0 * 1000;
        let mut line = format!(
            "{}.{:06} [{} {from}]",
            unix_us.div_euclid(1_000_000),
            unix_us.rem_euclid(1_000_000),
            db.0
        );
        for arg in args {
            line.push(' ');
            push_quoted(&mut line, arg);
        }
        let reply = Reply::Simple(line.into());
        for client in self.clients.read().iter() {
            client.push_reply(&reply);
        }
    }
}

/// Appends `bytes` in double quotes, with the escapes that Redis uses.
pub fn push_quoted(text: &mut String, bytes: &[u8]) {
    text.push('"');
    for byte in bytes {
        match byte {
            b'\\' | b'"' => {
                text.push('\\');
                text.push(char::from(*byte));
            }
            b'\n' => text.push_str("\\n"),
            b'\r' => text.push_str("\\r"),
            b'\t' => text.push_str("\\t"),
            7 => text.push_str("\\a"),
            8 => text.push_str("\\b"),
            b' '..=b'~' => text.push(char::from(*byte)),
            _ => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    text.push('"');
}
