//! The store and the key that the `backup-…` directives name.

use holdfast_backup::{Archive, Error, Key, Location, Store};
use holdfast_config::Settings;
use holdfast_config::settings::path;

pub(crate) const NO_JOURNAL: &str =
    "'backup-url' needs 'appendonly yes' or 'raft yes', whose records it uploads";

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) fn location(settings: &Settings, url: &str) -> Location {
    Location {
        url: url.to_owned(),
        endpoint: text(&settings.backup_endpoint()),
        region: text(&settings.backup_region()),
    }
}

pub(crate) fn key(settings: &Settings) -> Result<Option<Key>, Error> {
    Some(settings.backup_key_file())
        .filter(|name| !name.is_empty())
        .map(|name| Key::read(&path(&name)))
        .transpose()
}

/// The backup at a URL, with the other directives of these settings.
///
/// # Errors
/// If a directive is wrong, or the key cannot be read.
pub(crate) fn archive(settings: &Settings, url: &str) -> Result<Archive, Error> {
    Ok(Archive::new(Store::at(&location(settings, url))?, key(settings)?))
}

/// Checks the directives. The store is not asked, because a server must start while that is down.
///
/// # Errors
/// A text for the operator.
pub(crate) fn check(settings: &Settings) -> Result<(), String> {
    match text(&settings.backup_url()).as_str() {
        "" => Ok(()),
        _ if !settings.raft() && !settings.appendonly() => Err(NO_JOURNAL.to_owned()),
        url => key(settings)
            .and_then(|_| Store::check(&location(settings, url)))
            .map_err(|error| error.to_string()),
    }
}
