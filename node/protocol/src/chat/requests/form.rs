//! How requests and responses travel.
//!
//! The released enums `Call` and [`Reply`] cannot grow, so these types extend them. A peer of 0.5.0 ignores the bytes
//! after the form that it knows:
//!
//! ```text
//! request  = (call | a later request) · version: u8
//! response = reply · { data · edited, for each last message in it }* · [labels] | a later response
//! ```

use bytes::BytesMut;

use super::{
    Amendment, Answered, Deletion, MessagesQuery, Report, Reported, Request, Response, Setting, Stored,
    UnreadQuery, Window,
};
use crate::{
    chat::{
        calls::Reply,
        conversation::{Conversation, LastMessage},
    },
    codec::{Compact, DecodeError, Reader, Wire},
    put, wire,
};

/// The tags below this one belong to `Call` and [`Reply`].
const FIRST_LATER_TAG: u8 = 16;

/// Returns the last messages in a reply, as `$iter` and `$as_ref` give them.
macro_rules! last_messages {
    ($reply:expr, $iter:ident, $as_ref:ident) => {
        match $reply {
            Reply::List(page) => page.rows.$iter().filter_map(|row| row.last.$as_ref()).collect(),
            Reply::News(changes) => (changes.rows.$iter().filter_map(|row| row.last.$as_ref()))
                .chain(changes.rooms.$iter().filter_map(|room| room.last.$as_ref()))
                .collect(),
            _ => Vec::new(),
        }
    };
}

/// Writes the released form, and then what later versions have added to it.
fn put_reply(reply: &Reply, out: &mut BytesMut) {
    put!(out, *reply);
    let lines: Vec<&LastMessage> = last_messages!(reply, iter, as_ref);
    for last in lines {
        put!(out, last.data, last.edited);
    }
    let has_labels = |row: &Conversation| row.data.is_some() || row.muted || row.hidden || row.own.is_some();
    if let Reply::List(page) = reply
        && page.rows.iter().any(has_labels)
    {
        for row in &page.rows {
            put!(out, row.data, row.muted, row.hidden, row.own);
        }
    }
}

fn read_reply(reader: &mut Reader, what: &'static str) -> Result<Reply, DecodeError> {
    let mut reply: Reply = reader.get(what)?;
    if reader.remaining() > 0 {
        let lines: Vec<&mut LastMessage> = last_messages!(&mut reply, iter_mut, as_mut);
        for last in lines {
            last.set_data(reader.get(what)?);
            last.edited = reader.get(what)?;
        }
    }
    if let Reply::List(page) = &mut reply
        && reader.remaining() > 0
    {
        for row in &mut page.rows {
            row.data = reader.get(what)?;
            row.muted = reader.get(what)?;
            row.hidden = reader.get(what)?;
            row.own = reader.get(what)?;
        }
    }
    Ok(reply)
}

impl Wire for Request {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Call(call) => put!(out, *call),
            Self::Amend(amendment) => put!(out, 16_u8, *amendment),
            Self::Messages(query) => put!(out, 17_u8, *query),
            Self::Unread(query) => put!(out, 18_u8, *query),
            Self::Delete(deletion) => put!(out, 19_u8, *deletion),
            Self::Set(setting) => put!(out, 20_u8, *setting),
            Self::RoomData(room) => put!(out, 21_u8, *room),
            Self::SetRoomData { room, data } => put!(out, 22_u8, *room, *data),
            Self::Blocks { person, after, limit } => put!(out, 23_u8, *person, *after, *limit),
            Self::UnreadTotal(person) => put!(out, 24_u8, *person),
            Self::Rows { person, after } => put!(out, 25_u8, *person, *after),
            Self::Report(report) => put!(out, 26_u8, *report),
            Self::Recognise(request) => put!(out, 27_u8, **request),
            Self::AnnounceEvents { queue, limit } => put!(out, 28_u8, *queue, *limit),
            Self::Export { person, after } => put!(out, 29_u8, *person, *after),
            Self::Import(steps) => put!(out, 30_u8, *steps),
            Self::ImportLines(import) => put!(out, 31_u8, *import),
            Self::Row { person, channel } => put!(out, 32_u8, *person, *channel),
            Self::Add { room, person, change } => put!(out, 33_u8, *room, *person, *change),
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        if reader.clone().u8(what)? < FIRST_LATER_TAG {
            return reader.get(what).map(Self::Call);
        }
        match reader.u8(what)? {
            16 => reader.get(what).map(Self::Amend),
            17 => reader.get(what).map(Self::Messages),
            18 => reader.get(what).map(Self::Unread),
            19 => reader.get(what).map(Self::Delete),
            20 => reader.get(what).map(Self::Set),
            21 => reader.get(what).map(Self::RoomData),
            22 => Ok(Self::SetRoomData {
                room: reader.get(what)?,
                data: reader.get(what)?,
            }),
            23 => Ok(Self::Blocks {
                person: reader.get(what)?,
                after: reader.get(what)?,
                limit: reader.get(what)?,
            }),
            24 => reader.get(what).map(Self::UnreadTotal),
            25 => Ok(Self::Rows {
                person: reader.get(what)?,
                after: reader.get(what)?,
            }),
            26 => reader.get(what).map(Self::Report),
            // Only these two can be within, so that no frame nests without a bound.
            27 => match reader.clone().u8(what)? {
                0 | 16 => reader.get(what).map(Box::new).map(Self::Recognise),
                other => Err(DecodeError::unknown(what, other)),
            },
            28 => Ok(Self::AnnounceEvents {
                queue: reader.get(what)?,
                limit: reader.get(what)?,
            }),
            29 => Ok(Self::Export {
                person: reader.get(what)?,
                after: reader.get(what)?,
            }),
            30 => reader.get(what).map(Self::Import),
            31 => reader.get(what).map(Self::ImportLines),
            32 => Ok(Self::Row {
                person: reader.get(what)?,
                channel: reader.get(what)?,
            }),
            33 => Ok(Self::Add {
                room: reader.get(what)?,
                person: reader.get(what)?,
                change: reader.get(what)?,
            }),
            other => Err(DecodeError::unknown(what, other)),
        }
    }
}

