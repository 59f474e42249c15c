//! Messages between members: malformed ones are refused, and what was read is written back alike.

use bytes::Bytes;
use holdfast_cluster::protocol::message::{Request, Response};

/// The first byte chooses between a request and a response.
pub fn run(data: &[u8]) {
    let Some((choice, body)) = data.split_first() else { return };
    let again = |body: &[u8]| -> Option<Vec<u8>> {
        let mut out = Vec::new();
        if choice % 2 == 0 {
            Request::read(&Bytes::copy_from_slice(body)).ok()?.put(&mut out);
        } else {
            Response::read(body).ok()?.put(&mut out);
        }
        Some(out)
    };
    if let Some(written) = again(body) {
        assert_eq!(again(&written).as_ref(), Some(&written), "read again");
    }
}
