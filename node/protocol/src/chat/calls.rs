//! The calls of people who talk.
//!
//! [`CALLS`] has a row for each call that has a name. The users' port, the line `CALL` and `POST /api/chat/{call}` find a
//! call there, and turn its JSON into a [`Request`]. A node answers with a [`Response`].

mod amendment;
mod arguments;
mod asker;
mod declined;
mod epoch;
mod failure;
mod form;
mod listable;
mod pages;
mod report;
mod request;
mod response;
mod table;

pub use self::{
    amendment::{Action, Amendment},
    arguments::{Asked, Draft, Typing},
    asker::{Allowance, Asker, Caller, Unfit},
    declined::Declined,
    epoch::{Absence, Deletions, Epoch, Origin},
    failure::{Cause, Failure},
    form::{ACCEPTED, Answer, REQUEST, take_frame},
    listable::{Listable, matches_wildcard},
    pages::{
        Changes, HistoryPage, ListPage, MAX_UNREAD_TOTAL, Opened, PAGE_BYTES, PAGE_MESSAGES, StoredMessage,
        Summary,
    },
    report::{Report, Reported},
    request::{
        DEFAULT_MESSAGES, Deletion, MessagesQuery, NewMessage, Position, Repeated, Request, Setting, Start,
        UnreadQuery, Window,
    },
    response::{ChatChanged, Response, RoomData, Stored, UnreadTotal},
    table::{CALLS, Call, ForBackend, ForUsers, Order, Rate, Role, parse_arguments},
};
