//! The options for TLS, which have the names of redis-cli's.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use redlock_client::{Error, Tls};

#[derive(Args, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "TLS")]
pub(crate) struct TlsOptions {
    /// Use TLS for redis:// URLs too. Each option below implies this
    #[arg(long)]
    tls: bool,

    /// Trust the authorities in this PEM file instead of the system's
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,

    /// Trust the authorities in the PEM files of this directory instead of the system's
    #[arg(long, value_name = "DIR")]
    cacertdir: Option<PathBuf>,

    /// The client's certificate, for servers that ask for one
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,

    /// The private key of --cert, unless it is in the same file
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,

    /// The name to send and to expect in certificates, instead of the URL's host
    #[arg(long, value_name = "HOST")]
    sni: Option<String>,

    /// Accept any certificate. Whoever intercepts the connection can then read the password
    #[arg(long)]
    insecure: bool,
}

impl TlsOptions {
    fn is_wanted(&self) -> bool {
        *self != Self::default()
    }

    /// Reads the files. `None` if no option was given.
    pub(crate) fn load(&self) -> Result<Option<Tls>, Error> {
        if !self.is_wanted() {
            return Ok(None);
        }
        let mut tls = if self.insecure {
            Tls::insecure_without_verification()?
        } else if self.cacert.is_some() || self.cacertdir.is_some() {
            Tls::with_ca_pem(self.authorities()?)?
        } else {
            Tls::system()?
        };
        if let Some(cert) = &self.cert {
            let key = self.key.as_ref().unwrap_or(cert);
            tls = tls.with_client_cert(read("--cert", cert)?, read("--key", key)?)?;
        }
        match &self.sni {
            Some(name) => tls.with_server_name(name).map(Some),
            None => Ok(Some(tls)),
        }
    }

    fn authorities(&self) -> Result<Vec<u8>, Error> {
        let mut texts = Vec::new();
        if let Some(file) = &self.cacert {
            texts.push(read("--cacert", file)?);
        }
        if let Some(dir) = &self.cacertdir {
            let entries = fs::read_dir(dir).map_err(|e| unreadable("--cacertdir", dir, &e))?;
            let files = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file());
            // Such a directory may also hold keys that this user must not read.
            texts.extend(files.filter_map(|file| fs::read(file).ok()));
        }
        Ok(texts.join(&b'\n'))
    }
}

fn read(option: &str, file: &Path) -> Result<Vec<u8>, Error> {
    fs::read(file).map_err(|error| unreadable(option, file, &error))
}

fn unreadable(option: &str, path: &Path, error: &io::Error) -> Error {
    Error::Config(format!("cannot read {option} {}: {error}", path.display()))
}
