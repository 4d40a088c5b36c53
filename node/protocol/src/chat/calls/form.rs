//! How requests and answers travel between a gateway or the Rust library and a node.
//!
//! After `CALLS`, a line connection carries frames in both directions. A node runs all calls at once, and answers each
//! when it is done, so that nobody waits for another person's call.
//!
//! ```text
//! request = length: u32 · number: varint · request · version: u8
//! answer  = length: u32 · number: varint · leader · cost · [27 · labels] · response · tail
//! tail    = { data · edited, for each last message }* · { labels, for each row of a list }*
//! ```

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::{
    Allowance, Amendment, Caller, Changes, Deletion, HistoryPage, ListPage, MessagesQuery, NewMessage,
    Opened, Position, Repeated, Report, Reported, Request, Response, Setting, Start, Stored, StoredMessage,
    Summary, UnreadQuery, Window,
};
use crate::{
    chat::{
        conversation::{Conversation, LastMessage},
        labels::Labels,
        people::{News, NewsKind, NewsPosition, Removal},
        rooms::Grant,
    },
    codec::{Compact, DecodeError, Fixed, Reader, Variants as _, Wire},
    put, wire, wire_with,
};

pub const REQUEST: &[u8] = b"CALLS\n";
pub const ACCEPTED: &[u8] = b"OK calls\n";
const LENGTH_BYTES: usize = size_of::<u32>();
/// The version that follows each request.
const VERSION: u8 = 1;
const JOIN_TAG: u8 = 7;
const LABELS_TAG: u8 = 27;

/// The content of an answer's frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The host and client port of the leader, if that is another node. Calls are quickest there.
    pub leader: Option<(String, u32)>,
    /// What the node has read for the call: one for each record, and one more for each full KiB in it.
    pub cost: u64,
    pub response: Response,
}

/// Appends a frame.
fn put_frame(out: &mut BytesMut, number: u64, put_content: impl FnOnce(&mut BytesMut)) {
    let start = out.len() + LENGTH_BYTES;
    out.put_u32_le(0);
    put!(out, number);
    put_content(out);
    let length = u32::try_from(out.len() - start).expect("a message has a few MiB at most");
    out[start - LENGTH_BYTES..start].copy_from_slice(&length.to_le_bytes());
}

/// Takes the next frame from `input`, if all of it has arrived. Returns its number and its content.
pub fn take_frame(input: &mut BytesMut, max_bytes: usize) -> Result<Option<(u64, Reader)>, DecodeError> {
    let Some(length) = input.first_chunk().map(|bytes| u32::from_le_bytes(*bytes)) else {
        return Ok(None);
    };
    if length as usize > max_bytes {
        return Err(DecodeError::unknown("length of a frame", length));
    }
    let end = LENGTH_BYTES + length as usize;
    // Copy the frame, because a slice would keep the whole buffer in memory.
    let Some(frame) = input.get(LENGTH_BYTES..end).map(Bytes::copy_from_slice) else {
        return Ok(None);
    };
    input.advance(end);
    let mut reader = Reader::new(frame);
    Ok(Some((reader.varint("number of a call")?, reader)))
}

impl Request {
    /// Appends a frame with the request.
    pub fn put_frame(&self, out: &mut BytesMut, number: u64) {
        put_frame(out, number, |out| match self {
            // The previous release knows only this form.
            Self::Add { room, person, change } if let Some(grant) = change.whole() => {
                put!(out, JOIN_TAG, *room, *person, grant, VERSION);
            }
            _ => put!(out, *self, VERSION),
        });
    }

    /// Reads the content of a frame. Returns `None` if it lacks the version, because its sender is too old.
    pub fn from_frame(mut frame: Reader) -> Result<Option<Self>, DecodeError> {
        // The previous release sends two requests also in a shorter form.
        let request = match frame.u8("request")? {
            JOIN_TAG => Self::Add {
                room: frame.get("room")?,
                person: frame.get("person")?,
                change: frame.get::<Grant>("grant")?.into(),
            },
            10 => Self::Delete(Deletion {
                topic: frame.get("topic")?,
                offset: frame.get("offset")?,
                epoch: String::new(),
                caller: frame.get("caller")?,
            }),
            tag => Self::read_fields(tag, &mut frame)?,
        };
        Ok((frame.remaining() > 0).then_some(request))
    }
}