/// A response must be the end of its frame.
impl Wire for Response {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Reply(reply) => put_reply(reply, out),
            Self::Failed(failure) => put!(out, 16_u8, *failure),
            Self::Stored(stored) => put!(out, 17_u8, *stored),
            Self::Messages(page) => put!(out, 18_u8, *page),
            Self::Unread(counts) => put!(out, 19_u8, *counts),
            Self::RoomData(data) => put!(out, 20_u8, *data),
            Self::Blocks(page) => put!(out, 21_u8, *page),
            Self::UnreadTotal(total) => put!(out, 22_u8, *total),
            Self::Rows(rows) => put!(out, 23_u8, *rows),
            Self::Reported(reported) => put!(out, 24_u8, *reported),
            Self::Exported(page) => put!(out, 25_u8, *page),
            Self::Imported(imported) => put!(out, 26_u8, *imported),
            Self::ImportedLines(summary) => put!(out, 28_u8, *summary),
            Self::Labelled(labels, reply) => {
                put!(out, 27_u8, *labels);
                put_reply(reply, out);
            }
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        if reader.clone().u8(what)? < FIRST_LATER_TAG {
            return read_reply(reader, what).map(Self::Reply);
        }
        match reader.u8(what)? {
            16 => reader.get(what).map(Self::Failed),
            17 => reader.get(what).map(Self::Stored),
            18 => reader.get(what).map(Self::Messages),
            19 => reader.get(what).map(Self::Unread),
            20 => reader.get(what).map(Self::RoomData),
            21 => reader.get(what).map(Self::Blocks),
            22 => reader.get(what).map(Self::UnreadTotal),
            23 => reader.get(what).map(Self::Rows),
            24 => reader.get(what).map(Self::Reported),
            25 => reader.get(what).map(Self::Exported),
            26 => reader.get(what).map(Self::Imported),
            27 => Ok(Self::Labelled(reader.get(what)?, read_reply(reader, what)?)),
            28 => reader.get(what).map(Self::ImportedLines),
            other => Err(DecodeError::unknown(what, other)),
        }
    }
}

wire! { Compact:
    struct Amendment { channel, offset, action, person, id, seen, epoch, user }
    struct MessagesQuery { channel, window, limit, epoch, caller }
    enum Window { 0 => Newest, 1 => Before(offset), 2 => After(offset), 3 => Around(offset) }
    struct Deletion { topic, offset, epoch, caller }
    struct Setting { channel, caller, change }
    struct Report { queue, channel, offset, epoch, reason, caller }
    struct Reported { duplicate, bytes }
    struct UnreadQuery { room, end, markers }
    struct Stored { offset, duplicate, logical_time }
    struct Answered { leader, cost, response }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chat::{
        calls::{Answer, Call, ListPage, take_frame},
        data::Data,
    };

    fn encoded(value: &impl Wire) -> Reader {
        let mut out = BytesMut::new();
        value.put(&mut out);
        Reader::new(out.freeze())
    }

    fn list(data: Option<Data>) -> Reply {
        let mut last = LastMessage::default();
        last.set_data(data);
        let rows = vec![
            Conversation::default(),
            Conversation {
                last: Some(last),
                ..Conversation::default()
            },
        ];
        Reply::List(ListPage {
            rows,
            next_after: None,
            unread_total: 1,
        })
    }

    #[test]
    fn peers_of_0_5_0_and_of_today_read_each_others_frames() {
        let call = Call::Removal("ada".to_owned());
        let mut out = BytesMut::new();
        Request::Call(call.clone()).put_frame(&mut out, 1);
        let (_, mut frame) = take_frame(&mut out, 99).unwrap().unwrap();
        assert_eq!(frame.get::<Call>("call").unwrap(), call);
        assert!(!Request::is_from_older_client(&frame));
        let mut frame = encoded(&call);
        assert_eq!(frame.get::<Request>("request").unwrap(), call.into());
        assert!(Request::is_from_older_client(&frame));

        let answered = |reply: Reply| Answered {
            leader: None,
            cost: 3,
            response: reply.into(),
        };
        let new = answered(list(Some(Data::Bytes(vec![255].into()))));
        let old = Answer {
            leader: None,
            cost: 3,
            reply: list(None),
        };
        assert_eq!(encoded(&new).get::<Answered>("answer").unwrap(), new);
        assert_eq!(encoded(&new).get::<Answer>("answer").unwrap(), old);
        assert_eq!(
            encoded(&old).get::<Answered>("answer").unwrap(),
            answered(list(None))
        );
    }
}
