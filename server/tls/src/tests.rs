//! Which files are accepted, and what an operator reads about the others.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

use super::*;

/// A directory that is deleted at the end, with a certificate authority `ca.pem` in it.
struct Files {
    dir: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Files {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(dir.path().join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        Self { dir, issuer: Issuer::new(params, key) }
    }

    /// Writes `NAME.pem` and `NAME.key`. The certificate's common name is `name`.
    fn issue(&self, name: &str) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(2040, 1, 1);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.dir.path().join(format!("{name}.pem")), certificate.pem()).unwrap();
        fs::write(self.dir.path().join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    fn options(&self, cert: &str, key: &str) -> Options {
        Options {
            cert: self.dir.path().join(cert),
            key: self.dir.path().join(key),
            ca_file: self.dir.path().join("ca.pem"),
            ..Options::default()
        }
    }
}

#[track_caller]
fn refused(options: &Options, why: &str) {
    let error = Loaded::read(options).err().unwrap();
    assert!(error.contains(why), "{error}");
}

#[test]
fn a_pair_is_read_and_its_replacement_is_noticed() {
    let files = Files::new();
    files.issue("a");
    let options = files.options("a.pem", "a.key");
    let loaded = Loaded::read(&options).unwrap();
    assert_eq!(loaded.expires_unix_s, 2_208_988_800);
    assert!(loaded.client.is_some() && loaded.members.is_some());
    assert!(!loaded.is_outdated(&options));
    fs::write(&options.key, "another length").unwrap();
    assert!(loaded.is_outdated(&options));
}

#[test]
fn what_cannot_be_used_is_named() {
    let files = Files::new();
    files.issue("a");
    files.issue("b");
    let good = files.options("a.pem", "a.key");
    refused(&files.options("a.pem", "b.key"), "does not belong to the certificate");
    refused(&files.options("a.pem", "nosuch"), "nosuch cannot be used");
    refused(&files.options("a.key", "a.key"), "there is no certificate in it");
    refused(&files.options("a.pem", "a.pem"), "there is no private key in it");
    let kind = "ENCRYPTED PRIVATE KEY";
    let encrypted = format!("-----BEGIN {kind}-----\nAAAA\n-----END {kind}-----\n");
    fs::write(files.dir.path().join("secret.key"), encrypted).unwrap();
    refused(&files.options("a.pem", "secret.key"), "the key is encrypted");
    refused(&Options { ca_file: PathBuf::new(), ..good.clone() }, "Either tls-ca-cert-file or");
    refused(&Options { protocols: "TLSv1.1".into(), ..good.clone() }, "'TLSv1.1' is not supported");
    refused(&Options { ciphersuites: "NULL".into(), ..good }, "TLS_AES_256_GCM_SHA384");
}

#[test]
fn versions_and_suites_can_be_limited() {
    let files = Files::new();
    files.issue("a");
    let good = files.options("a.pem", "a.key");
    let suites = "TLS_CHACHA20_POLY1305_SHA256:TLS_AES_128_GCM_SHA256";
    for (protocols, ciphersuites) in [("TLSv1.3", suites), ("tlsv1.2 TLSv1.3", "")] {
        let options = Options {
            protocols: protocols.to_owned(),
            ciphersuites: ciphersuites.to_owned(),
            ..good.clone()
        };
        assert!(Loaded::read(&options).is_ok(), "{protocols} {ciphersuites}");
    }
}

#[test]
fn common_names_are_found() {
    use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
    let files = Files::new();
    files.issue("alice");
    let read = |path: &Path| CertificateDer::from_pem_file(path).unwrap();
    assert_eq!(common_name(&read(&files.dir.path().join("alice.pem"))).as_deref(), Some("alice"));
    assert_eq!(common_name(b"not DER"), None);
}

#[tokio::test]
async fn a_client_gets_the_curve_that_it_prefers_in_one_round_trip() {
    use tokio_rustls::rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
    use tokio_rustls::rustls::{ClientConfig, HandshakeKind};
    let files = Files::new();
    files.issue("a");
    let options = Options { clients: ClientCertificates::No, ..files.options("a.pem", "a.key") };
    let loaded = Loaded::read(&options).unwrap();
    for groups in [&[X25519, SECP384R1][..], &[SECP256R1, SECP384R1, X25519], &[SECP384R1]] {
        let mut provider = load::provider("").unwrap();
        provider.kx_groups = groups.to_vec();
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(load::authorities(&options).unwrap())
            .with_no_client_auth();
        let (near, far) = tokio::io::duplex(1 << 16);
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let connecting = connector.connect("localhost".try_into().unwrap(), near);
        let (client, _server) = tokio::try_join!(connecting, loaded.server.accept(far)).unwrap();
        let client = client.get_ref().1;
        assert_eq!(client.negotiated_key_exchange_group().unwrap().name(), groups[0].name());
        assert_eq!(client.handshake_kind(), Some(HandshakeKind::Full));
    }
}
