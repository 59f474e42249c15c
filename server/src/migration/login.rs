//! Gives the target a login with which it may replicate the source. One that works is never replaced.

use super::endpoint::Endpoint;
use super::error::MigrationError;
use super::progress::report;
use super::remote::Remote;
use crate::outbound::Reply;

pub(super) fn provide(source: &Remote, target: &mut Remote) -> Result<(), MigrationError> {
    let operator = source.endpoint();
    let Some(password) = &operator.password else { return Ok(()) };
    let own = Endpoint {
        user: setting(target, "masteruser")?,
        password: setting(target, "masterauth")?,
        ..operator.clone()
    };
    if own.password.is_some() && Remote::may_replicate(own.clone())? {
        report(&format!("{target} keeps its masterauth and masteruser, which {source} accepts"));
        return Ok(());
    }
    // The target may have been given only its user, and expect the password from here.
    let mut users = vec![operator.user.clone()];
    if own.user.is_some() && own.user != operator.user {
        users.push(own.user);
    }
    for user in users {
        if Remote::may_replicate(Endpoint { user: user.clone(), ..operator.clone() })? {
            let user = user.unwrap_or_default();
            target.order(&["CONFIG", "SET", "masterauth", password, "masteruser", &user])?;
            report(&format!("{target} now has the login of {source} in masterauth and masteruser"));
            return Ok(());
        }
    }
    // The source may still serve a replica that does not log in.
    report(&format!(
        "{source} refuses PSYNC to your login. If the copy fails, allow that user +psync and +replconf, or give \
         {target} another in masteruser and masterauth"
    ));
    Ok(())
}

/// Returns `None` if the directive is empty, or the server does not tell.
fn setting(server: &mut Remote, name: &str) -> Result<Option<String>, MigrationError> {
    let reply = server.ask(&["CONFIG", "GET", name])?;
    Ok(reply.items().get(1).map(Reply::text).filter(|value| !value.is_empty()).map(str::to_owned))
}
