//! What to do if the server cannot listen on an address.

use std::io;

/// The reason why an address cannot be listened on, with a remedy. `option` is the one that chooses
/// the port.
#[must_use]
pub fn advice(error: &io::Error, option: &str) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!("another program listens there. Stop it, or choose another port with {option}")
        }
        io::ErrorKind::AddrNotAvailable => {
            "this machine does not have that address. Correct 'bind', or put '-' before an address that \
             may be missing"
                .to_owned()
        }
        io::ErrorKind::PermissionDenied => format!(
            "only root may use that port. Choose one above 1023 with {option}, or grant \
             CAP_NET_BIND_SERVICE"
        ),
        _ => error.to_string(),
    }
}
