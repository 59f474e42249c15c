//! Finds the secrets among arguments, so that neither an error nor the process list shows them.

use super::table::is_sensitive;

/// What is shown in place of a secret.
pub const HIDDEN: &str = "(hidden)";

/// The first word of a text that is not understood, because the rest may be a password.
#[must_use]
pub fn without_values(text: &str) -> String {
    match text.split_once(|c: char| c.is_whitespace() || "=:\"'".contains(c)) {
        Some((name, _)) => format!("{name} {HIDDEN}"),
        None => text.to_owned(),
    }
}

/// The arguments of a command line, or the words of a line, with each secret replaced.
///
/// A secret directive counts wherever it stands. After `--logfile $UNSET`, for example, it is read as a value.
#[must_use]
pub fn hide(args: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut shown = Vec::with_capacity(args.len());
    // This many arguments come before the next secret.
    let mut public_count = usize::MAX;
    // The first value is no option, even if it begins with `--`.
    let mut is_first_value = false;
    for arg in args {
        let mut pieces = arg.split(|byte| *byte == b'=' || byte.is_ascii_whitespace());
        let name = pieces.next().unwrap_or_default();
        if !is_first_value && let Some(count) = values_before_secrets(name) {
            is_first_value = name == arg;
            if is_first_value {
                public_count = count;
                shown.push(arg.clone());
            } else {
                public_count = 0;
                shown.push([name, b" ", HIDDEN.as_bytes()].concat());
            }
            continue;
        }
        if !is_first_value && arg.starts_with(b"--") {
            public_count = usize::MAX;
        }
        // A lone `-` names standard input.
        let is_value = !matches!(arg.as_slice(), b"" | b"-");
        let is_secret = public_count == 0 && is_value || is_url_with_login(arg);
        shown.push(if is_secret { HIDDEN.into() } else { arg.clone() });
        public_count = public_count.saturating_sub(1);
        is_first_value = false;
    }
    shown
}

/// If the option or directive `name` has secrets, the number of its values that come before them.
fn values_before_secrets(name: &[u8]) -> Option<usize> {
    match name.to_ascii_lowercase().as_slice() {
        // A command's new name serves as its password.
        b"--user" | b"--rename-command" => Some(1),
        // The option of redis-cli is an easy mistake.
        b"-a" => Some(0),
        name => is_sensitive(name.strip_prefix(b"--").unwrap_or(name)).then_some(0),
    }
}

/// Whether it is a URL that may have a user and a password. A key of S3 can contain `/`, so an `@` counts anywhere.
fn is_url_with_login(arg: &[u8]) -> bool {
    String::from_utf8_lossy(arg)
        .split_once("://")
        .is_some_and(|(scheme, rest)| !scheme.ends_with("file") && rest.contains('@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_secrets_are_hidden() {
        for (given, shown) in [
            ("a.conf,--port,1,--requirepass,x,-", "a.conf,--port,1,--requirepass,(hidden),-"),
            ("--RequirePass,x,--port,1", "--RequirePass,(hidden),--port,1"),
            ("--primaryauth,--x,--port,1", "--primaryauth,(hidden),--port,1"),
            ("--requirepass,requirepass,--port,1", "--requirepass,(hidden),--port,1"),
            ("--raft-secret x,--admin-token=y", "--raft-secret (hidden),--admin-token (hidden)"),
            ("--user,ann,on,>x,--hz,5", "--user,ann,(hidden),(hidden),--hz,5"),
            ("--user ann,>x", "--user (hidden),(hidden)"),
            ("--rename-command,CONFIG,x", "--rename-command,CONFIG,(hidden)"),
            ("--rename-command,CONFIG,", "--rename-command,CONFIG,"),
            ("--logfile,--requirepass,x", "--logfile,--requirepass,(hidden)"),
            ("--port,1,requirepass,x", "--port,1,requirepass,(hidden)"),
            ("--restore,s3://id:a/b@c", "--restore,(hidden)"),
            ("--restore,file:///a@b", "--restore,file:///a@b"),
        ] {
            let args: Vec<Vec<u8>> = given.split(',').map(Vec::from).collect();
            assert_eq!(String::from_utf8_lossy(&hide(&args).join(&b',')), shown);
        }
    }
}
