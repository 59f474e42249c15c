//! Addresses of members' names. An election must not wait for a name server, so the last answer is
//! used while the name is looked up again.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

/// How long to wait for the first answer. The look-up goes on after that.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// An answer is used without asking again for this long, unless nobody is at its addresses.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// Operators may type any number of names; members have few.
const NAMES_MAX: usize = 4096;

#[derive(Default)]
struct Name {
    found: Vec<SocketAddr>,
    found_at: Option<Instant>,
    /// Gets the error of the look-up that is under way, and closes at its end.
    look_up: Option<watch::Receiver<Option<String>>>,
}

fn names() -> MutexGuard<'static, BTreeMap<String, Name>> {
    static NAMES: Mutex<BTreeMap<String, Name>> = Mutex::new(BTreeMap::new());
    NAMES.lock()
}

/// The addresses of `host:port`.
pub(super) async fn resolve(addr: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(numeric) = addr.parse() {
        return Ok(vec![numeric]);
    }
    let mut look_up = {
        let mut names = names();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        let name = names.entry(addr.to_owned()).or_default();
        if name.found_at.is_some_and(|at| at.elapsed() < FRESH_FOR) {
            return Ok(name.found.clone());
        }
        name.look_up.take_if(|look_up| look_up.has_changed().is_err());
        let look_up = name.look_up.get_or_insert_with(|| begin_look_up(addr.to_owned()));
        if !name.found.is_empty() {
            return Ok(name.found.clone());
        }
        look_up.clone()
    };
    let _ = tokio::time::timeout(LOOK_UP_TIMEOUT, look_up.changed()).await;
    let found = names().get(addr).map(|name| name.found.clone()).unwrap_or_default();
    if found.is_empty() {
        let why = look_up.borrow().clone();
        return Err(io::Error::other(why.unwrap_or_else(|| "the name was not resolved".into())));
    }
    Ok(found)
}

/// Notes that nobody is at the addresses of a name, which may have others by now.
pub(super) fn distrust(addr: &str) {
    if let Some(name) = names().get_mut(addr) {
        name.found_at = None;
    }
}

fn begin_look_up(addr: String) -> watch::Receiver<Option<String>> {
    let (failure, look_up) = watch::channel(None);
    tokio::spawn(async move {
        match tokio::net::lookup_host(&addr).await {
            Ok(found) => {
                let mut names = names();
                let name = names.entry(addr.clone()).or_default();
                (name.found, name.found_at) = (found.collect(), Some(Instant::now()));
            }
            Err(error) => drop(failure.send(Some(error.to_string()))),
        }
    });
    look_up
}
