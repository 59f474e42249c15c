//! The certificates of the machines' folders, and `--renew-certificates`, which replaces them.

use std::io::Write;
use std::path::Path;

use holdfast_config::plan::Renewal;
use holdfast_config::special::reason_of;
use holdfast_os::files;
use holdfast_tls::{Authority, Credentials};

use super::kept::{CA_CERT, CA_KEY, CLIENT_NAMES, configurations, read, shell_word};

pub(super) const SERVER_CERT: &str = "server.pem";
pub(super) const SERVER_KEY: &str = "server.key";
/// A new authority must reach every client, and an operator may renew only once a year.
const WARNING_DAYS: u64 = 400;

/// The authority of a cluster, and the names that all its certificates have.
pub(super) struct Issuer {
    pub(super) authority: Credentials,
    pub(super) client_names: Vec<String>,
}

impl Issuer {
    pub(super) fn read(out: &Path) -> Result<Self, String> {
        let names = out.join(CLIENT_NAMES);
        Ok(Self {
            authority: Credentials {
                cert: read(&out.join(CA_CERT))?,
                key: read(&out.join(CA_KEY))?,
            },
            client_names: holdfast_config::plan::parse_hosts(&read(&names)?)
                .map_err(|why| format!("{}: {why}", names.display()))?,
        })
    }

    fn open(&self, out: &Path) -> Result<Authority, String> {
        Authority::open(&self.authority).map_err(|why| {
            format!("{CA_CERT} and {CA_KEY} in {} cannot be used: {why}", out.display())
        })
    }

    /// This is no refusal, because a name or a machine may be needed before the authority can be replaced.
    pub(super) fn warn_if_expiring(&self, out: &Path) -> Result<(), String> {
        let days = self.open(out)?.days_left();
        if days < WARNING_DAYS {
            let _ = writeln!(
                std::io::stderr(),
                "WARNING the authority in {CA_CERT} expires in {days} days, and the new certificates with it. Members \
                 and clients then cannot connect. Replace the authority, as docs/operating/tls-and-users.md describes"
            );
        }
        Ok(())
    }

    pub(super) fn issue(&self, out: &Path, host: &str) -> Result<Credentials, String> {
        let own = [host, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
        self.open(out)?.issue(host, &[&own[..], &self.client_names].concat())
    }
}

/// Returns the next steps.
pub(super) fn renew(Renewal { out, client_names }: &Renewal) -> Result<String, String> {
    let hosts: Vec<String> = configurations(out)?.into_keys().collect();
    let mut issuer = Issuer::read(out)?;
    issuer.warn_if_expiring(out)?;
    issuer.client_names.retain(|name| !client_names.contains(name));
    issuer.client_names.extend_from_slice(client_names);
    let mut texts = vec![(out.join(CLIENT_NAMES), issuer.client_names.join("\n") + "\n")];
    for host in &hosts {
        let Credentials { cert, key } = issuer.issue(out, host)?;
        let folder = out.join(host);
        texts.extend([(folder.join(SERVER_CERT), cert), (folder.join(SERVER_KEY), key)]);
    }
    for (path, text) in texts {
        files::replace(&path, |file| file.write_all(text.as_bytes())).map_err(|error| {
            format!(
                "{} cannot be written: {}. Correct that, and run the command again",
                path.display(),
                reason_of(&error)
            )
        })?;
    }
    Ok(format!(
        r#"Wrote a new certificate and key into each folder. They expire with {CA_CERT}, in {days} days.
Names beside the machine's own: {names}.
Copy only these two files, as root there. The servers load them within five seconds:

    for host in {hosts}; do
        tar -C {out}/"$host" -cf - {SERVER_CERT} {SERVER_KEY} | ssh "$host" "tar -C /etc/holdfast -xf - && chown -R holdfast: /etc/holdfast"
    done
"#,
        names = if issuer.client_names.is_empty() {
            "none".into()
        } else {
            issuer.client_names.join(", ")
        },
        days = issuer.open(out)?.days_left(),
        hosts = hosts.join(" "),
        out = shell_word(out),
    ))
}
