//! Returns the target to its earlier state if the copy never began.
//!
//! Invariant: a target whose data may have been replaced stays a replica. Otherwise both sides would take writes.

use super::error::MigrationError::{self, Stopped};
use super::info::Info;
use super::remote::Remote;
use crate::node::source::Address;

pub(super) struct Undo {
    before: Info,
    /// The names and earlier values of the settings that were changed.
    settings: Vec<(&'static str, String)>,
}

impl Undo {
    pub(super) fn new(target: &mut Remote) -> Result<Self, MigrationError> {
        Ok(Self { before: target.info()?, settings: Vec::new() })
    }

    /// Changes a setting of the target, and remembers its value.
    pub(super) fn set(
        &mut self,
        target: &mut Remote,
        name: &'static str,
        value: &str,
    ) -> Result<(), MigrationError> {
        let earlier = target.setting(name)?;
        target.order(&["CONFIG", "SET", name, value])?;
        self.settings.extend(earlier.map(|value| (name, value)));
        Ok(())
    }

    /// Restores the target, and adds its state to `cause`.
    pub(super) fn run(self, target: &mut Remote, cause: &MigrationError) -> MigrationError {
        let state = match self.restore(target) {
            Ok(()) if self.before.master().is_some() => {
                format!(
                    "{target} is a read-only replica, as it was before. REPLICAOF NO ONE ends that"
                )
            }
            Ok(()) => format!("The copy never began, and {target} is as it was before"),
            Err(error) => format!(
                "{error}, so it may still be a read-only replica. Run the command again, or end that with REPLICAOF NO ONE"
            ),
        };
        Stopped(format!("{cause}. Nothing was promoted. {state}"))
    }

    fn restore(&self, target: &mut Remote) -> Result<(), MigrationError> {
        *target = target.reopen()?;
        // The read comes first, so that INFO shows a load that ends in between.
        let is_partial = target.ask(&["DBSIZE"])?.text().starts_with("LOADING");
        let now = target.info()?;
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
        self.settings
            .iter()
            .try_for_each(|(name, value)| target.order(&["CONFIG", "SET", name, value]))
    }
}
