//! Performs acts on real servers and on the model, and compares the two.

use std::fs;

use holdfast_tests::client::Client;
use holdfast_tests::wait::{TIME_LIMIT, is_true_within};

use super::acts::{Act, Change, DEFAULT, NAMES};
use super::machine::{Layout, Machine, ask, password, rights};
use super::model::{Model, User};

fn ensure(holds: bool, fault: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(fault()) }
}

fn value(writes: usize) -> String {
    format!("value-{writes}.")
}

pub(super) struct Site {
    machines: Vec<Machine>,
    layout: Layout,
    model: Model,
    /// The model at the time of [`Act::Copy`].
    copied: Option<Model>,
    /// On one server, the password of a CONFIG SET that no later command has changed.
    requirepass: Option<usize>,
    token: i64,
}

impl Site {
    pub(super) fn start(nodes: usize, layout: Layout) -> Self {
        let mut machines: Vec<_> = (0..nodes).map(|_| Machine::new(layout)).collect();
        let peers: Vec<_> = machines.iter().map(|machine| machine.addr.to_string()).collect();
        let model = Model::new(nodes);
        for machine in &mut machines {
            if nodes > 1 {
                machine.cluster =
                    format!("raft yes\nraft-secret shared\nraft-peers {}\n", peers.join(" "));
            }
            machine.write_files(&model.files[0]);
        }
        let mut site = Self { machines, layout, model, copied: None, requirepass: None, token: 0 };
        site.start_all().unwrap();
        site
    }

    fn is_single(&self) -> bool {
        self.machines.len() == 1
    }

    fn down(&self) -> Option<usize> {
        self.machines.iter().position(|machine| !machine.process.is_started())
    }

    pub(super) fn perform(&mut self, act: &Act) -> Result<(), String> {
        match *act {
            Act::Command { node, user, change } => self.command(node, user, change)?,
            Act::Edit { node, user, change } => self.edit(node, user, change)?,
            Act::Follow { user } => self.follow(user),
            Act::Regenerate { node } => self.regenerate(node),
            Act::Limit { node, megabytes } => self.limit(node, megabytes)?,
            Act::Rewrite { node } => _ = self.rewrite(node)?,
            Act::AclSave { node } if self.layout == Layout::AclFile => {
                ask(&mut self.operator(node)?, "ACL SAVE")?;
                self.model.save(node);
            }
            Act::AclSave { .. } => {}
            Act::Save { node } => self.save(node)?,
            Act::Stop { node } if !self.is_single() => {
                self.start_all()?;
                self.stop(node)?;
            }
            Act::Stop { node } | Act::Restart { node } => self.restart(node)?,
            Act::PowerCut => {
                self.cut_power();
                self.start_all()?;
            }
            Act::Copy => {
                self.cut_power();
                self.machines.iter().for_each(|machine| machine.copy("disk", "copy"));
                self.copied = Some(self.model.clone());
                self.start_all()?;
            }
            Act::Restore => {
                let Some(copied) = self.copied.clone() else { return Ok(()) };
                self.cut_power();
                self.machines.iter().for_each(|machine| machine.copy("copy", "disk"));
                self.model = copied;
                self.start_all()?;
            }
        }
        self.compare()?;
        self.work()
    }

    /// A connection to a node, which is started if it is down.
    fn operator(&mut self, node: usize) -> Result<Client, String> {
        if self.down() == Some(node) {
            self.start_all()?;
        }
        self.machines[node].log_in(DEFAULT, self.model.password(node))
    }

    fn command(&mut self, node: usize, user: &'static str, change: Change) -> Result<(), String> {
        let keys = self.model.user(node, user).unwrap_or_default().keys;
        let rights_of = |keys| if user == DEFAULT { String::new() } else { rights(keys) };
        let line = match change {
            Change::Password(new) if user == DEFAULT => {
                format!("CONFIG SET requirepass {}", password(new))
            }
            Change::Password(new) => {
                format!("ACL SETUSER {user} {} resetpass >{}", rights(keys), password(new))
            }
            Change::FurtherPassword(new) => {
                format!("ACL SETUSER {user} {} >{}", rights_of(keys), password(new))
            }
            Change::Keys(new) => format!("ACL SETUSER {user} {}", rights(new)),
            Change::Remove => format!("ACL DELUSER {user}"),
        };
        ask(&mut self.operator(node)?, &line)?;
        self.model.command(node, user, change);
        if let (DEFAULT, Change::Password(new)) = (user, change) {
            self.requirepass = Some(new);
        }
        Ok(())
    }

