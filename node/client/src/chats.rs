//! The data of rooms, people's settings, reports, and exports and imports of chats. They are safe to repeat.

use wiber_protocol::chat::{
    calls::{Caller, Declined, Report, Reported, Request, Response, Setting},
    export::ExportPage,
    import::{ImportLines, ImportSummary, Imported, Step},
    labels::{Json, SettingsChange},
    rooms::BlockPage,
};

use crate::{Client, QueueChanges, RoomError};

impl Client {
    /// Gives a room up to 1 KiB of JSON, such as a title, or removes that. Makes the topic a room. Returns false if nothing
    /// has changed.
    pub async fn set_room_data(&self, room: &str, data: Option<Json>) -> Result<bool, RoomError> {
        let room = room.to_owned();
        self.request_as_backend(Request::SetRoomData { room, data }, Response::changed)
            .await
    }

    /// Returns what [`Self::set_room_data`] has stored.
    pub async fn room_data(&self, room: &str) -> Result<Option<Json>, RoomError> {
        self.request_as_backend(Request::RoomData(room.to_owned()), Response::room_data)
            .await
    }

    /// Changes a person's settings for one conversation or room. Returns false if nothing has changed.
    pub async fn set_chat(
        &self,
        topic: &str,
        person: &str,
        change: SettingsChange,
    ) -> Result<bool, RoomError> {
        let setting = Setting {
            channel: topic.to_owned(),
            caller: Caller::for_backend(person, topic),
            change,
        };
        self.request_as_backend(Request::Set(setting), Response::changed)
            .await
    }

    /// Returns up to `limit` people whom `person` blocks, and whose names sort after `after`. A page has at most 1,000.
    pub async fn blocks(
        &self,
        person: &str,
        after: Option<&str>,
        limit: u64,
    ) -> Result<BlockPage, RoomError> {
        let request = Request::Blocks {
            person: person.to_owned(),
            after: after.map(str::to_owned),
            limit,
        };
        self.request_as_backend(request, Response::blocks).await
    }

    /// Returns the number for a person's badge: their unread messages outside muted and hidden rows, up to 1,000.
    pub async fn unread_total(&self, person: &str) -> Result<u64, RoomError> {
        self.request_as_backend(Request::UnreadTotal(person.to_owned()), Response::unread_total)
            .await
    }

    /// Adds a job with all versions of a message to the report's queue, which is declared if it is missing.
    pub async fn report_message(&self, report: Report) -> Result<Reported, RoomError> {
        let result = self
            .request_as_backend(Request::Report(report.clone()), Response::reported)
            .await;
        if result != Err(RoomError::Declined(Declined::NoQueue)) {
            return result;
        }
        let declared = Box::pin(self.declare_queue(&report.queue, QueueChanges::default())).await;
        declared.map_err(|error| {
            RoomError::Rejected(format!("cannot declare the queue {}: {error}", report.queue))
        })?;
        self.request_as_backend(Request::Report(report), Response::reported)
            .await
    }

    /// Returns a page of the lines that `wiber chats export` writes: all chats, or what `person` can see.
    pub async fn export_chats(
        &self,
        person: Option<&str>,
        after: Option<&str>,
    ) -> Result<ExportPage, RoomError> {
        let request = Request::Export {
            person: person.map(str::to_owned),
            after: after.map(str::to_owned),
        };
        self.request_as_backend(request, Response::exported).await
    }

    /// Imports whole chats from lines in the form of [`Self::export_chats`]: at most 1 MB, 10,000 lines and about 30
    /// chats. Stores nothing if a line has a mistake.
    pub async fn import_chats(&self, lines: Vec<String>) -> Result<ImportSummary, RoomError> {
        self.import_lines(lines, false).await
    }

    /// Returns all mistakes for which [`Self::import_chats`] would refuse the lines, and stores nothing.
    pub async fn check_chats(&self, lines: Vec<String>) -> Result<ImportSummary, RoomError> {
        self.import_lines(lines, true).await
    }

    async fn import_lines(&self, lines: Vec<String>, is_dry_run: bool) -> Result<ImportSummary, RoomError> {
        let request = Request::ImportLines(ImportLines { lines, is_dry_run });
        self.request_as_backend(request, Response::imported_lines).await
    }

    /// Does some steps of `wiber chats import`.
    #[doc(hidden)]
    pub async fn import_steps(&self, steps: Vec<Step>) -> Result<Imported, RoomError> {
        self.request_as_backend(Request::Import(steps), Response::imported)
            .await
    }
}
