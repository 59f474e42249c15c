//! What the server reads in certificates: their names, the end of their validity, and the
//! type of their key.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::public_key::PublicKey;

/// The sizes of RSA keys that this server can sign with.
pub(crate) const OWN_RSA_BITS: RangeInclusive<usize> = 2048..=4096;
/// The sizes of RSA keys whose signatures it can verify.
pub(crate) const PEER_RSA_BITS: RangeInclusive<usize> = 2048..=8192;

/// The object identifier of keys on elliptic curves, whose parameter names the curve.
const ELLIPTIC_CURVE: &str = "1.2.840.10045.2.1";
/// The object identifier of RSA keys.
const RSA: &str = "1.2.840.113549.1.1.1";
/// P-256, P-384 and Ed25519.
const SUPPORTED: [&str; 3] = ["1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.101.112"];
/// The names of common types of keys that are not supported.
const UNSUPPORTED: [(&str, &str); 8] = [
    ("1.3.132.0.35", "ECDSA P-521"),
    ("1.3.132.0.33", "ECDSA P-224"),
    ("1.3.132.0.10", "ECDSA secp256k1"),
    ("1.3.36.3.3.2.8.1.1.7", "ECDSA brainpoolP256r1"),
    ("1.3.101.113", "Ed448"),
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    (ELLIPTIC_CURVE, "ECDSA with explicit parameters"),
];

/// The common name (CN) of a certificate's subject. `None` if it has none, or is not a certificate.
#[must_use]
pub fn common_name(der: &[u8]) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let name = certificate.subject().iter_common_name().next()?;
    name.as_str().ok().map(str::to_owned)
}

/// The host names, in lower case, and the addresses under which clients accept a certificate.
pub(crate) fn alternative_names(der: &[u8]) -> Vec<String> {
    let Ok((_, certificate)) = parse_x509_certificate(der) else { return Vec::new() };
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return Vec::new() };
    let text = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    };
    extension.value.general_names.iter().filter_map(text).collect()
}

/// Those of `wanted` under which clients refuse a certificate that has `names`.
#[must_use]
pub fn uncovered_names(wanted: &[String], names: &[String]) -> Vec<String> {
    let is_covered = |name: &String| {
        let wildcard = name.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        names.contains(name) || wildcard.is_some_and(|wildcard| names.contains(&wildcard))
    };
    wanted.iter().filter(|name| !is_covered(name)).cloned().collect()
}

/// When a certificate expires, in Unix seconds.
pub(crate) fn expires_unix_s(der: &[u8]) -> Option<i64> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    Some(certificate.validity().not_after.timestamp())
}

/// Says that the key of a certificate is not supported, and what to do. `None` if it is supported,
/// or if this is not a certificate.
pub(crate) fn unsupported_key(der: &[u8], rsa_bits: &RangeInclusive<usize>) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let key = certificate.public_key();
    let mut id = key.algorithm.algorithm.to_id_string();
    if id == ELLIPTIC_CURVE
        && let Some(Ok(curve)) = key.algorithm.parameters.as_ref().map(|it| it.as_oid())
    {
        id = curve.to_id_string();
    }
    let name = match key.parsed() {
        Ok(PublicKey::RSA(rsa)) if id == RSA => {
            let bits = rsa.modulus.iter().skip_while(|byte| **byte == 0).count() * 8;
            (!rsa_bits.contains(&bits)).then(|| format!("RSA with {bits} bits"))?
        }
        _ if SUPPORTED.contains(&id.as_str()) => return None,
        _ => match UNSUPPORTED.iter().find(|(known, _)| *known == id) {
            Some((_, name)) => (*name).to_owned(),
            None => format!("the type {id}"),
        },
    };
    Some(format!(
        "its key is {name}, and only RSA with {} to {} bits, ECDSA P-256 and P-384, and Ed25519 are \
         supported. Make a key with 'openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 \
         -out NEWFILE', and a certificate for it",
        rsa_bits.start(),
        rsa_bits.end()
    ))
}