    fn edit(&mut self, node: usize, user: &'static str, change: Change) -> Result<(), String> {
        let change = match change {
            Change::FurtherPassword(new) => Change::Password(new),
            other => other,
        };
        self.start_all_but(node)?;
        self.stop(node)?;
        let has_line = self.model.files[node].contains_key(user);
        let exists = self.model.user(node, user).is_some();
        if has_line && exists {
            self.model.edit(node, user, change);
            self.write(node, user);
        }
        self.start_all()
    }

    /// Writes the file that has a user. For `default`, that leaves what ACL SAVE has written.
    fn write(&mut self, node: usize, user: &str) {
        match user {
            DEFAULT => self.machines[node].write_configuration(&self.model.files[node]),
            _ => self.regenerate(node),
        }
    }

    fn regenerate(&mut self, node: usize) {
        // `requirepass` takes one password.
        let passwords = &mut self.model.files[node].get_mut(DEFAULT).unwrap().passwords;
        let older = passwords.len() - 1;
        let in_force = passwords.clone();
        passwords.drain(..older);
        if self.is_single() && older > 0 && self.down().is_none() {
            // The running server keeps both.
            let user = User { passwords: in_force, keys: 0 };
            self.model.changed.entry(DEFAULT).or_insert(Some(user));
        }
        self.machines[node].write_files(&self.model.files[node]);
    }

    fn follow(&mut self, user: &'static str) {
        let Some(changed) = self.model.changed.get(user).cloned() else { return };
        for node in 0..self.machines.len() {
            self.model.file(node, user, changed.clone());
            self.regenerate(node);
        }
    }

    fn limit(&mut self, node: usize, megabytes: usize) -> Result<(), String> {
        ask(&mut self.operator(node)?, &format!("CONFIG SET maxmemory {megabytes}mb"))?;
        let is_saved = self.rewrite(node)?;
        let line = format!("maxmemory {megabytes}mb");
        let has_line = |machine: &Machine| {
            fs::read_to_string(machine.path("holdfast.conf")).unwrap().contains(&line)
        };
        ensure(!is_saved || self.machines.iter().all(has_line), || format!("a file lacks '{line}'"))
    }

    /// Returns false if the reply has named the member that is down.
    fn rewrite(&mut self, node: usize) -> Result<bool, String> {
        let reply = ask(&mut self.operator(node)?, "CONFIG REWRITE");
        if self.is_single() && self.layout == Layout::UserLines {
            self.model.save(node);
        } else if self.is_single()
            && let Some(new) = self.requirepass
            && !self.model.files[node][DEFAULT].passwords.contains(&new)
        {
            self.model.file(node, DEFAULT, Change::Password(new).applied_to(None));
        }
        let names =
            |error: &str, down: usize| error.contains(&self.machines[down].addr.to_string());
        match reply {
            Err(error) if self.down().is_some_and(|down| names(&error, down)) => Ok(false),
            reply => reply.map(|_| true),
        }
    }

    fn save(&mut self, node: usize) -> Result<(), String> {
        let mut operator = self.operator(node)?;
        ask(&mut operator, "SAVE")?;
        let hash = ask(&mut operator, "ACL GETUSER default")?.elements()[3].texts().remove(0);
        let has_hash = self.dump(node).is_some_and(|dump| dump.contains(&hash));
        ensure(!self.is_single() || !has_hash, || "the dump has the hash of a password".into())
    }

    fn dump(&self, node: usize) -> Option<String> {
        let dump = fs::read(self.machines[node].path("data/dump.rdb")).ok()?;
        Some(String::from_utf8_lossy(&dump).into_owned())
    }

