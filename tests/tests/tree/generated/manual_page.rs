//! `holdfast-server.1`, from the tables of options and directives.

use holdfast_config::help::{FLAGS, wrap};

use super::NOTICE;
use super::directives::{STATEMENTS, default, description, sections};

const HEAD: &str = r#".TH HOLDFAST-SERVER 1 "" "Holdfast" "User Commands"
.SH NAME
holdfast-server \- a Redis-protocol server with Raft replication and fenced locks
.SH SYNOPSIS
.B holdfast-server
.RI [ file ]
.RB [ \-\-\fIdirective\fR
.IR value " ...]"
.RB [ \- ]
.SH DESCRIPTION
Any Redis client can talk to
.BR holdfast-server .
Without arguments it serves port 6379 and keeps its data in a synced journal in the working directory.
.PP
The configuration
.I file
has the format of
.IR redis.conf .
Each directive can also be given on the command line, where the last value wins. A final
.B \-
reads further directives from standard input.
.SH OPTIONS
With each of these the program exits instead of serving.
"#;

const TAIL: &str = r#".SH SIGNALS
.TP
.BR SIGTERM ", " SIGINT
Transfer leadership to another member, save if there are
.B save
rules, and exit.
.TP
.B SIGHUP
Read the certificates again, and reopen the log file.
.SH EXIT STATUS
0 after an ordinary shutdown, 1 if the server cannot start or could not save its data.
.SH FILES
.TP
.I /etc/holdfast/holdfast.conf
The configuration of the service.
.TP
.I /var/lib/holdfast
The data of the service.
.SH EXAMPLES
.nf
holdfast-server \-\-port 7777 \-\-requirepass secret
holdfast-server /etc/holdfast/holdfast.conf \-\-port 7000
echo \(aqmaxmemory 128mb\(aq | holdfast-server \-
.fi
.SH SEE ALSO
.BR holdfast-lock (1),
.BR redis-cli (1)
"#;

/// Text as roff prints it literally, also at the start of a line.
fn escape(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    let text = text.replace('\'', "\\(aq").replace('"', "\\(dq");
    if text.starts_with('.') { format!("\\&{text}") } else { text }
}

fn item(term: &str, about: &str) -> String {
    let lines: Vec<_> = wrap(about, 90).iter().map(|line| escape(line)).collect();
    format!(".TP\n.B {}\n{}\n", escape(term), lines.join("\n"))
}

pub(super) fn text() -> String {
    let mut text = format!(".\\\" {NOTICE}\n{HEAD}");
    for flag in FLAGS {
        text += &item(&flag.synopsis(), flag.about);
    }
    text += ".SH DIRECTIVES\nEach is shown with its default.\n";
    for (title, rows) in sections() {
        text += &format!(".SS {title}\n");
        for row in rows {
            text += &item(&format!("{} {}", row.name, default(row)), &description(row));
        }
    }
    text += ".SS Other lines, by example\n";
    for (example, about) in STATEMENTS {
        text += &item(example, about);
    }
    text + TAIL
}
