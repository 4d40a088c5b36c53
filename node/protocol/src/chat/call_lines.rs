//! The calls that a backend can also make with a line: `SEND`, `ROOM`, `ROOMS`, `BLOCK`, `UNBLOCK`, `DELETE` and `ERASE`.
//! `CALL` makes the calls of [the table](super::calls::CALLS), by their name and with their JSON.

use crate::{
    chat::{
        calls::{Call, Deletion, NewMessage, Position, Request, Response},
        data::Data,
        people::push_json,
        rooms::{DEFAULT_PAGE, GrantChange},
    },
    line::{
        LineError, push_fmt,
        words::{ensure, expect_no_more_words, next_word, parse_number, percent_decode, take_word},
    },
};

const USAGE_SEND: LineError =
    LineError::Usage("SEND <topic> <person> <id> [--seen <offset>] [--quiet] <JSON value>");
const USAGE_ROOM: LineError = LineError::Usage(
    "ROOM ADD <room> <person> [--allow <rights>] [--history all|since_joining], ROOM REMOVE <room> <person>, or \
     ROOM LIST <room> [--after <person>] [--limit <n>]",
);
const USAGE_ROOMS: LineError = LineError::Usage("ROOMS [--after <room>] [--limit <n>]");
const USAGE_BLOCK: LineError = LineError::Usage("BLOCK <person> <other>, or UNBLOCK <person> <other>");
const USAGE_DELETE: LineError = LineError::Usage("DELETE <topic> <offset>");
const USAGE_ERASE: LineError = LineError::Usage("ERASE <person> [--messages]");

/// The words of a line that are not parsed yet.
struct Words<'a> {
    rest: &'a str,
    usage: LineError,
}

impl<'a> Words<'a> {
    fn word(&mut self) -> Result<&'a str, LineError> {
        let word;
        (word, self.rest) = take_word(self.rest, self.usage)?;
        Ok(word)
    }

    fn person(&mut self) -> Result<String, LineError> {
        percent_decode(self.word()?)
    }

    /// Takes the next word if it is `option`.
    fn flag(&mut self, option: &str) -> bool {
        let (word, rest) = next_word(self.rest);
        if word == option {
            self.rest = rest;
        }
        word == option
    }

    /// Takes the values of two options, in any order.
    fn options(&mut self, names: [&str; 2]) -> Result<[Option<&'a str>; 2], LineError> {
        let mut values = [None; 2];
        while let Some(at) = (0..2).find(|at| values[*at].is_none() && self.flag(names[*at])) {
            values[at] = Some(self.word()?);
        }
        Ok(values)
    }

    fn page(&mut self) -> Result<(Option<&'a str>, u64), LineError> {
        let [after, limit] = self.options(["--after", "--limit"])?;
        Ok((after, limit.map_or(Ok(DEFAULT_PAGE), parse_number)?))
    }

    fn message(&mut self) -> Result<NewMessage, LineError> {
        let (topic, person, id) = (self.word()?.to_owned(), self.person()?, self.word()?.to_owned());
        let mut is_quiet = self.flag("--quiet");
        let seen = self
            .flag("--seen")
            .then(|| parse_number(self.word()?))
            .transpose()?;
        is_quiet = is_quiet || self.flag("--quiet");
        let json = std::mem::take(&mut self.rest).trim();
        ensure(
            serde_json::from_str::<serde::de::IgnoredAny>(json).is_ok(),
            self.usage,
        )?;
        let data = if json.starts_with('"') {
            let text: String = serde_json::from_str(json).map_err(|_| LineError::NOT_UTF8)?;
            ensure(!text.trim().is_empty(), LineError::Usage("the message is empty"))?;
            Data::Text(text)
        } else {
            Data::Json(json.to_owned())
        };
        Ok(NewMessage {
            topic,
            body: data.body_from_backend(&person),
            person,
            id,
            seen: seen.map(|offset| Position {
                offset,
                epoch: String::new(),
            }),
            is_quiet,
            user: None,
        })
    }

    fn room_call(&mut self) -> Result<Request, LineError> {
        let (action, room) = (self.word()?, self.word()?.to_owned());
        Ok(match action {
            "ADD" => {
                let person = self.person()?;
                let [allow, history] = self.options(["--allow", "--history"])?;
                let change = GrantChange {
                    allow: allow.map(str::parse).transpose().map_err(LineError::Usage)?,
                    history: history.map(str::parse).transpose().map_err(LineError::Usage)?,
                };
                Request::Add { room, person, change }
            }
            "REMOVE" => Request::Leave {
                room,
                person: self.person()?,
                is_own: false,
            },
            "LIST" => {
                let (after, limit) = self.page()?;
                Request::Participants {
                    room,
                    after: after.map(percent_decode).transpose()?,
                    limit,
                    user: None,
                }
            }
            _ => return Err(self.usage),
        })
    }
}

