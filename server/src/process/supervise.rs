//! Notifies systemd (`Type=notify`), and writes a file with the process id.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;

use holdfast_config::settings::{Settings, Supervisor, path};

/// Sends `state` (`READY=1`, `STOPPING=1`, `STATUS=…`) to the service manager if `supervised` says
/// so. If there is no manager, or it cannot be reached, this is only logged.
pub fn notify(settings: &Settings, state: &str) {
    let path = std::env::var("NOTIFY_SOCKET").ok();
    let path = match (settings.supervised(), path) {
        (Supervisor::None, _) | (Supervisor::Auto, None) => return,
        (Supervisor::Upstart, _) => {
            tracing::warn!("'supervised upstart' is not supported: no notification is sent");
            return;
        }
        (Supervisor::Systemd, None) => {
            tracing::warn!("systemd supervision requested, but NOTIFY_SOCKET was not found");
            return;
        }
        (Supervisor::Systemd | Supervisor::Auto, Some(path)) => path,
    };
    if let Err(error) = send(&path, state) {
        tracing::warn!("systemd could not be told '{state}': {error}");
    }
}

/// The service manager that is notified, by its name in INFO.
#[must_use]
pub fn manager(settings: &Settings) -> &'static str {
    match settings.supervised() {
        Supervisor::Systemd | Supervisor::Auto if std::env::var_os("NOTIFY_SOCKET").is_some() => {
            "systemd"
        }
        _ => "no",
    }
}

fn send(path: &str, state: &str) -> io::Result<()> {
    let address = holdfast_os::socket_address(path)?;
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

/// The file named by `pidfile`. It is removed when this value is dropped.
#[derive(Debug)]
pub struct PidFile(Option<PathBuf>);

impl PidFile {
    /// Writes the process id to the file that `pidfile` names, if it names one. If that fails, this
    /// is only logged, as in Redis.
    #[must_use]
    pub fn create(settings: &Settings) -> Self {
        let file = settings.pidfile();
        if file.is_empty() {
            return Self(None);
        }
        let path = path(&file);
        match std::fs::write(&path, format!("{}\n", std::process::id())) {
            // Absolute, because the working directory may change.
            Ok(()) => Self(Some(std::path::absolute(&path).unwrap_or(path))),
            Err(error) => {
                tracing::warn!("Failed to write PID file {}: {error}", path.display());
                Self(None)
            }
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            // It does not matter if the file is gone already.
            let _ = std::fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_config::{Config, Request};

    #[test]
    #[cfg(target_os = "linux")]
    fn the_manager_hears_what_is_said() {
        let name = format!("holdfast-notify-{}", std::process::id());
        let address = holdfast_os::socket_address(&format!("@{name}")).expect("a name");
        let manager = UnixDatagram::bind_addr(&address).expect("free");
        send(&format!("@{name}"), "READY=1").expect("heard");
        let mut heard = [0; 64];
        let len = manager.recv(&mut heard).expect("sent");
        assert_eq!(&heard[..len], b"READY=1");
        assert!(send("/no/such/socket", "READY=1").is_err());
    }

    #[test]
    fn the_pid_file_is_there_while_it_is_held() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("pid");
        let text = path.to_str().expect("utf-8");
        let config = match Config::from_args(["x", "--pidfile", text]) {
            Ok(Request::Serve(config)) => config,
            other => panic!("{other:?}"),
        };
        let held = PidFile::create(config.settings());
        let content = std::fs::read_to_string(&path).expect("written");
        assert_eq!(content, format!("{}\n", std::process::id()));
        drop(held);
        assert!(!path.exists());
        drop(PidFile::create(Config::default().settings()));
    }
}
