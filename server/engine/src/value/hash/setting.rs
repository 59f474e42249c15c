//! Setting fields, and the change to a table when they no longer fit a listpack.

use super::{
    Boxed, FieldExpiry, FieldSet, Fields, FieldsRef, Form, Hash, HashLimits, Shaped, Table,
};
use crate::value::listpack::{Listpack, Packed};

/// Adds a field that `pack` does not have. Returns how many it has then.
fn push_field(pack: &mut Listpack, field: &Packed<'_>, value: &Packed<'_>) -> usize {
    pack.reserve(field.packed_len() + value.packed_len());
    pack.push_back_packed(field);
    pack.push_back_packed(value);
    pack.len() / 2
}

impl Hash {
    /// Sets these alternating fields and values, and drops expiries of the fields. Returns how many
    /// are new. [`Hash::remove_expired`] must have been called.
    #[inline]
    pub fn set_all(&mut self, pairs: &[&[u8]], limits: HashLimits) -> usize {
        /// Longer ones could exceed what a new listpack has room for.
        const SHORT_LEN_MAX: usize = 1024;
        // Most commands set one short field of a small hash.
        if let (Form::Compact(pack), &[field, value]) = (&mut self.0, pairs)
            && field.len().max(value.len()) <= limits.value_len.min(SHORT_LEN_MAX)
            && limits.entries > 0
            && pack.has_room_for(field.len() + value.len() + 18)
        {
            let (field, value) = (Packed::new(field), Packed::new(value));
            if pack.is_empty() {
                *pack = Listpack::pair(&field, &value);
            } else if pack.replace_second(&field, &value) {
                return 0;
            } else if push_field(pack, &field, &value) > limits.entries {
                self.convert_to_table(0);
            }
            return 1;
        }
        self.set_any(pairs, limits)
    }

    pub(super) fn set_any(&mut self, pairs: &[&[u8]], limits: HashLimits) -> usize {
        if self.stored_len() == 0
            && pairs.len() / 2 <= limits.entries
            && pairs.iter().all(|bytes| bytes.len() <= limits.value_len)
            && let Some(shaped) = Shaped::new(pairs.iter().map(|bytes| Packed::new(bytes)))
        {
            self.0 = Form::Boxed(Boxed::Shaped(shaped));
            return pairs.len() / 2;
        }
        self.prepare(pairs, limits);
        let set = pairs.as_chunks().0.iter().map(|[field, value]| {
            let set = self.set(field, value, FieldExpiry::Dropped, limits);
            usize::from(set == FieldSet::Created)
        });
        set.sum()
    }

    /// Prepares the hash for setting these alternating fields and values. It becomes a table at
    /// once if one of them is too long or there are too many, as in Redis, which converts before it
    /// sets the first.
    pub fn prepare(&mut self, pairs: &[&[u8]], limits: HashLimits) {
        if let FieldsRef::Table(_) = self.fields() {
            return;
        }
        let mut len = 0usize;
        let mut fits = pairs.len() / 2 <= limits.entries;
        for bytes in pairs {
            fits &= bytes.len() <= limits.value_len;
            len += bytes.len() + 9;
        }
        let pack = match &mut self.0 {
            Form::Compact(pack) => pack,
            Form::Boxed(Boxed::Shaped(_)) if fits => return,
            Form::Boxed(Boxed::Shaped(_)) => return self.convert_to_table(pairs.len() / 2),
            Form::Boxed(Boxed::Rich(rich)) => match &mut rich.fields {
                Fields::Compact(pack) => pack,
                Fields::Table(_) => return,
            },
        };
        if !fits || !pack.has_room_for(len) {
            self.convert_to_table(pairs.len() / 2);
        } else if pack.is_empty() {
            let exact = pairs.iter().map(|bytes| Packed::new(bytes).packed_len()).sum();
            *pack = Listpack::with_capacity(exact);
        }
    }

    #[cold]
    pub(super) fn convert_to_table(&mut self, more: usize) {
        let rich = self.rich();
        if let Fields::Compact(pack) = &rich.fields {
            let mut table = Table::with_capacity(pack.len() / 2 + more);
            let mut entries = pack.iter();
            while let (Some(field), Some(value)) = (entries.next(), entries.next()) {
                let (mut field_room, mut value_room) = (itoa::Buffer::new(), itoa::Buffer::new());
                table.insert(field.text(&mut field_room), value.text(&mut value_room));
            }
            rich.fields = Fields::Table(table);
        }
    }

    /// Sets a field. [`Hash::remove_expired`] must have been called.
    pub fn set(
        &mut self,
        field: &[u8],
        value: &[u8],
        expiry: FieldExpiry,
        limits: HashLimits,
    ) -> FieldSet {
        if let Form::Boxed(Boxed::Rich(rich)) = &mut self.0
            && expiry == FieldExpiry::Dropped
        {
            rich.expiries.set(field, None);
        }
        if let Form::Boxed(Boxed::Shaped(shaped)) = &mut self.0
            && value.len() <= limits.value_len
            && let Some(index) = shaped.find(field)
            && shaped.set(index, value)
        {
            return FieldSet::Replaced;
        }
        self.unshare();
        let pack = match &mut self.0 {
            Form::Compact(pack) => pack,
            Form::Boxed(Boxed::Shaped(_)) => unreachable!("Invariant: the hash has its own names"),
            Form::Boxed(Boxed::Rich(rich)) => match &mut rich.fields {
                Fields::Compact(pack) => pack,
                Fields::Table(table) => return table.insert(field, value),
            },
        };
        if field.len() > limits.value_len
            || value.len() > limits.value_len
            || !pack.has_room_for(field.len() + value.len() + 18)
        {
            self.convert_to_table(1);
            return self.set(field, value, expiry, limits);
        }
        let (field, value) = (Packed::new(field), Packed::new(value));
        if pack.replace_second(&field, &value) {
            return FieldSet::Replaced;
        }
        if push_field(pack, &field, &value) > limits.entries {
            self.convert_to_table(0);
        }
        FieldSet::Created
    }
}
