//! Continuous backups in each released format.

use holdfast_tests::program::{restored, run, succeeded};

/// Each has a snapshot, and then records. Those of the cluster include a split.
#[test]
fn backups_of_format_1_are_restored() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/releases/backup-1");
    for (name, key) in [
        ("server", String::new()),
        ("groups", String::new()),
        ("encrypted", format!("{dir}/key.txt")),
    ] {
        let server = restored(&[&format!("file://{dir}/{name}"), "--backup-key-file", &key]);
        let mut client = server.client();
        assert_eq!(client.line("MGET first a b c").texts(), ["0", "1", "2", "3"], "{name}");
        assert_eq!(
            [client.line("LRANGE x 0 -1").texts(), client.line("LRANGE f 0 -1").texts()],
            [["2"], ["1"]]
        );
        assert_eq!(client.line("CONFIG GET hash-max-listpack-entries").texts()[1], "7");
        assert!(client.line("AUTH alice wonder").is_ok());
    }
}

/// Each has a flush, and a retired branch of a drill. The server has restarted, which closed its first chain.
#[test]
fn backups_of_format_2_are_restored() {
    for name in ["server", "groups"] {
        let url = format!("file://{}/releases/backup-2/{name}", env!("CARGO_MANIFEST_DIR"));
        let list = succeeded(&run(&["--list-backups", &url]));
        let flush = list.lines().find(|line| line.contains("FLUSHDB of database 0")).unwrap();
        let before = ["--until", flush.rsplit(' ').next().unwrap()];
        for (args, value) in
            [(&[][..], "production"), (&["--branch", "2"], "drill"), (&before, "first")]
        {
            let server = restored(&[&[&*url], args].concat());
            assert_eq!(server.client().line("MGET a b").texts(), [value; 2], "{name}");
        }
    }
}
