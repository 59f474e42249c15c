//! A long argument whose memory a record may take over instead of copying it.
//!
//! Arguments are borrowed, so storing a string of hundreds of megabytes would need its size twice.
//! The caller of a command can therefore offer the memory of one argument, which is shared from
//! then on. The offer never changes what is stored or when.

use std::cell::RefCell;
use std::sync::Arc;

use super::LongString;

thread_local! {
    static OFFERED: RefCell<Option<Arc<LongString>>> = const { RefCell::new(None) };
}

/// Withdraws the offer when dropped, so also if the command panics.
struct Offer;

impl Drop for Offer {
    fn drop(&mut self) {
        OFFERED.take();
    }
}

/// Runs a command one of whose arguments is exactly `bytes`, and offers their memory.
pub fn offering<T>(bytes: &Arc<LongString>, run: impl FnOnce() -> T) -> T {
    OFFERED.set(Some(Arc::clone(bytes)));
    let _offer = Offer;
    run()
}

/// The bytes to store: the offered memory if `bytes` is that, else a copy.
pub(crate) fn kept(bytes: &[u8]) -> Arc<LongString> {
    let offered = OFFERED.with_borrow(|offered| {
        offered.as_ref().filter(|offered| std::ptr::eq(&offered[..], bytes)).cloned()
    });
    offered.unwrap_or_else(|| Arc::new(bytes.to_vec().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_offered_is_shared_and_only_while_it_is() {
        let bytes = Arc::new(LongString::from(vec![7; 1000]));
        let same = |kept: &Arc<LongString>| Arc::ptr_eq(kept, &bytes);
        assert!(offering(&bytes, || same(&kept(&bytes))));
        assert!(!offering(&bytes, || same(&kept(&bytes[1..]))));
        assert!(!offering(&bytes, || same(&kept(&[7; 1000]))));
        assert!(!same(&kept(&bytes)));
        assert_eq!(*kept(&bytes), *bytes);
        let panicked = std::panic::catch_unwind(|| offering(&bytes, || panic!("a command")));
        assert!(panicked.is_err() && !same(&kept(&bytes)));
    }
}
