//! Commands, scripts and replies, and the subject for which they are sent. Start at [`command`].
//!
//! Nothing here may do I/O.

pub(crate) mod by_key;
mod cause;
mod claim;
mod codec;
mod command;
mod line;
mod memory;
mod replies;
pub(crate) mod script;
mod subject;
mod tracker;
mod verb;
pub(crate) mod votes;

pub(crate) use cause::Cause;
pub(crate) use claim::{Claim, Mode, check_description};
pub(crate) use codec::{Reply, decode, encode};
pub(crate) use command::{Answer, Dialect, Outcome, Outcomes, Request, vote};
pub(crate) use line::{CHANNEL, Line, Notice};
pub(crate) use memory::Memory;
pub(crate) use replies::{
    Sighting, field, granted, is_not_here, is_not_master, quarantine, refusal, sightings,
};
pub(crate) use script::Form;
pub(crate) use subject::{Arrivals, Subject};
pub(crate) use tracker::Tracker;
pub(crate) use verb::{Across, Verb, write_acquire_one, write_release_one};
pub(crate) use votes::Attempts;
