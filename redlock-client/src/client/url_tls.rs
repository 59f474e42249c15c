//! Loads the settings for TLS that URLs have as parameters.

use std::path::Path;

use crate::base::Error;
use crate::net::address::{Target, TlsOptions};
use crate::net::transport::Tls;

/// The settings that all URLs share; `None` if they have none.
pub(crate) fn load(targets: &[Target]) -> Result<Option<Tls>, Error> {
    let all = || targets.iter().flat_map(|target| &target.addresses).map(|address| &address.tls);
    let Some(options) = all().find(|options| **options != TlsOptions::default()) else {
        return Ok(None);
    };
    if all().any(|other| other != options) {
        return Err(Error::Config(
            "the URLs differ in their ssl_ parameters: give all of them the same".to_owned(),
        ));
    }
    let tls = match &options.authorities {
        _ if options.skips_verification => Tls::insecure_without_verification()?,
        Some(path) => Tls::with_ca_pem(read("ssl_ca_certs", path)?)?,
        None => Tls::system()?,
    };
    let Some(certificate) = &options.certificate else { return Ok(Some(tls)) };
    let key = options.key.as_ref().unwrap_or(certificate);
    tls.with_client_cert(read("ssl_certfile", certificate)?, read("ssl_keyfile", key)?).map(Some)
}

fn read(parameter: &str, path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|error| {
        Error::Config(format!("the file of the URL's {parameter} cannot be read: {error}"))
    })
}
