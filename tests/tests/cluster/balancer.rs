//! How a load balancer finds the leader.
