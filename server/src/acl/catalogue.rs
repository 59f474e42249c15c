//! The commands as rules name them: by their original names, whatever `rename-command` says.

use std::collections::HashMap;

use holdfast_engine::handler::{CATEGORIES, Command, categories};

/// Every command and subcommand. Its number is the index of its permission bit.
#[derive(Debug)]
pub struct Catalogue {
    rows: Vec<&'static Command>,
    by_name: HashMap<String, u16>,
    /// The subcommands of each container command.
    children: HashMap<u16, Vec<u16>>,
}

/// The commands and categories of Redis 8.8, with its modules, and of Valkey 9.1 that this server
/// lacks. They are listed, so that a misspelt ban remains an error.
const ONLY_ELSEWHERE: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert \
    arlastitems arlen armget armset arnext arop arring arscan arseek arset trimslots sflush vadd \
    vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim \
    client|import-source cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations \
    cluster|migrateslots cluster|migration cluster|syncslots @array @bloom @cms @cuckoo @json \
    @search @tdigest @timeseries @topk";
/// The names of the commands of those modules begin with one of these and a dot.
const MODULES: [&str; 11] =
    ["bf", "cf", "cms", "ft", "_ft", "json", "search", "tdigest", "timeseries", "topk", "ts"];

impl Catalogue {
    /// Whether Redis or Valkey has this command or `@category`, and this server does not.
    #[must_use]
    pub fn is_only_elsewhere(&self, name: &[u8]) -> bool {
        let text = String::from_utf8_lossy(name).to_ascii_lowercase();
        let is_word = |word: &str| word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
        let is_theirs = match text.split_once('.') {
            Some((module, command)) => MODULES.contains(&module) && is_word(command),
            None => ONLY_ELSEWHERE.split(' ').any(|known| known == text),
        };
        is_theirs && self.find(name).is_none()
    }

    /// The catalogue of these rows. A command's number is its index in `rows`.
    #[must_use]
    pub fn new(rows: &[&'static Command]) -> Self {
        let number = |at: usize| u16::try_from(at).unwrap_or(u16::MAX);
        let by_name: HashMap<String, u16> =
            rows.iter().enumerate().map(|(at, row)| (row.full_name(), number(at))).collect();
        let mut children: HashMap<u16, Vec<u16>> = HashMap::new();
        for (at, row) in rows.iter().enumerate() {
            if let Some(parent) = row.parent.and_then(|parent| by_name.get(parent)) {
                children.entry(*parent).or_default().push(number(at));
            }
        }
        Self { rows: rows.to_vec(), by_name, children }
    }

    /// Number of commands and subcommands.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The number of `name` or `container|name`, ignoring case.
    #[must_use]
    pub fn find(&self, name: &[u8]) -> Option<u16> {
        let name = std::str::from_utf8(name).ok()?;
        self.by_name.get(&name.to_ascii_lowercase()).copied()
    }

    /// The row of the command with this number.
    #[must_use]
    pub fn row(&self, id: u16) -> &'static Command {
        self.rows[usize::from(id)]
    }

    /// The subcommands of a container command; empty for any other command.
    #[must_use]
    pub fn subcommands(&self, id: u16) -> &[u16] {
        self.children.get(&id).map_or(&[], Vec::as_slice)
    }

    /// The commands of a category, which is given without its `@` and in any case. `None` if there
    /// is no such category.
    #[must_use]
    pub fn of_category(&self, name: &[u8]) -> Option<Vec<u16>> {
        let known = CATEGORIES.iter().find(|known| known.as_bytes().eq_ignore_ascii_case(name))?;
        let with_sign = format!("@{known}");
        let is_in = |row: &Command| categories(row).contains(&with_sign.as_str());
        let found = self.rows.iter().enumerate().filter(|(_, row)| is_in(row));
        Some(found.map(|(at, _)| u16::try_from(at).unwrap_or(u16::MAX)).collect())
    }
}