// Only a message or an amendment can be within, so that no frame nests without a bound.
wire_with! { Compact, Repeated, |repeated, out| put!(out, *repeated.0), |reader, what| match reader.u8(what)? {
    tag @ (0 | 16) => Request::read_fields(tag, reader).map(Box::new).map(Repeated),
    other => Err(DecodeError::unknown(what, other)),
} }

/// Returns the last messages in a response, as `$iter` and `$as_ref` give them.
macro_rules! last_messages {
    ($response:expr, $iter:ident, $as_ref:ident) => {
        match $response {
            Response::List(page) => page.rows.$iter().filter_map(|row| row.last.$as_ref()).collect(),
            Response::News(changes) => (changes.rows.$iter().filter_map(|row| row.last.$as_ref()))
                .chain(changes.rooms.$iter().filter_map(|room| room.last.$as_ref()))
                .collect(),
            _ => Vec::new(),
        }
    };
}

impl Answer {
    /// Appends a frame with the answer.
    pub fn put_frame(&self, out: &mut BytesMut, number: u64) {
        put_frame(out, number, |out| {
            put!(out, self.leader, self.cost);
            if let Response::News(changes) = &self.response
                && changes.labels != Labels::default()
            {
                put!(out, LABELS_TAG, changes.labels);
            }
            self.response.put(out);
            put_tail(&self.response, out);
        });
    }

    /// Reads the content of a frame.
    pub fn from_frame(mut frame: Reader) -> Result<Self, DecodeError> {
        let leader = frame.get("leader")?;
        let cost = frame.get("cost")?;
        let (labels, mut response) = match frame.u8("response")? {
            LABELS_TAG => (frame.get("labels")?, frame.get("response")?),
            tag => (Labels::default(), Response::read_fields(tag, &mut frame)?),
        };
        if let Response::News(changes) = &mut response {
            changes.labels = labels;
        }
        read_tail(&mut response, &mut frame)?;
        Ok(Self {
            leader,
            cost,
            response,
        })
    }
}

fn put_tail(response: &Response, out: &mut BytesMut) {
    let lines: Vec<&LastMessage> = last_messages!(response, iter, as_ref);
    for last in lines {
        put!(out, last.data, last.edited);
    }
    let has_labels = |row: &Conversation| row.data.is_some() || row.muted || row.hidden || row.own.is_some();
    if let Response::List(page) = response
        && page.rows.iter().any(has_labels)
    {
        for row in &page.rows {
            put!(out, row.data, row.muted, row.hidden, row.own);
        }
    }
}

fn read_tail(response: &mut Response, frame: &mut Reader) -> Result<(), DecodeError> {
    let lines: Vec<&mut LastMessage> = last_messages!(&mut *response, iter_mut, as_mut);
    for last in lines {
        last.set_data(frame.get("data")?);
        last.edited = frame.get("edited")?;
    }
    if let Response::List(page) = response
        && frame.remaining() > 0
    {
        for row in &mut page.rows {
            row.data = frame.get("data")?;
            row.muted = frame.get("muted")?;
            row.hidden = frame.get("hidden")?;
            row.own = frame.get("own")?;
        }
    }
    Ok(())
}

