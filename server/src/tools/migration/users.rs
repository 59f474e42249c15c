//! Copies the ACL users of a source, which replication does not carry.
//!
//! Invariant: a user that the target has is never changed. That includes `default`.

use std::collections::BTreeSet;

use crate::acl::{Catalogue, Reading, User, merge_selectors};
use crate::outbound::Reply;
use crate::route::table;
use crate::tools::remote::error::RemoteError;
use crate::tools::remote::{Remote, printable, report};

/// Why a user without a password is not copied.
const TAKES_ANY_PASSWORD: &str =
    "it takes any password, which would open a target that asks for one";

/// A user of the source.
pub(super) struct SourceUser {
    name: String,
    /// As ACL LIST shows them, with the hashes of its passwords. An error is why they are unknown.
    rules: Result<Vec<String>, String>,
}

impl SourceUser {
    /// Reads a line of ACL LIST.
    fn parse(line: &str) -> Self {
        let mut words = line.split(' ').skip(1).map(str::to_owned);
        let name = words.next().unwrap_or_default();
        let rules = match line.contains(char::REPLACEMENT_CHARACTER) {
            true => Err("its name or one of its patterns is not UTF-8".to_owned()),
            false => Ok(words.collect()),
        };
        Self { name, rules }
    }

    /// Its name as text for a terminal.
    pub(super) fn shown_name(&self) -> String {
        self.name.escape_debug().to_string()
    }

    fn password_hashes(&self) -> BTreeSet<&String> {
        self.rules.iter().flatten().filter(|rule| rule.starts_with('#')).collect()
    }

    fn is_open(&self) -> bool {
        let has = |wanted| self.rules.iter().flatten().any(|rule| rule == wanted);
        has("on") && has("nopass")
    }

    /// Why Holdfast may not get it.
    pub(super) fn obstacle(&self) -> Option<String> {
        let words: Vec<&[u8]> = match &self.rules {
            Ok(rules) => rules.iter().map(String::as_bytes).collect(),
            Err(why) => return Some(why.clone()),
        };
        let Ok(rules) = merge_selectors(&words) else {
            return Some("one of its selectors is not closed".to_owned());
        };
        let reading = Reading { catalogue: &Catalogue::new(table().rows()), all_channels: false };
        let mut user = User::new(self.name.as_bytes(), &reading);
        let refused = rules.iter().find_map(|rule| {
            let error = user.apply(rule, &reading).err()?;
            Some(format!("its rule '{}' is refused here: {}", rule.escape_ascii(), error.text()))
        });
        refused.or_else(|| self.is_open().then(|| TAKES_ANY_PASSWORD.to_owned()))
    }

    /// Creates it at the target. The inner error is why it was not.
    fn create(&self, target: &mut Remote) -> Result<Result<(), String>, RemoteError> {
        let rules = match &self.rules {
            Ok(_) if self.is_open() => {
                return Ok(Err(TAKES_ANY_PASSWORD.to_owned()));
            }
            Ok(rules) => rules.iter().map(String::as_str),
            Err(why) => return Ok(Err(why.clone())),
        };
        let args: Vec<&str> = ["ACL", "SETUSER", &self.name].into_iter().chain(rules).collect();
        Ok(match target.ask(&args)? {
            Reply::Error(error) => Err(format!("{target} answers: {}", printable(&error))),
            _ => Ok(()),
        })
    }
}

/// The users of a server besides `default`. An error is its refusal to name any.
pub(super) fn read(source: &mut Remote) -> Result<Result<Vec<SourceUser>, String>, RemoteError> {
    let mut users: Vec<_> = match source.ask(&["ACL", "LIST"])? {
        Reply::Error(refusal) => {
            let why = format!("the source refuses ACL LIST: {}", printable(&refusal));
            let Reply::List(names) = source.ask(&["ACL", "USERS"])? else { return Ok(Err(why)) };
            let named =
                |name: &Reply| SourceUser { name: name.text().into(), rules: Err(why.clone()) };
            names.iter().map(named).collect()
        }
        lines => lines.items().iter().map(|line| SourceUser::parse(line.text())).collect(),
    };
    users.retain(|user| user.name != "default");
    Ok(Ok(users))
}

/// Gives the target the users that it lacks. One that cannot be copied is only reported, because it may not be needed.
/// Returns whether the target now has users of the source that it could forget at a restart.
pub(super) fn copy(source: &mut Remote, target: &mut Remote) -> Result<bool, RemoteError> {
    let users = match read(source)? {
        Ok(users) if users.is_empty() => return Ok(false),
        Ok(users) => users,
        Err(why) => {
            report(&format!("Warning: no ACL user is copied, because {why}"));
            return Ok(false);
        }
    };
    let Ok(present) = read(target)? else {
        report(&format!("Warning: no ACL user is copied, because {target} refuses ACL USERS"));
        return Ok(false);
    };
    let (mut copied, mut kept) = (Vec::new(), Vec::new());
    for user in &users {
        let name = user.shown_name();
        if let Some(other) = present.iter().find(|other| other.name == user.name) {
            let are_known = user.rules.is_ok() && other.rules.is_ok();
            if are_known && other.password_hashes() != user.password_hashes() {
                report(&format!(
                    "Warning: the ACL user {name} has other passwords at {target} than at {source}"
                ));
            }
            kept.push(name);
        } else if let Err(why) = user.create(target)? {
            report(&format!(
                "Warning: create the ACL user {name} yourself. It is not copied, because {why}"
            ));
        } else {
            copied.push(name);
        }
    }
    if !kept.is_empty() {
        report(&format!(
            "{target} has these ACL users already, and they stay as they are: {}",
            kept.join(" ")
        ));
    }
    if !copied.is_empty() {
        report(&format!("{target} now has these ACL users of {source}: {}", copied.join(" ")));
    }
    let own = present.iter().filter(|other| users.iter().all(|user| user.name != other.name));
    let own: Vec<_> = own.map(SourceUser::shown_name).collect();
    if !own.is_empty() {
        report(&format!(
            "{target} also has these ACL users, which {source} lacks: {}",
            own.join(" ")
        ));
    }
    Ok(copied.len() + kept.len() > 0 && target.info()?.members().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_that_cannot_be_copied_has_its_reason() {
        for (line, told) in [
            ("user app on ~app:* resetchannels -@all +get (%R~a:* +@read) +@json", None),
            ("user idle off nopass", None),
            ("user open on nopass ~* +@all", Some("any password")),
            ("user custom on +mymodule.get", Some("'+mymodule.get' is refused here")),
            ("user \u{fffd} on", Some("not UTF-8")),
        ] {
            let obstacle = SourceUser::parse(line).obstacle();
            assert_eq!(obstacle.is_some(), told.is_some(), "{line}: {obstacle:?}");
            assert!(obstacle.unwrap_or_default().contains(told.unwrap_or_default()), "{line}");
        }
    }
}
