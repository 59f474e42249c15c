//! Returns the target to its earlier state if the copy never began.
//!
//! Invariant: a target whose data may have been replaced stays a replica. Otherwise both sides would take writes.
//! Invariant: a target whose role somebody else has changed is left alone, because it may have taken writes since.

use crate::node::source::Address;
use crate::tools::remote::Remote;
use crate::tools::remote::error::RemoteError::{self, Stopped};
use crate::tools::remote::info::Info;

pub(super) struct Undo {
    before: Info,
    source: Address,
    /// Whether the target has agreed to replicate the source.
    has_followed: bool,
    /// The names and earlier values of the settings that were changed.
    settings: Vec<(&'static str, String)>,
}

impl Undo {
    pub(super) fn new(source: &Remote, target: &mut Remote) -> Result<Self, RemoteError> {
        let source = source.endpoint().address.clone();
        Ok(Self { before: target.info()?, source, has_followed: false, settings: Vec::new() })
    }

    /// Makes the target a replica of the source.
    pub(super) fn replicate(&mut self, target: &mut Remote) -> Result<(), RemoteError> {
        target.order(&["REPLICAOF", &self.source.host, &self.source.port.to_string()])?;
        self.has_followed = true;
        Ok(())
    }

    fn was_changed_by_others(&self, now: &Info) -> bool {
        now.master().as_ref() != Some(&self.source)
            && (self.has_followed || now.master() != self.before.master())
    }

    /// Changes a setting of the target, and remembers its value.
    pub(super) fn set(
        &mut self,
        target: &mut Remote,
        name: &'static str,
        value: &str,
    ) -> Result<(), RemoteError> {
        let earlier = target.setting(name)?;
        target.order(&["CONFIG", "SET", name, value])?;
        self.settings.extend(earlier.map(|value| (name, value)));
        Ok(())
    }

    /// Restores the target, and adds its state to `cause`.
    pub(super) fn run(self, target: &mut Remote, cause: &RemoteError) -> RemoteError {
        let state = self.restore(target).unwrap_or_else(|error| {
            format!(
                "{error}, so it may still be a read-only replica. Run the command again, or end that with REPLICAOF NO ONE"
            )
        });
        Stopped(format!("{cause}. Nothing was promoted. {state}"))
    }

    /// Returns the state of the target, as a text for the operator.
    fn restore(&self, target: &mut Remote) -> Result<String, RemoteError> {
        *target = target.reopen()?;
        // The read comes first, so that INFO shows a load that ends in between.
        let is_partial = target.ask(&["DBSIZE"])?.text().starts_with("LOADING");
        let now = target.info()?;
        if self.was_changed_by_others(&now) {
            return Ok(format!(
                "Somebody else, or a restart, has ended the replication, so {target} is left as it is. Check its \
                 data, which may be erased or incomplete"
            ));
        }
        let history = now.id("master_replid");
        let has_new_history = history.is_some() && history != self.before.id("master_replid");
        // Redis erases its data before it finds out that it cannot load a snapshot.
        let was_erased = !now.is_holdfast() && now.keys() == 0 && self.before.keys() > 0;
        // A snapshot that is under way may replace the data at any moment.
        let is_loading = is_partial || now.is_receiving_snapshot();
        if now.master().is_some() && (has_new_history || was_erased || is_loading) {
            return Err(Stopped(format!("{target} has begun to load the data")));
        }
        match self.before.master() {
            master if master == now.master() => {}
            Some(Address { host, port }) => {
                target.order(&["REPLICAOF", &host, &port.to_string()])?
            }
            None => target.order(&["REPLICAOF", "NO", "ONE"])?,
        }
        for (name, value) in &self.settings {
            target.order(&["CONFIG", "SET", name, value])?;
        }
        Ok(match self.before.master() {
            Some(_) => format!(
                "{target} is a read-only replica, as it was before. REPLICAOF NO ONE ends that"
            ),
            None => format!("The copy never began, and {target} is as it was before"),
        })
    }
}
