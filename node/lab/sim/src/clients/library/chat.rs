//! People who talk. They send, repeat old messages, read and list, while an operator purges and deletes conversations.
//!
//! No action waits for an earlier one. The library prefers the leader, so half of the actions use a client that
//! reaches only one node, however far that node is behind.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use wiber_client::{Client, DirectMessage, PublishError, Published, ReadError, Refusal, calls::CallError};
use wiber_protocol::{
    chat::{
        calls::{Allowance, Declined, Listable, NewMessage, Position, Request, Response, Start},
        conversation::people_of,
        list_lines::ConversationQuery,
    },
    topic_op::Setting,
};

use super::Program;
use crate::{
    clients::Clients,
    cluster::Cluster,
    count::Count,
    say,
    topic_names::CONVERSATIONS,
    wait::until,
    world::oracle::chat::{Chat, Verdict},
};

const DEADLINE: Duration = Duration::from_secs(3);
const PAST_THE_END: u64 = 1_000_000;

struct People {
    program: Program,
    /// One client for each node.
    pinned: Vec<Client>,
    /// The newest message that each person has loaded, by topic and person.
    loaded: Mutex<BTreeMap<(&'static str, String), Position>>,
    /// The messages with `seen`, which may be repeated at any time.
    outbox: Mutex<Vec<NewMessage>>,
}

/// One thing that a person does.
struct Action<'a> {
    people: &'a People,
    program: &'a Program,
    client: &'a Client,
    number: u64,
    topic: &'static str,
    person: &'a str,
    /// The newest entry that any node had applied when the action began.
    floor: u64,
}

impl Clients {
    pub(crate) fn start_chat(cluster: &Cluster) -> Self {
        let has_gateway = cluster.world.settings().has_gateway;
        let clients = Self::without_tasks(cluster, u64::from(!has_gateway));
        // A gateway's faults last long, so its people are slow.
        let pauses_ms = if has_gateway {
            clients.start_gateway();
            [10, 500]
        } else {
            tokio::spawn(clients.publisher(0).run());
            [4, 50]
        };
        let pinned = clients.pinned_clients();
        let people = Arc::new(People {
            program: clients.program("chat", 0),
            pinned,
            loaded: Mutex::default(),
            outbox: Mutex::default(),
        });
        tokio::spawn(async move {
            let Program { clients, dice, .. } = &people.program;
            for number in (0..u64::MAX).take_while(|_| !clients.is_winding_down()) {
                clients.busy.fetch_add(1, Relaxed);
                tokio::spawn(people.clone().act(number));
                sleep(dice.duration_between(0, dice.pick(&pauses_ms))).await;
            }
        });
        clients
    }
}

impl People {
    async fn act(self: Arc<Self>, number: u64) {
        let Program {
            clients,
            client,
            dice,
            ..
        } = &self.program;
        let topic = dice.pick(&CONVERSATIONS);
        let person = people_of(topic).expect("a conversation")[dice.index(2)].to_string();
        let replicas = clients.cluster.hosts.iter().filter_map(|host| host.replica());
        let applied = replicas.map(|replica| replica.applied_index()).max();
        let action = Action {
            people: &self,
            program: &self.program,
            client: self
                .pinned
                .get(dice.index(2 * self.pinned.len()))
                .unwrap_or(client),
            number,
            topic,
            person: &person,
            floor: applied.max(self.program.oracle().current_index()).unwrap_or(0),
        };
        if let Ok(Err(text)) = timeout(2 * DEADLINE, Box::pin(action.run())).await {
            self.program
                .fail(&format!("action {number} after entry {}: {text}", action.floor));
        }
        clients.busy.fetch_sub(1, Relaxed);
    }
}

