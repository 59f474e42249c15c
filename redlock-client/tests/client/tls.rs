//! `rediss://` against each server, with a certificate authority made for the test.

use std::path::Path;
use std::time::Duration;

use holdfast_tests::certificates::Authority;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use redlock_client::{Builder, Error, RedLock, Retry, Tls};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::common::LONG;
use crate::common::server::{Server, binaries};

/// The first byte of a client that speaks TLS.
const TLS_HANDSHAKE: u8 = 22;

fn client(port: u16) -> Builder {
    RedLock::builder()
        .node(format!("rediss://localhost:{port}"))
        .node_timeout(Duration::from_secs(5))
        .connect_timeout(Duration::from_secs(5))
        .retry(Retry::none())
}

/// A configuration that a program could make itself. It trusts one authority.
fn own_config(ca_pem: &str) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca_pem.as_bytes()).unwrap()).unwrap();
    #[expect(deprecated, reason = "rustls prefers aws-lc, which is much harder to build")]
    let provider = ring::default_provider();
    ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth()
}

#[tokio::test]
async fn both_sides_verify_certificates() {
    for (name, binary) in binaries() {
        verify_certificates(name, &binary).await;
    }
}

async fn verify_certificates(name: &str, binary: &Path) {
    let ca_key = KeyPair::generate().unwrap();
    let mut ca = CertificateParams::new(Vec::<String>::new()).unwrap();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_pem = ca.self_signed(&ca_key).unwrap().pem();
    let issuer = Issuer::new(ca, ca_key);
    let key = KeyPair::generate().unwrap();
    let mut certificate = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    // With the name of its issuer, OpenSSL would take it for a self-signed one.
    certificate.distinguished_name.push(DnType::CommonName, "localhost");
    let certificate = certificate.signed_by(&key, &issuer).unwrap();

    let files = tempfile::tempdir().unwrap();
    let path = |name: &str| files.path().join(name).display().to_string();
    std::fs::write(path("cert.pem"), certificate.pem()).unwrap();
    std::fs::write(path("key.pem"), key.serialize_pem()).unwrap();
    std::fs::write(path("ca.pem"), &ca_pem).unwrap();
    let tls_port = {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.local_addr().unwrap().port().to_string()
    };
    let _server = Server::start(
        binary,
        &[
            "--tls-port",
            &tls_port,
            "--tls-cert-file",
            &path("cert.pem"),
            "--tls-key-file",
            &path("key.pem"),
            "--tls-ca-cert-file",
            &path("ca.pem"),
            "--tls-auth-clients",
            "yes",
        ],
    )
    .await;
    let port = tls_port.parse().unwrap();

    let trusting = || Tls::with_ca_pem(&ca_pem).unwrap();
    let own = Tls::with_client_config(own_config(&ca_pem));
    for tls in [trusting(), own, Tls::insecure_without_verification().unwrap()] {
        let tls = tls.with_client_cert(certificate.pem(), key.serialize_pem()).unwrap();
        let redlock = client(port).tls(tls).build().unwrap();
        let acquired = redlock.lock("k", LONG).acquire().await;
        let mut guard = acquired.unwrap_or_else(|error| panic!("{name}: {error}"));
        guard.extend(LONG).await.unwrap();
        guard.release().await.unwrap();
    }

    let stranger = CertificateParams::new(Vec::<String>::new()).unwrap();
    let stranger = stranger.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
    // The server is not trusted, or it does not get the certificate that it asks for.
    for tls in [Tls::with_ca_pem(stranger).unwrap(), trusting()] {
        let redlock = client(port).tls(tls).build().unwrap();
        let error = redlock.lock("k", LONG).acquire().await.unwrap_err();
        assert!(matches!(error, Error::Unreachable { .. }), "{name}: {error}");
    }
    let other = KeyPair::generate().unwrap().serialize_pem();
    for (cert, key) in [(certificate.pem(), other), (String::new(), key.serialize_pem())] {
        assert!(matches!(trusting().with_client_cert(cert, key), Err(Error::Config(_))));
    }
}

#[tokio::test]
async fn an_authority_turns_tls_on_so_that_no_password_is_sent_in_clear() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let place = listener.local_addr().unwrap();
    for url in ["redis://:secret@HOST", "redis+sentinel://HOST/main?sentinel_pass=secret"] {
        let builder = RedLock::builder().node(url.replace("HOST", &place.to_string()));
        let redlock = builder.tls(Tls::with_ca_pem(Authority::new().pem).unwrap()).build().unwrap();
        let first_byte = async { listener.accept().await.unwrap().0.read_u8().await.unwrap() };
        let (_, first_byte) = tokio::join!(redlock.ready(), first_byte);
        assert_eq!(first_byte, TLS_HANDSHAKE, "{url}");
    }
}

#[test]
fn an_invalid_ca_is_refused() {
    assert!(matches!(Tls::with_ca_pem("not PEM"), Err(Error::Config(_))));
}
