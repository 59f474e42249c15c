//! Connections with several batches in flight.