/// Parses a line without its end.
fn parse(line: &[u8]) -> Result<Request, LineError> {
    let (verb, rest) = next_word(str::from_utf8(line).map_err(|_| LineError::NOT_UTF8)?);
    let usage = match verb {
        "SEND" => USAGE_SEND,
        "ROOM" => USAGE_ROOM,
        "ROOMS" => USAGE_ROOMS,
        "BLOCK" | "UNBLOCK" => USAGE_BLOCK,
        "DELETE" => USAGE_DELETE,
        "ERASE" => USAGE_ERASE,
        _ => return Err(LineError::Unknown),
    };
    let mut words = Words { rest, usage };
    let request = match verb {
        "SEND" => Request::Send(words.message()?),
        "ROOM" => words.room_call()?,
        "ROOMS" => {
            let (after, limit) = words.page()?;
            Request::Rooms {
                after: after.map(str::to_owned),
                limit,
            }
        }
        "DELETE" => Request::Delete(Deletion {
            topic: words.word()?.to_owned(),
            offset: parse_number(words.word()?)?,
            epoch: String::new(),
            caller: None,
        }),
        "ERASE" => Request::Erase {
            person: words.person()?,
            messages: words.flag("--messages"),
        },
        _ => Request::Block {
            blocker: words.person()?,
            blocked: words.person()?,
            holds: verb == "BLOCK",
            is_own: false,
        },
    };
    expect_no_more_words(words.rest, usage)?;
    request.check().map(|()| request)
}

/// Parses a line with any of the verbs, including `CALL`. An error is the line with which to answer.
pub fn parse_request(line: &[u8]) -> Result<Request, String> {
    let Some(("CALL", rest)) = str::from_utf8(line).ok().map(next_word) else {
        return parse(line).map_err(|error| error.to_string());
    };
    let (name, arguments) = next_word(rest);
    let Some((call, _)) = Call::of_backend().find(|(call, _)| call.name == name) else {
        let names: Vec<&str> = Call::of_backend().map(|(call, _)| call.name).collect();
        return Err(format!("ERR usage: CALL {} <JSON object>", names.join("|")));
    };
    let request = call.ask_as_backend(arguments.as_bytes());
    request.map_err(|unfit| format!("ERR usage: {}", unfit.to_string().replace(char::is_control, " ")))
}

/// Appends the answer to one of these lines, with its end. `sent_id` is the id of the message, if the line was `SEND`.
pub fn write_response(response: &Response, sent_id: Option<&str>, out: &mut Vec<u8>) {
    match response {
        Response::Failed(failure) => push_fmt(out, format_args!("{failure}\n")),
        Response::Stored(stored) if let Some(id) = sent_id => {
            push_fmt(out, format_args!("{}\n", stored.line(id)));
        }
        Response::Changed(has_changed) => push_fmt(out, format_args!("OK changed {has_changed}\n")),
        Response::Joined(participant) => push_json(out, "OK participant", participant),
        Response::Erased(erased) => push_json(out, "OK erased", erased),
        Response::Participants(page) => push_json(out, "OK participants", page),
        Response::Rooms(page) => push_json(out, "OK rooms", page),
        response => push_json(out, "OK result", response),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_gets_its_sender_and_other_json_stays_as_it_is() {
        let body = |line: &str| match parse(line.as_bytes())? {
            Request::Send(message) => Ok((
                message.body,
                message.is_quiet,
                message.seen.map(|seen| seen.offset),
            )),
            _ => Err(LineError::Unknown),
        };
        assert_eq!(
            body(r#"SEND r a%20b 1 "--quiet\n""#),
            Ok(("a b: --quiet\n".into(), false, None))
        );
        assert_eq!(
            body("SEND r a 1 --seen 4 --quiet {\"a\": 1}"),
            Ok(("{\"a\": 1}".into(), true, Some(4)))
        );
        assert_eq!(body("SEND r a 1 hello"), Err(USAGE_SEND));
    }

    #[test]
    fn wrong_names_and_options_are_refused() {
        for line in [
            "ROOM ADD dm:a:b a",
            "ROOM ADD r.* a",
            "ROOM ADD #a a",
            "ROOM ADD r a --allow write",
            "ROOM ADD r a --history all --history all",
            "ROOM REMOVE r a b",
            "BLOCK a a",
            "DELETE r first",
        ] {
            assert!(parse(line.as_bytes()).is_err(), "{line}");
        }
        assert!(parse(b"ROOM ADD r a --history all --allow none").is_ok());
    }
}
