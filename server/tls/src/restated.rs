//! Certificates that OpenSSL accepts from a peer and webpki does not: those of version 1, as plain
//! `openssl x509 -req` makes them, and those that may sign others, as `openssl req -x509` does.
//!
//! Such a certificate is restated: as version 3, and without its basic constraints. webpki then
//! checks everything as for any other: the chain, validity, usage and name constraints.
//!
//! Invariant: the issuer's signature is verified over the original bytes, and the restated ones
//! follow from those alone.

use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime,
};
use tokio_rustls::rustls::{CertificateError, Error, OtherError};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

/// The DER tag of a sequence.
const SEQUENCE: u8 = 0x30;
/// The DER tag of a certificate's extensions.
const EXTENSIONS: u8 = 0xa3;
/// The field of a certificate that says version 3.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];
/// How the extension `basicConstraints` begins: with the object identifier 2.5.29.19.
const BASIC_CONSTRAINTS: &[u8] = &[6, 3, 0x55, 0x1d, 0x13];

/// A certificate in the form that webpki accepts.
pub(crate) struct Restated<'a> {
    /// It has the subject and the key of the original.
    pub(crate) certificate: CertificateDer<'static>,
    /// The part that a signature covers: as restated, and as the issuer has signed it.
    signed: (Vec<u8>, &'a [u8]),
}

impl<'a> Restated<'a> {
    /// Restates a certificate. `None` if it does not need that, or is malformed.
    pub(crate) fn of(original: &'a [u8]) -> Option<Self> {
        let ([], parsed) = parse_x509_certificate(original).ok()? else { return None };
        let [signed, algorithm, signature] = elements(original)?[..] else { return None };
        let mut fields: Vec<Vec<u8>> = elements(signed)?.into_iter().map(Vec::from).collect();
        if parsed.version() == X509Version::V1 {
            fields.insert(0, VERSION_3.to_vec());
        } else if parsed.is_ca() {
            let extensions = fields.last_mut().filter(|last| last.starts_with(&[EXTENSIONS]))?;
            *extensions = without_basic_constraints(extensions)?;
        } else {
            return None;
        }
        let restated = encode(SEQUENCE, &fields.concat());
        let certificate = encode(SEQUENCE, &[&restated, algorithm, signature].concat()).into();
        Some(Self { certificate, signed: (restated, signed) })
    }

    /// Checks that the certificate is valid now for `usage`, and leads to one of `roots`.
    pub(crate) fn verify(
        &self,
        (intermediates, roots): (&[CertificateDer<'_>], &[TrustAnchor<'_>]),
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        usage: KeyUsage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let (restated, original) = (&self.signed.0[..], self.signed.1);
        let adapt = |&algorithm| OverOriginal { algorithm, restated, original };
        let adapted: Vec<OverOriginal<'_>> = algorithms.iter().map(adapt).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            adapted.iter().map(|algorithm| algorithm as _).collect();
        let certificate = EndEntityCert::try_from(&self.certificate).map_err(refusal)?;
        let path =
            certificate.verify_for_usage(&algorithms, roots, intermediates, now, usage, None, None);
        path.map(drop).map_err(refusal)
    }
}

/// The error that decides which alert the peer gets.
fn refusal(error: webpki::Error) -> Error {
    Error::InvalidCertificate(match error {
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::CertExpired { .. } => CertificateError::Expired,
        webpki::Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(std::sync::Arc::new(other))),
    })
}

/// An algorithm that verifies the signature of a restated certificate over its original.
#[derive(Debug)]
struct OverOriginal<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    restated: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = if message == self.restated { self.original } else { message };
        self.algorithm.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

fn without_basic_constraints(field: &[u8]) -> Option<Vec<u8>> {
    let [list] = elements(field)?[..] else { return None };
    let mut kept = elements(list)?;
    kept.retain(|extension| {
        !content(extension).is_some_and(|it| it.starts_with(BASIC_CONSTRAINTS))
    });
    Some(encode(EXTENSIONS, &encode(SEQUENCE, &kept.concat())))
}

/// A DER value without its tag and length.
fn content(value: &[u8]) -> Option<&[u8]> {
    Any::from_der(value).ok().map(|(_, value)| value.data)
}

/// The values inside a constructed DER value, each with its tag and length.
fn elements(value: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut found) = (content(value)?, Vec::new());
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).ok()?;
        found.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Some(found)
}

fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    /// Longer lengths are written as this mark plus the number of their bytes, then these.
    const LONG: u8 = 0x80;
    let len = content.len().to_be_bytes();
    let digits = &len[content.len().leading_zeros() as usize / 8..];
    match u8::try_from(content.len()) {
        Ok(short) if short < LONG => [&[tag, short], content].concat(),
        _ => [&[tag, LONG + digits.len() as u8], digits, content].concat(),
    }
}
