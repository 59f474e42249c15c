//! What `--help` and `--version` print, and the table of options that are not directives.

use std::ffi::OsStr;
use std::path::Path;

use holdfast_engine::script::REDIS_VERSION;

use super::directive::first_sentence;
use super::table::rows;

/// An option of the command line that is not a directive.
#[derive(Debug, Clone, Copy)]
pub struct Flag {
    /// The name, without dashes.
    pub name: &'static str,
    /// The one-letter form.
    pub short: Option<char>,
    /// What follows it, empty for nothing.
    pub argument: &'static str,
    /// What it does. The first sentence stands alone in shell completions.
    pub about: &'static str,
}

impl Flag {
    const fn new(name: &'static str, argument: &'static str, about: &'static str) -> Self {
        Self { name, short: None, argument, about }
    }

    /// The first sentence of the description, without its full stop.
    #[must_use]
    pub fn summary(&self) -> &'static str {
        first_sentence(self.about)
    }

    /// How it is written: `-h, --help` or `--restore FILE`.
    #[must_use]
    pub fn synopsis(&self) -> String {
        let short = self.short.map(|letter| format!("-{letter}, ")).unwrap_or_default();
        format!("{short}--{} {}", self.name, self.argument).trim_end().to_owned()
    }
}

/// All options that are not directives. With each, the program exits instead of serving.
pub const FLAGS: &[Flag] = &[
    Flag::new(
        "new-cluster",
        "HOST...",
        "Write a folder for each machine of a production cluster. Each has a configuration, a certificate \
         and secrets. HAProxy gets a file too. It needs --out, and takes --zones, --preferred-zone, --client-names, \
         --maxmemory (1gb), --redeliver-keys, --backup-url, --backup-endpoint and --backup-region. With \
         --sentinel [NAME], the machines answer Sentinel clients for that service (mymaster).",
    ),
    Flag::new(
        "add-machine",
        "HOST...",
        "Write the folders of further machines. It adds them to HAProxy's file, needs --out, and takes --zones.",
    ),
    Flag::new(
        "remove-machine",
        "HOST...",
        "Take machines out of raft-peers in all folders, and out of HAProxy's file. It needs --out.",
    ),
    Flag::new(
        "renew-certificates",
        "",
        "Replace the certificate and key in each machine's folder. It needs --out, and takes --client-names.",
    ),
    Flag::new(
        "out",
        "DIR",
        "Name the directory of the machines' folders. Only a renewal or a removal changes files in them.",
    ),
    Flag::new("zones", "ZONE...", "Give each machine its zone, in the same order."),
    Flag::new(
        "preferred-zone",
        "ZONE",
        "Name the zone that should lead, usually the application's.",
    ),
    Flag::new(
        "client-names",
        "HOST...",
        "Put further names into the certificates, such as a load balancer's.",
    ),
    Flag::new(
        "check",
        "",
        "Check the configuration, and name what is unsafe or cannot work. Nothing is started.",
    ),
    Flag::new(
        "check-migration",
        "HOST[:PORT]",
        "Report what of a running Redis would not work here. It logs in as --migrate does, or with \
         REDISCLI_AUTH.",
    ),
    Flag::new(
        "migrate",
        "SOURCE TARGET",
        "Copy a running Redis to Holdfast, which stays its replica. Both are HOST[:PORT]. SOURCE_AUTH and \
         TARGET_AUTH hold the passwords. SOURCE_OPTIONS and TARGET_OPTIONS hold redis-cli's options for a \
         user and TLS, such as '--tls --cacert ca.pem'.",
    ),
    Flag::new(
        "migrate-back",
        "SOURCE TARGET",
        "Copy Holdfast to a running Redis, as --migrate does the other way.",
    ),
    Flag::new(
        "cut-over",
        "",
        "Finish a migration. The source is paused, and the target promoted once it has every write.",
    ),
    Flag::new(
        "replace",
        "",
        "Let a migration erase the data of its target, or --restore-keys replace keys that exist.",
    ),
    Flag::new("one-shard", "", "Let a migration copy just one shard of a Redis Cluster."),
    Flag::new(
        "pause",
        "SECONDS",
        "Hold the source's writes back for this long after a cut-over. The default is a day.",
    ),
    Flag::new(
        "repair-journal",
        "DIR",
        "Truncate a damaged journal at its first fault. What is cut off is kept in a file.",
    ),
    Flag::new(
        "restore",
        "FILE",
        "Write a backup into the directory that --dir names. It must not hold data. FILE is an RDB \
         file, the URL of a continuous backup, or a folder of files that members have rescued.",
    ),
    Flag::new(
        "until",
        "TIME",
        "Restore or verify the state of this moment, or end a list of changes there. It is written as \
         2026-03-01T14:30:00Z.",
    ),
    Flag::new(
        "list-changes",
        "URL PATTERN",
        "Show from a continuous backup what has changed the matching keys, and when. It takes --since and --until.",
    ),
    Flag::new("since", "TIME", "Begin a list of changes at this moment, which saves time."),
    Flag::new(
        "restore-keys",
        "URL PATTERN TARGET",
        "Bring the matching keys of a continuous backup back into a running server. It needs --before or --until, \
         and logs in at TARGET as --migrate does. Without --apply it only shows what it would do.",
    ),
    Flag::new("before", "TIME", "Restore keys as they were just before the change at this time."),
    Flag::new("db", "NUMBER", "Restore only the keys of this database."),
    Flag::new("apply", "", "Let --restore-keys change the server."),
    Flag::new("branch", "NUMBER", "Choose a branch of a continuous backup that has forked."),
    Flag::new(
        "verify-backup",
        "URL",
        "Restore a continuous backup in memory, and compare it with its digests.",
    ),
    Flag::new("list-backups", "URL", "Show which moments a continuous backup can restore."),
    Flag::new(
        "retire-branch",
        "URL",
        "Declare that the branch which --branch names is not the one to restore. This ends the alarm \
         about a fork.",
    ),
    Flag::new(
        "force-new-cluster",
        "yes",
        "Turn this stopped member into a cluster of one. Only for a majority that is lost for \
         good: read docs/operating/recovery.md first.",
    ),
    Flag { short: Some('v'), ..Flag::new("version", "", "Print the version.") },
    Flag { short: Some('h'), ..Flag::new("help", "", "Print the options and common directives.") },
];