    fn stop(&mut self, node: usize) -> Result<(), String> {
        if self.machines[node].process.is_started() {
            let code = self.machines[node].process.stop();
            ensure(code == Some(0), || format!("node {node} ends with {code:?}"))?;
        }
        self.forget_unsaved();
        let is_stale = |dump: String| !dump.contains(&value(self.model.writes));
        let is_stale =
            self.is_single() && self.model.writes > 0 && self.dump(node).is_some_and(is_stale);
        ensure(!is_stale, || "a stop has left an old dump".into())
    }

    fn cut_power(&mut self) {
        self.machines.iter_mut().for_each(Machine::cut_power);
        self.forget_unsaved();
    }

    fn forget_unsaved(&mut self) {
        if self.is_single() {
            self.model.changed.clear();
            self.requirepass = None;
        }
    }

    fn restart(&mut self, node: usize) -> Result<(), String> {
        self.start_all_but(node)?;
        self.stop(node)?;
        self.start_all()
    }

    /// Keeps a majority up while this node stops.
    fn start_all_but(&mut self, node: usize) -> Result<(), String> {
        if self.down() == Some(node) { Ok(()) } else { self.start_all() }
    }

    fn start_all(&mut self) -> Result<(), String> {
        while let Some(node) = self.down() {
            self.machines[node].spawn();
        }
        self.compare()
    }

    /// Waits until every node that should run agrees with the model.
    fn compare(&mut self) -> Result<(), String> {
        let mut nodes = Vec::from_iter(0..self.machines.len());
        nodes.retain(|node| self.machines[*node].process.is_started());
        let mut result = Ok(());
        let _ = is_true_within(TIME_LIMIT, || {
            if let Some(node) = nodes.iter().find(|node| !self.machines[**node].process.is_alive())
            {
                let log = self.machines[*node].process.log();
                result = Err(format!(
                    "node {node} has exited: {}",
                    log.lines().last().unwrap_or_default()
                ));
                return true;
            }
            let compare = |node: &usize| {
                self.compare_node(*node).map_err(|fault| format!("node {node}: {fault}"))
            };
            result = nodes.iter().try_for_each(compare);
            result.is_ok()
        });
        result
    }

    fn compare_node(&self, node: usize) -> Result<(), String> {
        let machine = &self.machines[node];
        let mut operator = machine.log_in(DEFAULT, self.model.password(node))?;
        let found = ask(&mut operator, "GET data")?;
        let writes = self.model.writes;
        ensure(found.is_nil() && writes == 0 || found.text() == value(writes), || {
            format!("the data is {found:?}")
        })?;
        if !self.is_single() {
            let info = ask(&mut operator, "INFO raft")?.text();
            ensure(info.matches("voter=yes").count() == 3, || format!("it lacks voters: {info}"))?;
        }
        for name in NAMES {
            let (found, user) =
                (ask(&mut operator, &format!("ACL GETUSER {name}"))?, self.model.user(node, name));
            let is_equal = user.as_ref().map_or(found.is_nil(), |user| {
                !found.is_nil()
                    && found.elements()[3].elements().len() == user.passwords.len()
                    && (name == DEFAULT
                        || found.elements()[7].text() == format!("~keys-{}:*", user.keys))
                    && user.passwords.iter().all(|number| machine.log_in(name, *number).is_ok())
            });
            ensure(is_equal, || format!("{name} should be {user:?}, and is {found:?}"))?;
        }
        Ok(())
    }

    /// What the application does between two acts.
    fn work(&mut self) -> Result<(), String> {
        let node = usize::from(self.down() == Some(0));
        let mut client = self.operator(node)?;
        self.model.writes += 1;
        ask(&mut client, &format!("SET data {}", value(self.model.writes)))?;
        let mut granted = Err(String::new());
        // A restore can begin with a quarantine.
        let _ = is_true_within(TIME_LIMIT, || {
            granted = ask(&mut client, &format!("LOCK.ACQUIRE lock-{} me 100", self.token));
            granted.is_ok()
        });
        let (before, token) = (self.token, granted?.elements()[0].int());
        self.token = token;
        ensure(token > before, || format!("the token {token} follows {before}"))
    }
}
