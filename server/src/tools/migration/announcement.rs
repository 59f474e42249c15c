//! Makes Redis announce itself as a copy until the cut-over, so that the lock libraries go on locking at the source.
//! The migration works without that, so a failure is only reported.

use super::undo::Undo;
use crate::node::backlog::Named;
use crate::tools::remote::{Remote, report};

const SETTING: &str = "replica-announce-ip";

pub(super) fn add(target: &mut Remote, undo: &mut Undo) {
    let host = target.setting(SETTING).ok().flatten().unwrap_or_default();
    if !host.starts_with(Named::COPY_PREFIX)
        && let Err(error) = undo.set(target, SETTING, &format!("{}{host}", Named::COPY_PREFIX))
    {
        report(&format!(
            "{error}. Until the cut-over, lock clients that start will refuse a source that is no cluster"
        ));
    }
}

pub(super) fn remove(target: &mut Remote) {
    let announced = target.setting(SETTING).ok().flatten().unwrap_or_default();
    if let Some(host) = announced.strip_prefix(Named::COPY_PREFIX)
        && let Err(error) = target.order(&["CONFIG", "SET", SETTING, host])
    {
        report(&format!("{error}. Send {target} CONFIG SET {SETTING} \"{host}\""));
    }
}
