//! Where the edits and reactions of a chat wait for their offsets.

use std::{collections::VecDeque, io};

use wiber_protocol::chat::import::ImportedRecord;

/// A queue.
pub trait Spool: Send {
    fn push(&mut self, record: ImportedRecord) -> io::Result<()>;

    fn pop(&mut self) -> io::Result<Option<ImportedRecord>>;
}

impl Spool for VecDeque<ImportedRecord> {
    fn push(&mut self, record: ImportedRecord) -> io::Result<()> {
        self.push_back(record);
        Ok(())
    }

    fn pop(&mut self) -> io::Result<Option<ImportedRecord>> {
        Ok(self.pop_front())
    }
}
