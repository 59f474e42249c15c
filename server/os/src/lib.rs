//! Durable files, and what only Linux offers, with a fallback for other Unix systems such as macOS.
//!
//! `linux` and `portable` have the same functions. A fallback never invents a figure: what it cannot
//! find out is `None`. No other package of the server may use an interface of Linux alone.

mod cpu;
pub mod durations;
pub mod files;
mod followed;
#[cfg(target_os = "linux")]
mod linux;
pub mod pacing;
#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", allow(unreachable_pub))]
mod portable;
pub mod reclaim;
mod tcp;

pub use cpu::{Cpu, CpuTimes};
pub use followed::FollowedDir;
#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(not(target_os = "linux"))]
pub use portable::*;
pub use tcp::{Delivery, Keepalive, Silence};

/// The name of this machine.
#[must_use]
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::{linux, portable};

    #[test]
    fn linux_reports_what_the_fallback_leaves_open() {
        assert!(linux::total_memory() > Some(0) && portable::total_memory().is_none());
        assert!(linux::resident_memory() > Some(0) && portable::resident_memory().is_none());
        assert!(linux::cpu_times().is_some() && portable::cpu_times().is_none());
        assert!(linux::boot_id().is_some() && portable::boot_id().is_none());
        assert_eq!(portable::tcp_unacknowledged_len(0), None);
        assert_eq!(portable::memory_limit(), None);
        assert!(portable::replace_arguments(b"", Vec::new()).is_err());
        assert!(portable::disable_huge_pages(true).is_ok());
        let file = std::fs::File::open("/dev/null").expect("a file");
        assert!(
            linux::path_of(&file) == Some("/dev/null".into()) && portable::path_of(&file).is_none()
        );
        portable::drop_cached_pages(&file);
        portable::overwrite_in_place(&file);
        assert!(!portable::is_open_only_here(&file) && portable::clear_file(&file, 0..1).is_err());
        let here = std::path::Path::new(".");
        assert!(
            !portable::is_open_for_writing(here) && portable::programs_in(here, &[]).is_empty()
        );
    }

    #[test]
    fn linux_tells_the_silence_of_a_connection_and_sets_its_probes() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("an address");
        let stream = std::net::TcpStream::connect(addr).expect("a connection");
        let socket = std::os::fd::AsRawFd::as_raw_fd(&stream);
        assert_eq!(linux::tcp_silence(socket).map(|silence| silence.unanswered), Some(0));
        assert!(linux::tcp_silence(-1).is_none() && portable::tcp_silence(socket).is_none());
        assert!(
            linux::tcp_input_age(socket).is_some() && portable::tcp_input_age(socket).is_none()
        );
        let most = super::Keepalive { idle_s: 1, interval_s: 1, count: 127 };
        assert!(linux::set_keepalive(socket, most).is_ok());
        assert!(linux::set_keepalive(socket, super::Keepalive { count: 128, ..most }).is_err());
        assert!(portable::set_keepalive(socket, most).is_err());
    }

    #[test]
    fn bytes_that_a_receiver_does_not_read_do_not_wait_for_the_network() {
        use std::io::Write as _;
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("an address");
        let mut stream = std::net::TcpStream::connect(addr).expect("a connection");
        let socket = std::os::fd::AsRawFd::as_raw_fd(&stream);
        stream.set_nonblocking(true).expect("a socket");
        while stream.write(&[0; 1 << 16]).is_ok() {}
        let began = std::time::Instant::now();
        while linux::tcp_delivery(socket).expect("a socket").is_waiting {
            assert!(began.elapsed().as_secs() < 20, "the window has not closed");
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        assert!(linux::tcp_unacknowledged_len(socket) > Some(0));
        assert!(linux::tcp_delivery(socket).expect("a socket").acknowledged_len > 1);
        assert!(linux::tcp_delivery(-1).is_none() && portable::tcp_delivery(socket).is_none());
    }

    #[test]
    fn the_fallback_has_a_clock_processors_and_socket_paths() {
        let earlier = portable::boot_time_ns();
        assert!(earlier > 0 && earlier <= portable::boot_time_ns());
        assert!((1..=linux::processors()).contains(&portable::processors()));
        assert!(portable::socket_address("/run/notify").is_ok());
        assert!(portable::socket_address("@notify").is_err());
        assert!(linux::socket_address("@notify").is_ok_and(|it| it.as_pathname().is_none()));
    }
}
