//! The certificate authority of a new cluster, and the certificates that it signs for its machines.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData,
};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use x509_parser::parse_x509_certificate;

use crate::certificate::{common_name, expires_unix_s};

const DAY: Duration = Duration::from_secs(86_400);
/// Nothing renews these certificates by itself, and members with expired ones cannot reach one another.
const VALID_DAYS: u32 = 3650;
/// X.509's limit. Clients read the alternative names instead.
const COMMON_NAME_LEN_MAX: usize = 64;

/// A certificate and its private key, both as PEM.
pub struct Credentials {
    /// The certificate.
    pub cert: String,
    /// Its key.
    pub key: String,
}

/// Signs certificates. Its errors are texts for the operator.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    expires: SystemTime,
}

fn failed(error: rcgen::Error) -> String {
    format!("no certificate can be made: {error}")
}

fn params(name: &str, hosts: &[String], expires: SystemTime) -> Result<CertificateParams, String> {
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    let name: String = name.chars().take(COMMON_NAME_LEN_MAX).collect();
    params.distinguished_name.push(DnType::CommonName, name);
    // The machines' clocks may be behind this one's.
    params.not_before = (SystemTime::now() - DAY).into();
    params.not_after = expires.into();
    Ok(params)
}

impl Authority {
    /// Creates the files of a new authority.
    ///
    /// # Errors
    /// If the system gives no randomness.
    pub fn create(name: &str) -> Result<Credentials, String> {
        let key = KeyPair::generate().map_err(failed)?;
        let mut params = params(name, &[], SystemTime::now() + DAY * VALID_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key).map_err(failed)?;
        Ok(Credentials { cert: cert.pem(), key: key.serialize_pem() })
    }

    /// Reads what [`Authority::create`] has made.
    ///
    /// # Errors
    /// If it is something else, or has expired.
    pub fn open(files: &Credentials) -> Result<Self, String> {
        const FOREIGN: &str =
            "they are not the certificate and the key of one authority that Holdfast has made";
        let key = KeyPair::from_pem(&files.key).map_err(|_| FOREIGN)?;
        let der = CertificateDer::from_pem_slice(files.cert.as_bytes()).map_err(|_| FOREIGN)?;
        let (_, cert) = parse_x509_certificate(&der).map_err(|_| FOREIGN)?;
        if cert.public_key().raw != key.subject_public_key_info()
            || cert.subject().iter().count() != 1
        {
            return Err(FOREIGN.to_owned());
        }
        if !cert.validity().is_valid() {
            return Err("the authority has expired, or this machine's clock is wrong".to_owned());
        }
        let (name, expires_s) = common_name(&der).zip(expires_unix_s(&der)).ok_or(FOREIGN)?;
        let expires = SystemTime::UNIX_EPOCH + Duration::from_secs(expires_s.unsigned_abs());
        Ok(Self { issuer: Issuer::new(params(&name, &[], expires)?, key), expires })
    }

    /// The whole days until it expires.
    #[must_use]
    pub fn days_left(&self) -> u64 {
        self.expires.duration_since(SystemTime::now()).unwrap_or_default().as_secs() / DAY.as_secs()
    }

    /// A certificate for both directions between members, which clients accept under each of `hosts`.
    /// It expires with the authority, so that watching it is enough.
    ///
    /// # Errors
    /// If a host is no name or address.
    pub fn issue(&self, name: &str, hosts: &[String]) -> Result<Credentials, String> {
        let key = KeyPair::generate().map_err(failed)?;
        let mut params = params(name, hosts, self.expires)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        // Strict verifiers, such as that of Python 3.13, demand the identifiers of both keys.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        let cert = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(Credentials { cert: cert.pem(), key: key.serialize_pem() })
    }
}
