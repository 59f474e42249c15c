//! The options for TLS, and the remedies that errors name.

use holdfast_tests::certificates::Authority;
use tokio::process::Command;

use crate::common::BOUND;

#[tokio::test]
async fn the_options_of_redis_cli_connect_and_errors_name_the_missing_one() {
    let authority = Authority::new();
    let (server, port) = authority.server(&authority.issue("server", 2100), &[]);
    std::fs::write(server.dir().join("other.pem"), Authority::new().pem).unwrap();
    for (host, options, code, remedy) in [
        ("rediss://localhost", "--cacert ca.pem --cert cert.pem --key key.pem", 0, ""),
        ("redis://localhost", "--tls --cacertdir . --cert cert.pem --key key.pem", 0, ""),
        ("redis://127.0.0.1", "--insecure --cert cert.pem --key key.pem", 0, ""),
        (
            "redis://127.0.0.1",
            "--sni localhost --cacert ca.pem --cert cert.pem --key key.pem",
            0,
            "",
        ),
        ("rediss://localhost", "--cacert other.pem", 69, "--cacert"),
        ("rediss://localhost", "--cacert ca.pem", 69, "--cert"),
        ("rediss://127.0.0.1", "--cacert ca.pem", 69, "--sni"),
        ("redis://localhost", "", 69, "rediss://"),
        ("rediss://localhost", "--cacert missing.pem", 64, "missing.pem"),
    ] {
        let mut program = Command::new(env!("CARGO_BIN_EXE_holdfast-lock"));
        program.args(["--nodes", &format!("{host}:{port}")]).args(options.split_whitespace());
        program.args(["k", "--", "true"]).current_dir(server.dir()).kill_on_drop(true);
        let output = tokio::time::timeout(BOUND, program.output()).await.expect(remedy).unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(code) && errors.contains(remedy),
            "{options}: {errors}"
        );
    }
}
