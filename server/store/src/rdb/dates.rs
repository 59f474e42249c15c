//! What a file of Holdfast tells of its writer's clock.

use holdfast_engine::time::{Date, DateOffset, SetBack};
use holdfast_engine::value::integer_text;

use super::fields::{AUX_DATE, AUX_DATE_OFFSET, AUX_HIGHEST_DATE_OFFSET};

/// The dates of a file's writer when it began the file.
#[derive(Debug, Clone, Copy)]
pub struct WritersDates {
    /// Its date. Redis's files and Raft's snapshots have none.
    pub date: Option<Date>,
    /// Its offset of dates.
    pub offset: DateOffset,
    /// The highest offset that its data has had.
    pub highest_offset: DateOffset,
}

impl WritersDates {
    /// Finds them among the fields about a file.
    #[must_use]
    pub fn of(aux: &[(Vec<u8>, Vec<u8>)]) -> Self {
        let number = |field| integer_text(&aux.iter().find(|(name, _)| name == field)?.1);
        let offset_ms = number(AUX_DATE_OFFSET).unwrap_or(0);
        let highest_ms = number(AUX_HIGHEST_DATE_OFFSET).unwrap_or(0).max(offset_ms);
        Self {
            date: number(AUX_DATE).map(Date),
            offset: DateOffset(offset_ms),
            highest_offset: DateOffset(highest_ms),
        }
    }

    /// By how much its wall clock had been set back.
    #[must_use]
    pub fn set_back(self) -> SetBack {
        SetBack(self.highest_offset.0.saturating_sub(self.offset.0))
    }
}
