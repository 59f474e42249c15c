//! Users as lines of text: in `aclfile`, and in the `user` lines of a configuration file.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use holdfast_config::rewrite::replace;
use holdfast_config::secrets::without_values;
use holdfast_config::special::reason_of;
use holdfast_config::{Config, Origin, Settings, UserLine, words};

use super::{RuleError, User, Users, has_spaces, merge_selectors};

/// Users by name, each with the number of its line.
type Numbered = BTreeMap<Vec<u8>, (usize, Arc<User>)>;

/// The users of a file. If it does not name `default`, that user is `unnamed`.
///
/// # Errors
/// All errors in the file, in Redis's words.
pub fn read(users: &Users, path: &Path, unnamed: User) -> Result<Vec<Arc<User>>, String> {
    read_beside(users, path, unnamed, None)
}

/// As [`read`]. An error can name the place of `requirepass`.
fn read_beside(
    users: &Users,
    path: &Path,
    unnamed: User,
    requirepass: Option<&Origin>,
) -> Result<Vec<Arc<User>>, String> {
    let mut all = Vec::new();
    for (number, user) in read_numbered(users, path)? {
        check_password(users, &user, &Origin::File(path.to_owned(), number), requirepass)?;
        all.push(user);
    }
    if !all.iter().any(|user| user.is_default()) {
        all.push(Arc::new(unnamed));
    }
    Ok(all)
}

/// Refuses a user `default` that contradicts `requirepass`. Redis's CONFIG REWRITE writes that user into the file, and
/// whoever adds or changes `requirepass` later believes that it counts.
fn check_password(
    users: &Users,
    user: &User,
    place: &Origin,
    requirepass: Option<&Origin>,
) -> Result<(), String> {
    let configured = users.configured_default();
    let has_it = configured.passwords().iter().all(|hash| user.passwords().contains(hash));
    if !user.is_default() || !user.is_enabled() || has_it {
        return Ok(());
    }
    let other = requirepass.map_or_else(|| "the running configuration".to_owned(), Origin::shown);
    let place = place.shown();
    Err(match user.takes_any_password() {
        true => format!(
            "'user default on nopass' in {place} would let everybody in without the password of \
             'requirepass' in {other}. Remove that user's line, or replace its 'nopass' by \
             '>PASSWORD'. For a server without a password, remove 'requirepass'"
        ),
        // To remove it from a running server would let everybody in.
        false if requirepass.is_none() => format!(
            "'user default' in {place} lacks the password of 'requirepass', so the next start would \
             fail. Run CONFIG SET requirepass with a password of that line first, and give the \
             configuration file the same"
        ),
        false => format!(
            "'user default' in {place} lacks the password of 'requirepass' in {other}, which would \
             have no effect. Remove one of the two, or give both the same password"
        ),
    })
}

/// The users that a file names.
///
/// # Errors
/// As [`read`].
pub fn read_named(users: &Users, path: &Path) -> Result<Vec<Arc<User>>, String> {
    Ok(read_numbered(users, path)?.into_iter().map(|(_, user)| user).collect())
}

/// The users that a file names, each with the number of its line.
fn read_numbered(users: &Users, path: &Path) -> Result<Vec<(usize, Arc<User>)>, String> {
    let shown = path.display().to_string();
    let content = std::fs::read(path).map_err(|error| {
        format!("Error loading ACLs, opening file '{shown}': {}", reason_of(&error))
    })?;
    let content = words::text_of(&content)
        .map_err(|reason| format!("Error loading ACLs, opening file '{shown}': {reason}"))?;
    let mut errors = String::new();
    let mut by_name = Numbered::new();
    for (number, line) in content.split(|byte| *byte == b'\n').enumerate() {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        match read_line(users, line, &by_name, (&shown, number + 1)) {
            Ok(user) => drop(by_name.insert(user.name().to_vec(), (number + 1, Arc::new(user)))),
            Err(error) => {
                errors.push_str(&error);
                errors.extend(words::hidden_cause(line).map(|cause| format!("{cause}. ")));
            }
        }
    }
    if !errors.is_empty() {
        return Err(errors
            + "WARNING: ACL errors detected, no change to the previously active ACL rules was \
               performed");
    }
    Ok(by_name.into_values().collect())
}

