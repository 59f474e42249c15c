//! Black-box checks of a Redis-protocol server, over sockets.
//!
//! The tests under `tests/tests/` start a [`server`] (`holdfast-server` or Debian's `redis-server`,
//! the oracle) or a [`cluster`], speak to it through a small blocking [`client`], and [`wait`] for
//! states. The corpus under `tests/transcripts/` has a format of its own: [`transcript`]. Nothing
//! here links the server: it is a process behind a port. The tests of `redlock-client` also use
//! [`server`] under Wine.
//!
//! Read next: `docs/internals/testing.md`.

pub mod appends;
pub mod certificates;
pub mod client;
#[cfg(unix)]
pub mod clock_rate;
#[cfg(unix)]
pub mod cluster;
#[cfg(unix)]
pub mod dates;
pub mod feeds;
#[cfg(unix)]
pub mod firewall;
#[cfg(unix)]
pub mod followers;
pub mod grammar;
#[cfg(unix)]
pub mod groups;
pub mod load;
pub mod mock_source;
pub mod modes;
pub mod neighbour;
#[cfg(unix)]
pub mod netns;
#[cfg(unix)]
pub mod no_tcp_info;
#[cfg(unix)]
pub mod no_threads;
#[cfg(unix)]
pub mod power;
pub mod preload;
pub mod process;
pub mod program;
#[cfg(unix)]
pub mod progress;
pub mod random;
#[cfg(unix)]
pub mod rig;
pub mod samples;
pub mod server;
pub mod slow_disk;
pub mod slow_names;
pub mod transcript;
pub mod wait;
#[cfg(unix)]
pub mod wall_clock;
pub mod wire;

pub use holdfast_skip as skip;