/// The width of `--help`.
const COLUMNS: usize = 100;

/// Breaks `text` into lines of at most `columns` characters. A longer word gets a line to itself.
#[must_use]
pub fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= columns => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// `left`, and beside it `right`, wrapped.
fn two_columns(left: &str, right: &str) -> String {
    let next_line = format!("\n{:1$}", "", left.len());
    format!("{left}{}\n", wrap(right, COLUMNS - left.len()).join(&next_line))
}

/// `--version` of the program that was started as `program`.
///
/// Tools that start a `redis-server` take the first number here for its version. So under the name of
/// Redis or Valkey the line has their form, and our own version comes last.
#[must_use]
pub fn version(program: &Path, commit: &str) -> String {
    let (own, bits) = (env!("CARGO_PKG_VERSION"), usize::BITS);
    let peer = match program.file_name().and_then(OsStr::to_str) {
        Some("redis-server") => "Redis",
        Some("valkey-server") => "Valkey",
        _ => {
            return format!(
                "Holdfast server v={own} (speaks as Redis {REDIS_VERSION}) malloc=mimalloc bits={bits} commit={commit}\n"
            );
        }
    };
    format!(
        "{peer} server v={REDIS_VERSION} sha=00000000:0 malloc=mimalloc bits={bits} build=0 holdfast={own}"
    )
}

/// `--help`.
pub(super) fn usage() -> String {
    let mut text = String::from(
        "\
Holdfast: a Redis-protocol server. Any Redis client can talk to it.

Usage: holdfast-server [/path/to/holdfast.conf] [--directive value ...] [-]

Examples:
       holdfast-server                    port 6379, syncs every write to the working directory
       holdfast-server --save \"\"          a cache in memory, which a restart empties
       holdfast-server /etc/holdfast.conf
       holdfast-server --port 7777 --requirepass secret
       holdfast-server /etc/redis/redis.conf --daemonize no --port 7777
       holdfast-server --new-cluster a b c --out cluster
       echo 'maxmemory 128mb' | holdfast-server -

A file holds one directive per line, and '#' begins a comment; files of Redis and Valkey work.
'-' reads directives from standard input. The command line overrides the file, and the last
value wins. Directives that have no effect here are named in the log at the start.

Options that exit instead of serving:
",
    );
    for flag in FLAGS {
        text += &two_columns(&format!("  {:<33} ", flag.synopsis()), flag.about);
    }
    text += "\nUseful directives and their defaults:\n";
    for row in rows().iter().filter(|row| row.is_common) {
        let default = match (row.name, row.default) {
            ("dir", _) => "here",
            (_, "") => "none",
            (_, default) => default,
        };
        text += &two_columns(&format!("  {:<24} {default:<12} ", row.name), row.summary());
    }
    text + "\nholdfast.conf and 'man holdfast-server' describe all directives.\n"
}
