//! Reports the panic of any thread or task. By default one only prints to standard error, which may lead nowhere,
//! and the server goes on without that task.

use parking_lot::Mutex;

/// Their number, and the last one's text.
static SEEN: Mutex<(u64, Option<String>)> = Mutex::new((0, None));

/// From now on each panic is logged and counted.
pub(super) fn watch() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        let thread = std::thread::current();
        let text = format!("thread '{}' {panic}", thread.name().unwrap_or("unnamed"))
            .replace(['\r', '\n'], " ");
        tracing::error!("{text}. Its task may have ended: restart this node, and report the bug");
        let mut seen = SEEN.lock();
        *seen = (seen.0 + 1, Some(text));
    }));
}

/// How many this process has had.
pub fn count() -> u64 {
    SEEN.lock().0
}

/// The text of the last one.
pub fn last() -> Option<String> {
    SEEN.lock().1.clone()
}
