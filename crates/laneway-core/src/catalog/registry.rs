//! The registry's tables. Partitions do not need them, so they take no catalog version.

use super::{CatalogMachine, CatalogRowKey};
use crate::registry::{ENTRIES_MAX, Entry, RegistryKey, RegistryRow, Table, TableHeader, Write, WriteError};

impl CatalogMachine {
    pub fn registry_header(&self, table: Table) -> TableHeader {
        match self.tables.registry.get(&RegistryKey::Header(table)) {
            Some(RegistryRow::Header(header)) => *header,
            Some(RegistryRow::Entry(_)) | None => TableHeader::default(),
        }
    }

    pub fn registry_entry(&self, table: Table, key: u128) -> Option<&Entry> {
        match self.tables.registry.get(&RegistryKey::Entry(table, key))? {
            RegistryRow::Entry(entry) => Some(entry),
            RegistryRow::Header(_) => None,
        }
    }

    /// A table's entries in key order.
    pub fn registry_entries(&self, table: Table) -> impl Iterator<Item = (u128, &Entry)> {
        let range = RegistryKey::Entry(table, 0)..=RegistryKey::Entry(table, u128::MAX);
        self.tables.registry.range(range).filter_map(|row| match row {
            (RegistryKey::Entry(_, key), RegistryRow::Entry(entry)) => Some((*key, entry)),
            (_, _) => None,
        })
    }

    /// Returns the table's new revision.
    pub(super) fn write_registry(&mut self, write: Write) -> Result<u64, WriteError> {
        let (table, now) = (write.table, self.stamps().wall);
        if write.ttl_seconds.is_some() {
            let expired = self
                .registry_entries(table)
                .filter(|(_, entry)| entry.expires.is_some_and(|at| at <= now));
            for key in expired.map(|(key, _)| key).collect::<Vec<_>>() {
                self.set_registry_entry(table, key, None);
            }
        }
        let header = self.registry_header(table);
        let current = self
            .registry_entry(table, write.key)
            .map_or(0, |entry| entry.revision);
        if write.if_revision.is_some_and(|expected| expected != current) {
            return Err(WriteError::Conflict);
        }
        if current == 0 && write.value.is_some() && header.entries >= ENTRIES_MAX {
            return Err(WriteError::Full);
        }
        let revision = header.revision + 1;
        let expires = write.ttl_seconds.map(|seconds| now.plus_seconds(seconds.into()));
        self.set_registry_entry(
            table,
            write.key,
            write.value.map(|value| Entry {
                value,
                revision,
                expires,
            }),
        );
        Ok(revision)
    }

    fn set_registry_entry(&mut self, table: Table, key: u128, entry: Option<Entry>) {
        let existed = self.registry_entry(table, key).is_some();
        let mut header = self.registry_header(table);
        header.revision += 1;
        header.entries = header.entries + u32::from(entry.is_some()) - u32::from(existed);
        self.put_registry_row(RegistryKey::Header(table), RegistryRow::Header(header));
        let key = RegistryKey::Entry(table, key);
        match entry {
            Some(entry) => self.put_registry_row(key, RegistryRow::Entry(entry)),
            None if existed => self.remove_row(CatalogRowKey::Registry(key)),
            None => {}
        }
    }

    fn put_registry_row(&mut self, key: RegistryKey, row: RegistryRow) {
        self.touch(CatalogRowKey::Registry(key));
        self.tables.registry.insert(key, row);
    }
}
