//! The signals that this program catches for its command.
//!
//! A signal that was ignored at the start, as under `nohup`, is never caught: the command would
//! then start with the default action for it.

use std::io;
use std::process::Command;

use rustix::process::Signal;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::iterator::{Handle, SignalsInfo};
use signal_hook::low_level::emulate_default_handler;
use tokio::sync::mpsc;

const ENDING: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];
/// SIGTTOU is not among them: if it were caught, a write to the terminal would repeat for ever.
pub(crate) const SUSPENDING: [Signal; 2] = [Signal::TSTP, Signal::TTIN];
/// What a terminal sends to a whole process group. SIGHUP may go to the session's leader alone.
const OF_TERMINAL: [Signal; 4] = [Signal::INT, Signal::QUIT, Signal::TSTP, Signal::TTIN];
/// Linux's `si_code` of a signal that no process has sent.
const SI_KERNEL: i32 = 0x80;

#[derive(Clone, Copy)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    /// Only Linux tells. Elsewhere it is true if a terminal may have sent the signal.
    pub(crate) is_from_terminal: bool,
}

pub(crate) struct Signals {
    handle: Handle,
    received: mpsc::UnboundedReceiver<Received>,
    has_seen_ctrl_c: bool,
}

impl Signals {
    /// Catches the signals that would end this program.
    pub(crate) fn new() -> io::Result<Self> {
        let mut caught = SignalsInfo::<WithRawSiginfo>::new(not_ignored(&ENDING))?;
        let (handle, (sender, received)) = (caught.handle(), mpsc::unbounded_channel());
        std::thread::Builder::new().spawn(move || {
            for info in &mut caught {
                let Some(signal) = Signal::from_named_raw(info.si_signo) else { continue };
                let is_from_terminal = OF_TERMINAL.contains(&signal)
                    && (info.si_code == SI_KERNEL || cfg!(not(target_os = "linux")));
                let _ = sender.send(Received { signal, is_from_terminal });
            }
        })?;
        Ok(Self { handle, received, has_seen_ctrl_c: false })
    }

    /// Also catches the signals that would suspend it.
    pub(crate) fn catch_suspending(&self) -> io::Result<()> {
        not_ignored(&SUSPENDING).try_for_each(|number| self.handle.add_signal(number))
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) -> Received {
        let received = self.received.recv().await.expect("Invariant: the thread never ends");
        self.note(received);
        received
    }

    fn note(&mut self, received: Received) {
        self.has_seen_ctrl_c |= received.is_from_terminal && received.signal == Signal::INT;
    }

    /// Ends this program by SIGINT if Ctrl-C was typed. Only then does bash end the calling script.
    pub(crate) fn die_of_ctrl_c(mut self) {
        while let Ok(received) = self.received.try_recv() {
            self.note(received);
        }
        if self.has_seen_ctrl_c && !rustix::process::getpid().is_init() {
            let _ = emulate_default_handler(Signal::INT.as_raw());
        }
    }
}

/// Suspends this program. Returns when it is continued.
pub(crate) fn suspend_self() {
    let _ = emulate_default_handler(Signal::STOP.as_raw());
}

fn not_ignored(signals: &[Signal]) -> impl Iterator<Item = i32> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    let is_ignored = move |number: i32| match mask {
        Some(mask) => mask & (1 << (number - 1)) != 0,
        // `sigaction` needs unsafe code, but a shell survives a signal that it inherits as ignored.
        None if [Signal::HUP, Signal::INT].map(Signal::as_raw).contains(&number) => {
            let probe =
                Command::new("/bin/sh").args(["-c", &format!("kill -{number} $$")]).status();
            probe.is_ok_and(|status| status.success())
        }
        None => false,
    };
    signals.iter().map(|signal| signal.as_raw()).filter(move |number| !is_ignored(*number))
}