impl Action<'_> {
    async fn run(&self) -> Verdict {
        match self.program.dice.between(0, 100) {
            0..35 => self.send(&self.new_message()).await,
            35..53 => self.repeat().await,
            53..65 => self.mark_read().await,
            65..80 => self.load_history().await,
            80..89 => self.list_as_user().await,
            89..98 => self.list().await,
            _ => self.operate().await,
        }
    }

    /// Traces an answer, and waits until the oracle knows every entry that the answer can depend on.
    async fn note(&self, answer: &(impl Debug + Sync)) {
        let Self {
            program,
            number,
            topic,
            person,
            ..
        } = self;
        say!(
            program.world(),
            program.name,
            "{number} {person} {topic}: {answer:?}"
        );
        until(|| {
            program.clients.cluster.run_oracle_checks();
            program.oracle().current_index().is_some()
        })
        .await;
    }

    fn check(&self, count: Count, check: impl FnOnce(&mut Chat) -> Verdict) -> Verdict {
        self.program.clients.count_operation();
        self.program.world().count(count);
        self.program.oracle().with_chat(check)
    }

    async fn call<T>(&self, call: Request, pick: fn(Response) -> Option<T>) -> Result<T, CallError> {
        self.client
            .call(call, Instant::now() + DEADLINE, &mut 0, pick)
            .await
    }

    /// Returns how far one of the person's devices has read.
    fn position(&self) -> Position {
        let key = (self.topic, self.person.to_owned());
        let mut position = self.people.loaded.lock().get(&key).cloned().unwrap_or_default();
        position.offset = position
            .offset
            .saturating_sub(self.program.dice.pick(&[0, 0, 1, 5]));
        position
    }

    fn new_message(&self) -> NewMessage {
        let (dice, id, mut seen) = (&self.program.dice, format!("m{}", self.number), self.position());
        if dice.permille(20) {
            seen.offset = PAST_THE_END;
        }
        let message = NewMessage {
            topic: self.topic.to_owned(),
            person: self.person.to_owned(),
            body: format!("{}: {id} {}", self.person, "x".repeat(dice.index(400))).into(),
            id,
            seen: dice.permille(850).then_some(seen),
            is_quiet: dice.permille(250),
            user: None,
        };
        self.people
            .outbox
            .lock()
            .extend(message.seen.is_some().then(|| message.clone()));
        message
    }

    async fn repeat(&self) -> Verdict {
        let dice = &self.program.dice;
        let age = dice.index(dice.pick(&[3, 20, 200]));
        let Some(message) = self.people.outbox.lock().iter().nth_back(age).cloned() else {
            return Ok(());
        };
        self.send(&message).await
    }

    async fn send_direct(&self, new: &NewMessage) -> Result<Published, PublishError> {
        let people = people_of(&new.topic).expect("a conversation");
        let text = String::from_utf8_lossy(&new.body[new.person.len() + ": ".len()..]);
        let message = DirectMessage::new(&new.person, &people[usize::from(people[0] == new.person)], &text);
        let mut message = message.expect("valid names").id(&new.id).quiet(new.is_quiet);
        if let Some(seen) = &new.seen {
            message = message.seen(seen.offset);
        }
        self.client.send_direct(&message.deadline(DEADLINE)).await
    }

    async fn send(&self, new: &NewMessage) -> Verdict {
        let (program, NewMessage { topic, id, .. }, mut cost) = (self.program, new, 0);
        program
            .oracle()
            .with_chat(|chat| chat.talk(topic).begin_send(new));
        let may_search = program.dice.permille(900);
        let result = if program.dice.permille(500) {
            Ok(self.send_direct(new).await)
        } else {
            let user = Some(Allowance {
                is_granted: true,
                may_create: true,
                may_search,
            });
            let message = NewMessage { user, ..new.clone() };
            self.client
                .send_as_person(message, Instant::now() + DEADLINE, &mut cost)
                .await
        };
        self.note(&(id, topic, &new.seen, &result)).await;
        let is_lost = match result {
            Ok(Ok(stored)) => {
                let count = if stored.duplicate && cost > 0 {
                    Count::ChatRepeatFound
                } else {
                    Count::ChatSent
                };
                return self.check(count, |chat| chat.talk(topic).check_stored(id, stored.offset));
            }
            Ok(Err(PublishError::Unknown(_))) | Err(CallError::Unknown(_)) => return Ok(()),
            Ok(Err(error)) if error.refusal() == Some(Refusal::UnknownSeen) => true,
            Err(CallError::Declined(Declined::LostPosition | Declined::CannotTell)) => true,
            Err(CallError::Declined(Declined::NeedsSearch)) if !may_search => false,
            Ok(Err(PublishError::Unavailable(_))) => false,
            Ok(Err(error)) => tolerate(CallError::rejected(error.to_string())).map(|()| false)?,
            Err(error) => tolerate(error).map(|()| false)?,
        };
        if let Some(seen) = new.seen.as_ref().filter(|_| is_lost) {
            self.check(Count::ChatPositionLost, |chat| {
                chat.talk(topic).check_lost(self.floor, seen.offset)
            })?;
        }
        program
            .oracle()
            .with_chat(|chat| chat.talk(topic).check_refused(id))
    }

    async fn mark_read(&self) -> Verdict {
        let (
            &Self {
                program,
                topic,
                person,
                ..
            },
            mut position,
        ) = (self, self.position());
        if position.offset > 0 {
            position.offset += program.dice.pick(&[0, 0, 0, 4]);
        }
        let asked = position.offset;
        program
            .oracle()
            .with_chat(|chat| chat.talk(topic).begin_read(topic, person, asked));
        let result = if program.dice.permille(500) {
            self.client
                .mark_read(topic, person, asked)
                .await
                .map_err(as_call_error)
        } else {
            let (topic, person) = (topic.to_owned(), person.to_owned());
            self.call(
                Request::Read {
                    topic,
                    person,
                    position,
                },
                Response::marker,
            )
            .await
        };
        self.note(&("read", asked, &result)).await;
        result.map_or_else(tolerate, |read| {
            self.check(Count::ChatRead, |chat| {
                chat.talk(topic)
                    .check_read(self.floor, (topic, person), asked, read)
            })
        })
    }

    async fn load_history(&self) -> Verdict {
        let (dice, topic, Position { offset, epoch }) = (&self.program.dice, self.topic, self.position());
        let start = dice.pick(&[
            Start::Newest,
            Start::Oldest,
            Start::After(offset),
            Start::Before(offset),
        ]);
        let limit = dice.between(1, 20);
        let call = Request::History {
            caller: wiber_protocol::chat::calls::Caller {
                person: self.person.to_owned(),
                is_granted: true,
            },
            topic: topic.to_owned(),
            start,
            epoch,
            limit,
        };
        let result = self.call(call, Response::history).await;
        self.note(&(start, result.as_ref().map(|page| page.high_watermark)))
            .await;
        match result {
            Ok(page) => {
                let (offset, epoch) = (page.high_watermark, page.epoch.to_string());
                (self.people.loaded.lock())
                    .insert((topic, self.person.to_owned()), Position { offset, epoch });
                self.check(Count::ChatHistory, |chat| {
                    chat.talk(topic).check_history(self.floor, start, limit, &page)
                })
            }
            Err(CallError::Declined(Declined::LostPosition)) if start == Start::After(offset) => self
                .check(Count::ChatPositionLost, |chat| {
                    chat.talk(topic).check_lost(self.floor, offset)
                }),
            Err(error) => tolerate(error),
        }
    }

    async fn list(&self) -> Verdict {
        let query = ConversationQuery::new(self.person);
        let result = self.client.conversations(&query).await.map_err(as_call_error);
        self.note(&("list", result.as_ref().err())).await;
        result.map_or_else(tolerate, |page| {
            self.check(Count::ChatListed, |chat| {
                chat.check_list(self.floor, self.person, &page.conversations, false)
            })
        })
    }

    async fn list_as_user(&self) -> Verdict {
        let call = Request::List {
            person: self.person.to_owned(),
            after: None,
            limit: self.program.dice.between(1, 5),
            listable: Listable {
                has_sorted: true,
                ..Listable::default()
            },
        };
        let result = self.call(call, Response::list).await;
        self.note(&("unread", result.as_ref().map(|page| page.unread_total)))
            .await;
        result.map_or_else(tolerate, |page| {
            let rows = &page.rows;
            self.check(Count::ChatListed, |chat| {
                chat.check_list(self.floor, self.person, rows, page.next_after.is_some())?;
                chat.check_unread_total(self.floor, self.person, page.unread_total)
            })
        })
    }

    /// The oracle learns the outcome from the log. The first conversation keeps all its messages.
    async fn operate(&self) -> Verdict {
        let (client, dice, topic) = (self.client, &self.program.dice, self.topic);
        let result = match dice.between(0, 6) {
            _ if topic == CONVERSATIONS[0] => return Ok(()),
            0 => client.delete_topic(topic).await,
            1 => client.set_topic(topic, &[Setting::MaxAgeMs(Some(2_000))]).await,
            2 => client.set_topic(topic, &[Setting::MaxRecords(Some(12))]).await,
            _ => {
                client
                    .purge_topic(topic, Some(self.position().offset + 2), None)
                    .await
            }
        };
        self.note(&("operator", result)).await;
        Ok(())
    }
}

fn as_call_error(error: ReadError) -> CallError {
    match error {
        ReadError::Unavailable(text) => CallError::Unavailable(text),
        error => CallError::rejected(error.to_string()),
    }
}

/// Accepts the errors that faults can cause.
pub(super) fn tolerate(error: CallError) -> Verdict {
    match error {
        CallError::Unavailable(_) | CallError::Unknown(_) | CallError::Declined(Declined::Overloaded) => {
            Ok(())
        }
        CallError::Rejected(failure) if failure.line.contains("disk is full") => Ok(()),
        error => Err(format!("no fault explains {error:?}")),
    }
}
