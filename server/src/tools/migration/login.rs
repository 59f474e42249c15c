//! Finds a login with which the target may replicate the source. One that works is never replaced,
//! and none outlasts the cut-over.

use holdfast_config::migration::Direction;

use crate::tools::remote::endpoint::Endpoint;
use crate::tools::remote::error::RemoteError::{self, Stopped};
use crate::tools::remote::{Remote, report};

/// What to do about a source that refuses PSYNC.
pub(super) const ADVICE: &str = "Allow your user +psync and +replconf, or give the target another in masteruser and \
     masterauth. Most hosted services allow neither: for those, see 'Hosted Redis and Redis Cluster' in docs/operating/migration.md";

/// Returns the login to give the target, or `None` if it keeps its own. Changes nothing.
pub(super) fn choose(
    source: &Remote,
    target: &mut Remote,
) -> Result<Option<Endpoint>, RemoteError> {
    let operator = source.endpoint();
    let password = target.setting("masterauth")?;
    let is_own_unknown = password.is_none();
    let own = Endpoint {
        user: target.setting("masteruser")?.filter(|user| !user.is_empty()),
        password: password.filter(|password| !password.is_empty()),
        ..operator.clone()
    };
    if own.password.is_some() && Remote::psync_refusal(own.clone())?.is_none() {
        report(&format!("{target} keeps its masterauth and masteruser, which {source} accepts"));
        return Ok(None);
    }
    let unless_own =
        |login: Endpoint| (login.password.is_some() || own.password.is_some()).then_some(login);
    let Some(refusal) = Remote::psync_refusal(operator.clone())? else {
        return Ok(unless_own(operator.clone()));
    };
    // The target may have been given only its user, and expect the password from here.
    let completed = own.user.clone().map(|user| Endpoint { user: Some(user), ..operator.clone() });
    for login in completed.into_iter().chain([operator.without_login()]) {
        if Remote::psync_refusal(login.clone())?.is_none() {
            return Ok(unless_own(login));
        }
    }
    if is_own_unknown && refusal.starts_with("NOPERM") {
        report(&format!("{source} refuses PSYNC to your login, so {target} tries its own"));
        return Ok(None);
    }
    Err(Stopped(format!(
        "{source} cannot be replicated, because it refuses PSYNC: {refusal}. Nothing has changed. {ADVICE}"
    )))
}

/// Takes the source's login from a target that was promoted. A failure is only reported, because the migration is done.
pub(super) fn remove(direction: Direction, target: &mut Remote) {
    let Ok(password) = target.setting("masterauth") else {
        return report(&advice_to_remove(target));
    };
    // Redis keeps its own password there for the day on which Sentinel makes it a replica.
    let is_own = direction == Direction::Back && password == target.endpoint().password;
    if is_own || password.is_some_and(|password| password.is_empty()) {
        return;
    }
    match target.order(&["CONFIG", "SET", "masterauth", "", "masteruser", ""]) {
        Ok(()) => report(&format!("{target} has forgotten its masterauth and masteruser")),
        Err(_) => report(&advice_to_remove(target)),
    }
}

fn advice_to_remove(target: &Remote) -> String {
    format!("{target} may still have the source's password: send it CONFIG SET masterauth \"\"")
}
