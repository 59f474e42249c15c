//! Nodes that die, hang, restart or lose their majority.

mod clock;
mod crowds;
mod cut_clients;
mod dates;
mod departed;
mod disaster;
mod failover;
mod frozen;
mod held;
mod outage;
mod overload;
mod start_and_end;
