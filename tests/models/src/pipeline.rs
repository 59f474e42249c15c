//! Batches in flight over an election.