wire! { Compact:
    enum Request {
        0 => Send(message),
        1 => Read { topic, person, position },
        2 => Open { topic, caller, right, saved },
        3 => History { topic, caller, start, epoch, limit },
        4 => List { person, after, limit, listable },
        5 => Removal(person),
        6 => News { after, with_rows },
        8 => Leave { room, person, is_own },
        9 => Block { blocker, blocked, holds, is_own },
        11 => Erase { person, messages },
        12 => Participants { room, after, limit, user },
        13 => Rooms { after, limit },
        15 => Announce { queue, limit },
        16 => Amend(amendment),
        17 => Messages(query),
        18 => Unread(query),
        19 => Delete(deletion),
        20 => Set(setting),
        21 => RoomData(room),
        22 => SetRoomData { room, data },
        23 => Blocks { person, after, limit },
        24 => UnreadTotal(person),
        25 => Rows { person, after },
        26 => Report(report),
        27 => Recognise(request),
        28 => AnnounceEvents { queue, limit },
        29 => Export { person, after },
        30 => Import(steps),
        31 => ImportLines(import),
        32 => Row { person, channel },
        33 => Add { room, person, change },
    }
    struct Position { offset, epoch }
    struct Caller { person, is_granted }
    struct NewMessage { topic, person, id, body as Fixed, seen, is_quiet, user }
    struct Allowance { is_granted, may_create, may_search }
    enum Start { 0 => Oldest, 1 => Newest, 2 => After(offset), 3 => Before(offset) }
    struct Amendment { channel, offset, action, person, id, seen, epoch, user }
    struct MessagesQuery { channel, window, limit, epoch, caller }
    enum Window { 0 => Newest, 1 => Before(offset), 2 => After(offset), 3 => Around(offset) }
    struct Deletion { topic, offset, epoch, caller }
    struct Setting { channel, caller, change }
    struct Report { queue, channel, offset, epoch, reason, caller }
    struct Reported { duplicate, bytes }
    struct UnreadQuery { room, end, markers }
    struct Stored { offset, duplicate, logical_time }
    struct Opened { access, log_index, epoch, log_start_offset, high_watermark, newest, can_resume }
    struct HistoryPage { messages, epoch, high_watermark, may_have_more }
    struct StoredMessage { offset, id, corrected_us, logical_time, headers, body as Fixed }
    struct ListPage { rows, next_after, unread_total }
    struct Summary { topic, high_watermark, read, unread, blocks, last }
    struct Conversation {
        topic, with, sorted_topic, high_watermark, read, read_by_other, unread, last, room, participants, allow, blocked;
        data, muted, hidden, own
    }
    struct LastMessage { offset, sender, text, at_ms, logical_time; data, encoding, edited }
    struct Changes { news, rows, events, rooms, queues, lost, has_rooms, removals, next; labels }
    struct News { kind, channel, offset, user }
    enum NewsKind [Message, Read, Deleted, Joined, Left, Blocked, Unblocked, Changed]
    struct Removal { key, at_ms }
    struct NewsPosition { log_index, removals }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chat::{data::Data, rooms::GrantChange};

    fn content(put_content: impl FnOnce(&mut BytesMut)) -> Reader {
        let mut out = BytesMut::new();
        put_content(&mut out);
        Reader::new(out.freeze())
    }

    #[test]
    fn a_frame_is_taken_only_when_whole_and_within_the_limit() {
        let request = Request::Removal("ada".to_owned());
        let mut whole = BytesMut::new();
        request.put_frame(&mut whole, 300);
        for cut in 0..whole.len() {
            assert!(take_frame(&mut whole[..cut].into(), 99).unwrap().is_none());
        }
        assert!(take_frame(&mut whole[..LENGTH_BYTES].into(), 3).is_err());
        let (number, frame) = take_frame(&mut whole, 99).unwrap().unwrap();
        assert_eq!((number, whole.len()), (300, 0));
        assert_eq!(Request::from_frame(frame).unwrap(), Some(request));
    }

    #[test]
    fn the_short_requests_of_the_previous_release_are_kept() {
        let room = "lunch".to_owned();
        let grant = Grant::default();
        let join = content(|out| put!(out, 7_u8, room, "ada".to_owned(), grant, VERSION));
        let add = Request::Add {
            room: room.clone(),
            person: "ada".to_owned(),
            change: GrantChange::from(grant),
        };
        let mut written = BytesMut::new();
        add.put_frame(&mut written, 1);
        let (_, mut frame) = take_frame(&mut written, 99).unwrap().unwrap();
        assert_eq!(
            (frame.remaining(), frame.u8("tag").unwrap()),
            (join.remaining(), 7)
        );
        assert_eq!(Request::from_frame(join).unwrap(), Some(add));
        let delete = content(|out| put!(out, 10_u8, room, 4_u64, None::<Caller>, VERSION));
        let Ok(Some(Request::Delete(deletion))) = Request::from_frame(delete) else {
            panic!("no deletion");
        };
        assert_eq!((deletion.topic, deletion.offset), (room, 4));
    }

    #[test]
    fn a_request_without_the_version_is_too_old() {
        let frame = content(|out| Request::Removal("ada".to_owned()).put(out));
        assert_eq!(Request::from_frame(frame).unwrap(), None);
    }

    #[test]
    fn a_list_keeps_the_data_of_its_last_messages_and_its_settings() {
        let mut last = LastMessage::default();
        last.set_data(Some(Data::Bytes(vec![255].into())));
        let row = Conversation {
            last: Some(last),
            muted: true,
            ..Conversation::default()
        };
        let answer = Answer {
            leader: None,
            cost: 3,
            response: Response::List(ListPage {
                rows: vec![Conversation::default(), row],
                next_after: None,
                unread_total: 1,
            }),
        };
        let mut out = BytesMut::new();
        answer.put_frame(&mut out, 1);
        let (_, frame) = take_frame(&mut out, 999).unwrap().unwrap();
        assert_eq!(Answer::from_frame(frame).unwrap(), answer);
    }
}
