//! Blocked clients on any node.
