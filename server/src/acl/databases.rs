//! The databases that a selector allows: the rules `alldbs`, `resetdbs` and `db=` of Valkey 9.1.

use std::collections::BTreeSet;

use holdfast_engine::command::{Args, Flags};
use holdfast_engine::handler::{Command, Handler, NamedDatabases};
use holdfast_engine::time::DbIndex;
use holdfast_engine::value::integer_text;

use super::RuleError;

/// Databases by number.
#[derive(Debug, Clone, Default)]
pub(super) struct Databases {
    /// `None` for all.
    only: Option<BTreeSet<i64>>,
}

impl Databases {
    /// Applies `alldbs`, `resetdbs` or `db=number[,number …]`. Returns whether `rule` is one.
    ///
    /// # Errors
    /// If a number is invalid.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<bool, RuleError> {
        if rule.eq_ignore_ascii_case(b"alldbs") {
            self.only = None;
        } else if rule.eq_ignore_ascii_case(b"resetdbs") {
            self.only = Some(BTreeSet::new());
        } else if let Some((b"db=", list)) = rule.split_at_checked(3) {
            let numbers = list.split(|byte| *byte == b',');
            let numbers = numbers.map(|text| match integer_text(text) {
                Some(number) if (0..=i64::from(i32::MAX)).contains(&number) => Ok(number),
                Some(_) => Err(RuleError::DatabaseOutOfRange),
                None => Err(RuleError::Syntax),
            });
            let numbers: Result<Vec<i64>, RuleError> = numbers.collect();
            self.only.get_or_insert_default().extend(numbers?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Whether every database is allowed.
    pub(super) fn are_all(&self) -> bool {
        self.only.is_none()
    }

    /// Whether this database is allowed.
    pub(super) fn contain(&self, db: DbIndex) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&i64::from(db.0)))
    }

    /// Whether a command may run while `selected` is selected; `None` if that is not known.
    pub(super) fn allow(&self, selected: Option<DbIndex>, row: &Command, args: Args<'_>) -> bool {
        let Some(only) = &self.only else { return true };
        let named = match (row.databases)(args) {
            NamedDatabases::All => return false,
            NamedDatabases::None => [None, None],
            NamedDatabases::These(named) => named,
        };
        // EXEC has keys only if it has conditions.
        let uses_selected = !row.keys.is_empty() && args.len() > 1
            || row.flags.has(Flags::KEYSPACE)
            || matches!(row.handler, Handler::Script(_));
        let selected = selected.filter(|_| uses_selected).map(|db| i64::from(db.0));
        named.iter().flatten().chain(&selected).all(|db| only.contains(db))
    }

    /// The rules; empty if all databases are allowed.
    pub(super) fn describe(&self) -> String {
        match &self.only {
            None => String::new(),
            Some(only) if only.is_empty() => "resetdbs".to_owned(),
            Some(only) => {
                let numbers: Vec<String> = only.iter().map(i64::to_string).collect();
                format!("db={}", numbers.join(","))
            }
        }
    }
}
