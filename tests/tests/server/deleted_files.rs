//! A single server whose files are deleted or renamed while it runs.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until};

const JOURNAL: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];
const RDB: [&str; 2] = ["--save", "3600 1"];

/// A server whose `dir` does not hold its log.
struct Subject {
    server: Server,
    args: Vec<String>,
    parent: Process,
}

impl Subject {
    /// It has a key and a lock in its files.
    fn start(mode: &[&str]) -> Self {
        let parent = Process::new("the parent directory");
        let data = parent.dir().join("data");
        fs::create_dir(&data).unwrap();
        let args = [mode, &["--dir", data.to_str().unwrap()]].concat();
        let server = Server::start(Kind::Ours, &args);
        for line in ["INCR n", "LOCK.ACQUIRE lock owner 1", "SAVE"] {
            assert!(!server.client().line(line).is_any_error());
        }
        Self { server, args: args.into_iter().map(str::to_owned).collect(), parent }
    }

    fn data(&self) -> PathBuf {
        self.parent.dir().join("data")
    }

    fn shell(&self, line: &str) {
        let status = Command::new("sh").args(["-ec", line]).current_dir(self.parent.dir()).status();
        assert!(status.unwrap().success(), "{line}");
    }

    fn increment(&self) -> i64 {
        self.server.client().line("INCR n").int()
    }

    fn start_again(&mut self) {
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        self.server.start_again(&args).unwrap();
    }
}

#[test]
fn a_rewrite_makes_a_whole_new_journal() {
    let deletions = [
        "rm -r data",
        "rm -r data/*",
        "find data -type f -delete",
        "rm data/*/*.log",
        "mv data/appendonlydir trash",
    ];
    let subjects = deletions.map(|deletion| {
        let subject = Subject::start(&JOURNAL);
        subject.shell(deletion);
        subject
    });
    for subject in &subjects {
        subject.server.wait_logged("Run BGREWRITEAOF");
        assert_eq!(subject.increment(), 2);
        assert!(!subject.server.client().line("BGREWRITEAOF").is_any_error());
    }
    for mut subject in subjects {
        subject.server.wait_logged("complete again");
        wait_until("the bounds of locks are back", || {
            subject.data().join("holdfast-locks").exists()
        });
        assert_eq!(subject.increment(), 3);
        subject.start_again();
        assert_eq!(subject.increment(), 4);
    }
}

#[test]
fn a_copy_in_the_place_of_the_journal_is_set_aside() {
    let mut subject = Subject::start(&JOURNAL);
    subject.shell("cp -a data copy; rm -r data; mv copy data");
    assert_eq!(subject.increment(), 2);
    subject.server.wait_logged("complete again");
    assert_eq!(subject.increment(), 3);
    subject.start_again();
    assert_eq!(subject.increment(), 4);
    subject.shell("ls data/appendonlydir.set-aside/*.log");
}

#[test]
fn a_save_under_another_name_is_no_deletion() {
    let server =
        Server::start(Kind::Ours, &[&RDB[..], &["--enable-protected-configs", "yes"]].concat());
    let mut client = server.client();
    for line in ["CONFIG SET dbfilename backup.rdb", "SAVE", "CONFIG SET dbfilename dump.rdb"] {
        assert!(client.line(line).is_ok(), "{line}");
    }
    // The warning would come at the second look, and there is one each second.
    assert!(!is_true_within(Duration::from_secs(4), || server.log().contains("are gone")));
}

#[test]
fn an_orderly_stop_keeps_the_data_or_is_refused() {
    for mode in [&JOURNAL[..], &RDB] {
        let mut subject = Subject::start(mode);
        subject.shell("rm -r data; touch data");
        assert_eq!(subject.increment(), 2);
        assert!(subject.server.client().line("SHUTDOWN").is_any_error());
        subject.shell("rm data");
        assert_eq!(subject.server.stop(), Some(0));
        subject.start_again();
        assert_eq!(subject.increment(), 3);
    }
}

#[test]
fn nosave_lets_an_operator_go_back_to_a_backup() {
    let mut subject = Subject::start(&JOURNAL);
    assert_eq!(subject.increment(), 2);
    subject.shell("rm -r data/appendonlydir");
    subject.server.client().send(&["SHUTDOWN", "NOSAVE"]).unwrap();
    assert_eq!(subject.server.wait_exit(TIME_LIMIT), Some(0));
    subject.start_again();
    assert_eq!(subject.increment(), 2, "the RDB file has 1");
}

#[test]
fn a_signal_replaces_the_journal_even_if_it_is_to_skip_the_rdb_file() {
    let mut subject =
        Subject::start(&[&JOURNAL[..], &["--shutdown-on-sigterm", "nosave"]].concat());
    assert_eq!(subject.increment(), 2);
    subject.shell("rm -r data/appendonlydir");
    assert_eq!(subject.server.stop(), Some(0));
    subject.start_again();
    assert_eq!(subject.increment(), 3);
}

#[test]
fn a_deleted_rdb_file_is_reported_and_written_again() {
    let mut subject = Subject::start(&RDB);
    subject.shell("rm -r data");
    subject.server.wait_logged("Run BGSAVE");
    assert_eq!(subject.increment(), 2);
    assert!(!subject.server.client().line("BGSAVE").is_any_error());
    subject.server.wait_logged("complete again");
    subject.start_again();
    assert_eq!(subject.increment(), 3);
}

#[test]
fn a_renamed_directory_stays_in_use() {
    for (mode, save, done) in [
        (&JOURNAL[..], "BGREWRITEAOF", "was rewritten"),
        (&RDB, "BGSAVE", "DB saved on disk: 2 keys"),
    ] {
        let mut subject = Subject::start(mode);
        subject.shell("mv data moved");
        subject.server.wait_logged("was renamed");
        for line in ["INCR n", "LOCK.ACQUIRE longer owner 600000", save] {
            assert!(!subject.server.client().line(line).is_any_error(), "{line}");
        }
        subject.server.wait_logged(done);
        assert!(!subject.server.log().contains("are gone"));
        assert_eq!(subject.server.stop(), Some(0));
        subject.shell("test ! -e data; mv moved data");
        subject.start_again();
        assert_eq!(subject.increment(), 3);
    }
}
