//! Bounds, reasons and words that rows of several themes share.

use crate::directive::Words;

pub(super) const INT: i128 = i32::MAX as i128;
pub(super) const UINT: i128 = u32::MAX as i128;
pub(super) const LONG: i128 = i64::MAX as i128;
pub(super) const ULONG: i128 = u64::MAX as i128;
pub(super) const PORT: i128 = 65_535;
pub(super) const MEGABYTE: i128 = 1 << 20;

pub(super) const NO_REPLICAS: &str = "replication from and to Redis does not need it here";
pub(super) const NO_CRASH_LOG: &str = "a panic writes its own report to the log";

pub(super) const TLS_MODES: Words = &[("no", 0), ("yes", 1), ("optional", 2)];
