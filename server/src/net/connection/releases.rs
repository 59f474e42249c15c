//! Recognises the last words of a lock's holder, which can undo no other write however late they arrive.
//!
//! Each of these commands names an owner or a lease, and no later acquisition has the same.

use holdfast_engine::handler::options::is;
use holdfast_resp::{Batch, Limits, Parsed, RequestParser};

const RELEASES: [&str; 2] = ["LOCK.RELEASE", "LEASE.REVOKE"];
/// A holder may have sent these before, in vain.
const RENEWALS: [&str; 2] = ["LOCK.RENEW", "LEASE.RENEW"];

/// Whether `input` ends with a release, and has only releases and renewals.
pub(super) fn only_releases(mut input: &[u8], limits: Limits) -> bool {
    let mut parser = RequestParser::new(limits);
    let mut batch = Batch::new();
    let mut is_release = false;
    while !input.is_empty() {
        let Parsed { consumed, .. } = parser.parse_one(input, &mut batch);
        if batch.is_empty() {
            return false;
        }
        let name = batch.command(0, input).next().unwrap_or_default();
        is_release = RELEASES.iter().any(|release| is(name, release));
        if !is_release && !RENEWALS.iter().any(|renewal| is(name, renewal)) {
            return false;
        }
        input = &input[consumed..];
    }
    is_release
}
