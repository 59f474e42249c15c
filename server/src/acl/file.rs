//! Users as lines of text: in `aclfile`, and in the `user` lines of a configuration file.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use holdfast_config::rewrite::replace;
use holdfast_config::secrets::without_values;
use holdfast_config::special::reason_of;
use holdfast_config::{Config, Origin, Settings, UserLine, words};

use super::facts::all_passwords;
use super::precedence::{self, Winner};
use super::{InFiles, RuleError, User, Users, has_spaces, merge_selectors};

/// Users by name, each with the number of its line.
type Numbered = BTreeMap<Vec<u8>, (usize, Arc<User>)>;
/// A user, and the line that it comes from.
type Placed = (Origin, Arc<User>);

/// The users of a file, for ACL LOAD. If it does not name `default`, that user is `unnamed`.
///
/// # Errors
/// All errors in the file, in Redis's words.
pub fn read(users: &Users, path: &Path, unnamed: User) -> Result<Vec<Arc<User>>, String> {
    // A `requirepass` that a line has replaced at the start contradicts only a line that opens the server.
    let is_in_force = !lacks_requirepass(users, &users.default_user());
    let mut all = Vec::new();
    for (place, user) in read_placed(users, path)? {
        if lacks_requirepass(users, &user) && (is_in_force || user.takes_any_password()) {
            return Err(contradiction(&user, &place, None));
        }
        all.push(user);
    }
    if !all.iter().any(|user| user.is_default()) {
        all.push(Arc::new(unnamed));
    }
    Ok(all)
}

/// Whether this is the user `default`, and is on without the password of `requirepass`.
fn lacks_requirepass(users: &Users, user: &User) -> bool {
    let password = users.configured_default().passwords().first().copied();
    user.is_default()
        && user.is_enabled()
        && password.is_some_and(|hash| !user.passwords().contains(&hash))
}

/// The error for such a user. Redis's CONFIG REWRITE writes it into the file, and whoever adds or changes `requirepass`
/// later believes that it counts.
fn contradiction(user: &User, place: &Origin, requirepass: Option<&Origin>) -> String {
    let other = requirepass.map_or_else(|| "the running configuration".to_owned(), Origin::shown);
    let place = place.shown();
    match user.takes_any_password() {
        true => format!(
            "'user default on nopass' in {place} would let everybody in without the password of \
             'requirepass' in {other}. Remove that user's line, or replace its 'nopass' by \
             '>PASSWORD'. For a server without a password, remove 'requirepass'"
        ),
        // To remove it from a running server would let everybody in.
        false if requirepass.is_none() => format!(
            "'user default' in {place} lacks the password of 'requirepass'. Run CONFIG SET \
             requirepass with a password of that line first, or give the line the current one"
        ),
        false => format!(
            "'user default' in {place} lacks the password of 'requirepass' in {other}, which would \
             have no effect. Remove one of the two, or give both the same password"
        ),
    }
}

/// The users that a file names.
///
/// # Errors
/// As [`read`].
pub fn read_named(users: &Users, path: &Path) -> Result<Vec<Arc<User>>, String> {
    Ok(read_placed(users, path)?.into_iter().map(|(_, user)| user).collect())
}

/// The users that a file names, each with its line.
fn read_placed(users: &Users, path: &Path) -> Result<Vec<Placed>, String> {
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
    let place = |(number, user)| (Origin::File(path.to_owned(), number), user);
    Ok(by_name.into_values().map(place).collect())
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

/// Records the order of the passwords of `default` for the next start. Call it before a file gets that user's line, or
/// another `requirepass`.
///
/// # Errors
/// I/O errors, if the passwords have changed since the start. Otherwise the files do not depend on the record.
pub fn record_passwords(users: &Users, dir: &Path) -> std::io::Result<()> {
    let now = all_passwords(&users.default_user());
    match precedence::write(dir, &users.past_passwords()) {
        Err(_) if users.in_files().users.iter().any(|user| all_passwords(user) == now) => Ok(()),
        written => written,
    }
}

/// Loads the users at the start: from `aclfile` if it is set, else from the configuration's `user`
/// lines. `dir` has the record of [`record_passwords`].
///
/// # Errors
/// An error in the users' rules. The server must not start then.
pub fn begin(users: &Users, config: &Config, dir: &Path) -> Result<(), String> {
    let aclfile = config.settings().aclfile();
    let named = match aclfile.is_empty() {
        true => configured_users(users, config.users())?,
        false => read_placed(users, &holdfast_config::settings::path(&aclfile))?,
    };
    let names_default = named.iter().any(|(_, user)| user.is_default());
    let record = precedence::read(dir);
    for (place, user) in named {
        users.insert(Arc::clone(&user));
        if !lacks_requirepass(users, &user) {
            continue;
        }
        match precedence::winner(&record, &users.configured_default(), &user) {
            Some(Winner::Line) => {}
            Some(Winner::Requirepass) => {
                users.set_default_password(&config.settings().requirepass());
                let place = place.shown();
                tracing::warn!(
                    "'requirepass' is later than the passwords of 'user default' in {place}, and replaces them"
                );
            }
            None => return Err(contradiction(&user, &place, config.place_of("requirepass"))),
        }
    }
    users.note_files(InFiles { users: users.all(), names_default }, record);
    Ok(())
}

/// The users of `user` lines.
fn configured_users(users: &Users, lines: &[UserLine]) -> Result<Vec<Placed>, String> {
    let mut all = Vec::new();
    for UserLine { place, name, rules } in lines {
        let user = configured_user(users, name, rules).map_err(|reason| {
            let name = without_values(&String::from_utf8_lossy(name));
            format!("Error loading the ACL user '{name}': {reason} (in {})", place.shown())
        })?;
        if !user.is_enabled() {
            tracing::info!(
                "The user '{}' is disabled (there is no 'on' modifier in the user description). \
                 Make sure this is not a configuration error.",
                user.shown_name()
            );
        }
        all.push((place.clone(), Arc::new(user)));
    }
    Ok(all)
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

/// The `user` lines of these users for CONFIG REWRITE. `default` is omitted if `requirepass` alone yields the same
/// rules.
#[must_use]
pub fn configuration(users: &Users, written: &[Arc<User>]) -> Vec<Vec<u8>> {
    let plain = users.configured_default().line();
    let lines = written.iter().map(|user| user.line()).filter(|line| *line != plain);
    lines
        .map(|line| line.split(|byte| *byte == b' ').map(quoted).collect::<Vec<_>>().join(&b' '))
        .collect()
}

/// A word as written in a configuration file: quoted only if necessary.
fn quoted(word: &[u8]) -> Vec<u8> {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
    if word.iter().all(is_plain) { word.to_vec() } else { words::quoted(word) }
}
