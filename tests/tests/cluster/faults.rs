//! Nodes that die, hang, restart or lose their majority.

mod clock;
mod disaster;
mod failover;
mod held;
mod outage;
mod overload;
mod start_and_end;
