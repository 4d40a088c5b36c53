//! Answers `READ`, `HISTORY` and the listings.

use wiber_broker::{
    AccessError, ReadEnd, ReadError, Reading, platform::pauses::yield_if_slice_used,
    read::render::WriteRecord, rights::Forbidden,
};
use wiber_protocol::line::{ReadCommand, ReadJson, Reply};

use super::{Disconnected, FLUSH_BYTES, Responder};
use crate::line::refusals;

impl Responder<'_> {
    pub(super) async fn read(&mut self, read: &ReadCommand<'_>) -> Result<(), Disconnected> {
        let write: WriteRecord = if read.json {
            |committed, out| committed.view().write_json(out)
        } else {
            |committed, out| committed.view().write_record(out)
        };
        let (session, consistency) = (self.session, read.consistency);
        let end = self
            .write_record_pages(session.read(read, write, self.pages.account.clone()))
            .await?;
        let out = &mut self.out;
        match end {
            Ok(ReadEnd {
                high_watermark,
                log_start_offset,
                next_offset,
            }) if read.json => {
                ReadJson::ReadEnd {
                    high_watermark,
                    log_start_offset,
                    consistency,
                    next_offset,
                }
                .write(out);
            }
            Ok(end) => Reply::ReadEnd {
                high_watermark: end.high_watermark,
                log_start_offset: end.log_start_offset,
                consistency,
                next_offset: end.next_offset,
            }
            .write(out),
            // Refuse a forbidden topic in plain text, even if the client asked for JSON. Parse errors are reported in
            // plain text too.
            Err(ReadError::Access(AccessError::Forbidden(error @ Forbidden::Topic { .. }))) => {
                refusals::write_access_error(error, out);
            }
            Err(error) if read.json => {
                refusals::write_read_error(&error, read.topic, |reply| ReadJson::error(&reply).write(out));
            }
            Err(error) => self.refuse_read(&error, read.topic),
        }
        Ok(())
    }

    pub(super) async fn history(&mut self, topic: &str, count: u64) -> Result<(), Disconnected> {
        let write: WriteRecord = |committed, out| committed.view().write_history(out);
        let reading = self
            .session
            .history(topic, count, write, self.pages.account.clone());
        match self.write_record_pages(reading).await? {
            Ok(_) => Reply::HistoryEnd.write(&mut self.out),
            Err(error) => self.refuse_read(&error, topic),
        }
        Ok(())
    }

    /// Writes the records of a read. The caller writes the last line of the answer.
    async fn write_record_pages(
        &mut self,
        begin: impl Future<Output = Result<Reading<'_>, ReadError>>,
    ) -> Result<Result<ReadEnd, ReadError>, Disconnected> {
        let mut reading = match self.wait(begin).await? {
            Ok(reading) => reading,
            Err(error) => return Ok(Err(error)),
        };
        loop {
            if let Some(end) = reading.write_page(&mut self.out).await.transpose() {
                return Ok(end);
            }
            if self.out.len() >= FLUSH_BYTES {
                self.flush().await?;
            }
        }
    }

    /// Writes one line for each item of a listing. Then writes the final line, which `end` builds from the number of
    /// items.
    pub(super) async fn list<T>(
        &mut self,
        listing: impl Future<Output = Result<Vec<T>, AccessError>>,
        write: fn(&T, &mut Vec<u8>),
        end: fn(u64) -> Reply<'static>,
    ) -> Result<(), Disconnected> {
        match self.wait(listing).await? {
            Ok(lines) => {
                let count = lines.len() as u64;
                for line in lines {
                    write(&line, &mut self.out);
                    if self.out.len() >= FLUSH_BYTES {
                        self.flush().await?;
                        yield_if_slice_used().await;
                    }
                }
                end(count).write(&mut self.out);
            }
            Err(error) => refusals::write_access_error(error, &mut self.out),
        }
        Ok(())
    }

    pub(super) fn refuse_read(&mut self, error: &ReadError, topic: &str) {
        refusals::write_read_error(error, topic, |reply| reply.write(&mut self.out));
    }
}