fn read_line(
    users: &Users,
    line: &[u8],
    known: &Numbered,
    (path, number): (&str, usize),
) -> Result<User, String> {
    let text = String::from_utf8_lossy;
    let words: Vec<&[u8]> =
        line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
    let [b"user", name, rules @ ..] = &words[..] else {
        return Err(format!(
            "{path}:{number} should start with user keyword followed by the username. "
        ));
    };
    if has_spaces(name) {
        let name = text(name);
        return Err(format!("'{path}:{number}: username '{name}' contains invalid characters. "));
    }
    if known.contains_key(*name) {
        let name = text(name);
        return Err(format!("WARNING: Duplicate user '{name}' found on line {number}. "));
    }
    let Ok(rules) = merge_selectors(rules) else {
        return Err(format!("{path}:{number}: Unmatched parenthesis in selector definition."));
    };
    let reading = users.reading();
    let mut user = User::new(name, &reading);
    let (mut errors, mut told) = (String::new(), false);
    for rule in &rules {
        let rule = rule.trim_ascii();
        match user.apply(rule, &reading) {
            Ok(()) => {}
            // Only this error quotes the rule, because the name of a command is not a secret.
            Err(error @ RuleError::Unknown) => errors.push_str(&format!(
                "{path}:{number}: Error in applying operation '{}': {}. ",
                text(rule),
                error.text()
            )),
            Err(error) if !told => {
                told = true;
                errors.push_str(&format!("{path}:{number}: {}. ", error.text()));
            }
            Err(_) => {}
        }
    }
    if errors.is_empty() { Ok(user) } else { Err(errors) }
}

/// Writes all users to a file, atomically: after a crash either the old or the new one exists.
///
/// # Errors
/// I/O errors of the system.
pub fn save(users: &Users, path: &Path) -> std::io::Result<()> {
    let mut content = Vec::new();
    for user in users.all() {
        content.extend(user.line());
        content.push(b'\n');
    }
    replace(path, &content)
}

/// Loads the users at the start: from `aclfile` if it is set, else from the configuration's `user`
/// lines.
///
/// # Errors
/// An error in the users' rules. The server must not start then.
pub fn begin(users: &Users, config: &Config) -> Result<(), String> {
    let aclfile = config.settings().aclfile();
    let requirepass = config.place_of("requirepass");
    if aclfile.is_empty() {
        configure(users, config.users(), requirepass)?;
    } else {
        let path = holdfast_config::settings::path(&aclfile);
        users.replace(&read_beside(users, &path, users.configured_default(), requirepass)?);
    }
    users.note_start();
    Ok(())
}

/// Applies `user` lines.
fn configure(
    users: &Users,
    lines: &[UserLine],
    requirepass: Option<&Origin>,
) -> Result<(), String> {
    for UserLine { place, name, rules } in lines {
        let user = configured_user(users, name, rules).map_err(|reason| {
            let name = without_values(&String::from_utf8_lossy(name));
            format!("Error loading the ACL user '{name}': {reason} (in {})", place.shown())
        })?;
        check_password(users, &user, place, requirepass)?;
        if !user.is_enabled() {
            tracing::info!(
                "The user '{}' is disabled (there is no 'on' modifier in the user description). \
                 Make sure this is not a configuration error.",
                user.shown_name()
            );
        }
        users.insert(Arc::new(user));
    }
    Ok(())
}

/// The user of a `user` line. An error gives the number of a rule, because a mistyped one may be a password.
fn configured_user(users: &Users, name: &[u8], rules: &[Vec<u8>]) -> Result<User, String> {
    if has_spaces(name) {
        return Err("Usernames can't contain spaces or null characters".to_owned());
    }
    let rules: Vec<&[u8]> = rules.iter().map(Vec::as_slice).collect();
    let rules = merge_selectors(&rules).or(Err("Unmatched parenthesis in selector definition"))?;
    let reading = users.reading();
    let mut user = User::new(name, &reading);
    for (number, rule) in (1..).zip(&rules) {
        user.apply(rule, &reading).map_err(|error| match error {
            RuleError::Unknown => {
                format!("Error in the rule '{}': {}", String::from_utf8_lossy(rule), error.text())
            }
            _ => format!("Error in rule number {number}: {}", error.text()),
        })?;
    }
    Ok(user)
}

/// Whether `default` has other passwords than `requirepass`, and the files have those after a CONFIG REWRITE.
#[must_use]
pub fn replaces_requirepass(users: &Users, settings: &Settings) -> bool {
    let (default, aclfile) = (users.default_user(), settings.aclfile());
    let is_saved = |saved: Vec<Arc<User>>| {
        saved.iter().any(|user| user.is_default() && user.passwords() == default.passwords())
    };
    !default.has_password(&settings.requirepass())
        && (aclfile.is_empty()
            || read_named(users, &holdfast_config::settings::path(&aclfile)).is_ok_and(is_saved))
}

/// The `user` lines for CONFIG REWRITE. `default` is omitted if `requirepass` alone yields the same
/// rules.
#[must_use]
pub fn configuration(users: &Users) -> Vec<Vec<u8>> {
    let plain = users.configured_default().line();
    let lines = users.all().into_iter().map(|user| user.line()).filter(|line| *line != plain);
    lines
        .map(|line| line.split(|byte| *byte == b' ').map(quoted).collect::<Vec<_>>().join(&b' '))
        .collect()
}

/// A word as written in a configuration file: quoted only if necessary.
fn quoted(word: &[u8]) -> Vec<u8> {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
    if word.iter().all(is_plain) { word.to_vec() } else { words::quoted(word) }
}
