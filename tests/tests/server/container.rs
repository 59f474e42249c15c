//! The entry point of the container image, with the real server behind it.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use holdfast_tests::client::Client;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, free_port};

#[test]
fn the_password_holds_however_the_server_is_started() {
    let mut container = Process::new("a container");
    // As in the image: a link to the entry point comes before the server on the PATH.
    let [first, second] = ["local", "bin"].map(|name| container.dir().join(name));
    [&first, &second].into_iter().try_for_each(fs::create_dir).unwrap();
    let script =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/packaging/docker/entrypoint");
    let entrypoint = second.join("entrypoint");
    // Another process copies it: a file that this one has open for writing cannot be executed.
    assert!(Command::new("cp").arg(script).arg(&entrypoint).status().unwrap().success());
    fs::set_permissions(&entrypoint, fs::Permissions::from_mode(0o755)).unwrap();
    symlink(&entrypoint, first.join("holdfast-server")).unwrap();
    let server = Kind::Ours.binary().unwrap().canonicalize().unwrap();
    symlink(server, second.join("holdfast-server")).unwrap();
    let path =
        format!("{}:{}:{}", first.display(), second.display(), std::env::var("PATH").unwrap());
    for start in [
        "exec entrypoint OPTIONS",
        "exec entrypoint holdfast-server OPTIONS",
        "exec entrypoint sh -c 'exec holdfast-server OPTIONS'",
        "echo 'hz 20' >more; exec holdfast-server - OPTIONS <more",
    ] {
        let port = free_port();
        let line = start.replace("OPTIONS", &format!("--bind 127.0.0.1 --port {port}"));
        let mut command = Command::new("sh");
        command.args(["-c", &line]).current_dir(container.dir());
        container.spawn(command.env("PATH", &path).env("HOLDFAST_PASSWORD", "sesame"));
        container.wait_logged("Ready to accept connections");
        let mut client = Client::connect(([127, 0, 0, 1], port).into()).unwrap();
        assert!(client.line("PING").is_error("NOAUTH"), "{start}");
        assert!(client.line("AUTH sesame").is_ok(), "{start}");
        assert_eq!(client.info("server", "hz") == "20", start.contains("hz"), "{start}");
    }
}
