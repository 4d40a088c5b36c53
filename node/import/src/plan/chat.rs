//! The chat whose lines an import is reading.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use anyhow::{Context as _, anyhow, ensure};
use wiber_protocol::{
    chat::{
        calls::Action,
        conversation::{people_of, side_of},
        import::{Content, ImportedParticipant, ImportedRecord, MAX_OWN_RUNS, Step, StepKind},
        labels::{Json, SettingsChange},
        message::{MAX_KEYS_OF_MESSAGE, MAX_KEYS_OF_PERSON, Reacted},
        rooms::{Grant, MAX_PARTICIPANTS, RightSet},
    },
    line::LineError,
    record::LARGEST_BODY_BYTES,
};

use super::{Rank, Steps};
use crate::{lines, spool::Spool};

/// A later time is probably in the wrong unit.
const MAX_MS_AHEAD: i64 = 24 * 60 * 60 * 1_000;

pub(super) fn mistake(error: LineError) -> anyhow::Error {
    anyhow!("{}", error.reason())
}

/// `reacted` has a message's keys, each with a person.
fn check_key_counts(reacted: &BTreeSet<(String, String)>) -> anyhow::Result<()> {
    let keys: BTreeSet<_> = reacted.iter().map(|(key, _)| key).collect();
    ensure!(
        keys.len() <= MAX_KEYS_OF_MESSAGE,
        "`reactions` has more than {MAX_KEYS_OF_MESSAGE} keys"
    );
    let mut counts = BTreeMap::new();
    for (_, person) in reacted {
        let count = counts.entry(person).or_insert(0);
        *count += 1;
        ensure!(
            *count <= MAX_KEYS_OF_PERSON,
            "`reactions` has more than {MAX_KEYS_OF_PERSON} keys of one person"
        );
    }
    Ok(())
}

struct Member {
    row: ImportedParticipant,
    /// See [`ImportedParticipant::own`]. Older runs are dropped once the count of unread messages need not be exact.
    own: VecDeque<(u64, u64)>,
    order: Option<i64>,
}

pub(super) struct OpenChat {
    pub channel: Arc<str>,
    data: Option<Json>,
    end: Option<u64>,
    order: Option<i64>,
    members: BTreeMap<Arc<str>, Member>,
    /// The offset of the last message that has passed its check, and the time of the last one that is not quiet.
    last_message: u64,
    last_line_ms: i64,
    /// The newest offset that a step has.
    last_step: u64,
    has_begun: bool,
}

pub(super) struct CheckedMessage {
    record: ImportedRecord,
    /// Their offsets are 0.
    amendments: Vec<ImportedRecord>,
}

impl OpenChat {
    pub(super) fn new(channel: Arc<str>, line: lines::Chat) -> anyhow::Result<Self> {
        line.data
            .iter()
            .try_for_each(Json::check_as_room_data)
            .map_err(mistake)?;
        StepKind::Gap {
            last: line.end.unwrap_or(0),
        }
        .check()
        .map_err(mistake)?;
        Ok(Self {
            channel,
            data: line.data,
            end: line.end,
            order: line.order,
            members: BTreeMap::new(),
            last_message: 0,
            last_line_ms: 0,
            last_step: 0,
            has_begun: false,
        })
    }

    pub(super) fn add_participant(&mut self, line: lines::Participant) -> anyhow::Result<()> {
        let person: Arc<str> = line.user.0.into();
        let mut settings = SettingsChange::default();
        settings.muted = line.muted.map(|flag| flag.0);
        settings.hidden = line.hidden.map(|flag| flag.0);
        settings.own = Some(line.own);
        let row = ImportedParticipant {
            person: person.clone(),
            grant: Grant {
                allow: line.allow.unwrap_or(RightSet::ALL),
                history: line.history.unwrap_or_default(),
            },
            joined_after: line.joined_after.unwrap_or(0),
            read: line.read.unwrap_or(u64::MAX),
            own: Vec::new(),
            settings,
        };
        StepKind::Participant(row.clone()).check().map_err(mistake)?;
        ensure!(
            self.last_message == 0,
            "the participants of a chat must stand before its messages"
        );
        ensure!(
            !self.members.contains_key(&person),
            "this participant has a line already"
        );
        ensure!(
            (self.members.len() as u64) < MAX_PARTICIPANTS,
            "a room has at most 20000 participants"
        );
        if people_of(&self.channel).is_some() {
            ensure!(
                side_of(&self.channel, &person).is_some(),
                "`user` is none of the conversation's two people"
            );
            let has_room_keys = line.allow.is_some()
                || line.history.is_some()
                || line.joined_after.is_some()
                || line.order.is_some();
            ensure!(
                !has_room_keys,
                "only a room's participant has `allow`, `history`, `joined_after` and `order`"
            );
        }
        self.members.insert(
            person,
            Member {
                row,
                own: VecDeque::new(),
                order: line.order,
            },
        );
        Ok(())
    }

    /// Fails if a third person writes or reacts in a conversation. No erasure would find that.
    pub(super) fn check_people(&self, line: &lines::Message) -> anyhow::Result<()> {
        let Some(people) = people_of(&self.channel) else {
            return Ok(());
        };
        let reactors = line
            .reactions
            .iter()
            .flatten()
            .flat_map(|reaction| &reaction.users);
        for name in line.user.iter().chain(reactors) {
            ensure!(
                people.iter().any(|person| **person == name.0),
                "{:?} is none of the conversation's two people",
                name.0
            );
        }
        Ok(())
    }

    pub(super) fn check_message(
        &mut self,
        line: lines::Message,
        now_ms: i64,
    ) -> anyhow::Result<CheckedMessage> {
        let data = line.data()?;
        ensure!(
            data.as_bytes().len() <= LARGEST_BODY_BYTES,
            "`data` has more than 8 MiB"
        );
        let time_ms = line.time.0;
        let newest_ms = line.edited.map_or(time_ms, |edited| edited.0.max(time_ms));
        ensure!(
            newest_ms <= now_ms + MAX_MS_AHEAD,
            "`time` or `edited` lies in the future"
        );
        let previous = self.last_message;
        let offset = line.offset.unwrap_or(previous + 1);
        ensure!(
            offset > previous,
            "`offset` must be above {previous}: a chat's offsets begin at 1, and rise from line to line"
        );
        ensure!(
            self.end.is_none_or(|end| offset <= end),
            "`offset` lies after the chat's `end`"
        );
        let user = line.user.map(|user| user.0);
        let amendment = |user, time_ms, action| ImportedRecord {
            offset: 0,
            user,
            time_ms,
            content: Content::Amendment {
                target: offset,
                action,
            },
        };
        let edit = line
            .edited
            .map(|edited| amendment(user.clone(), edited.0, Action::Edit(data.clone())));
        let mut amendments = Vec::from_iter(edit);
        let mut reacted = BTreeSet::new();
        for reaction in line.reactions.into_iter().flatten() {
            for person in reaction.users {
                if reacted.insert((reaction.key.clone(), person.0.clone())) {
                    let action = Action::React(Reacted {
                        key: reaction.key.clone(),
                        on: true,
                    });
                    amendments.push(amendment(Some(person.0), time_ms, action));
                }
            }
        }
        check_key_counts(&reacted)?;
        let member = user.as_deref().and_then(|user| self.members.get(user));
        let is_quiet = line.quiet.is_some_and(|flag| flag.0);
        let content = Content::Message {
            id: line.id.map_or_else(|| format!("import-{offset}"), |id| id.0),
            data,
            is_quiet,
            is_behind: member.is_some_and(|member| offset > member.row.read),
        };
        let record = ImportedRecord {
            offset,
            user,
            time_ms,
            content,
        };
        record.check().map_err(mistake)?;
        amendments
            .iter()
            .try_for_each(ImportedRecord::check)
            .map_err(mistake)
            .context("`reactions`")?;
        self.last_message = offset;
        if !is_quiet {
            self.last_line_ms = time_ms;
            self.note_own(&record);
        }
        Ok(CheckedMessage { record, amendments })
    }

    fn note_own(&mut self, record: &ImportedRecord) {
        let offset = record.offset;
        let member = record.user.as_deref().and_then(|user| self.members.get_mut(user));
        let Some(Member { own, .. }) = member.filter(|member| offset > member.row.read) else {
            return;
        };
        match own.back_mut().filter(|run| run.1 == offset) {
            Some(run) => run.1 += 1,
            None => own.push_back((offset, offset + 1)),
        }
        if own.len() > MAX_OWN_RUNS {
            own.pop_front();
        }
    }

    async fn step(&mut self, kind: StepKind, steps: &mut impl Steps) -> anyhow::Result<()> {
        let begin = (!std::mem::replace(&mut self.has_begun, true)).then(|| StepKind::Begin {
            data: self.data.take(),
            is_empty: !matches!(kind, StepKind::Record(_) | StepKind::Gap { .. }),
        });
        for kind in begin.into_iter().chain([kind]) {
            let channel = self.channel.clone();
            steps.add(Step { channel, kind }).await?;
        }
        Ok(())
    }

    /// Gives the waiting edits and reactions the free offsets below `next`.
    async fn add_amendments(
        &mut self,
        next: u64,
        waiting: &mut dyn Spool,
        steps: &mut impl Steps,
    ) -> anyhow::Result<()> {
        while self.last_step + 1 < next
            && let Some(mut record) = waiting.pop()?
        {
            self.last_step += 1;
            record.offset = self.last_step;
            self.step(StepKind::Record(record), steps).await?;
        }
        Ok(())
    }

    pub(super) async fn add_message(
        &mut self,
        message: CheckedMessage,
        waiting: &mut dyn Spool,
        steps: &mut impl Steps,
    ) -> anyhow::Result<()> {
        self.add_amendments(message.record.offset, waiting, steps).await?;
        self.last_step = message.record.offset;
        for amendment in message.amendments {
            waiting
                .push(amendment)
                .context("cannot write to a temporary file")?;
        }
        self.step(StepKind::Record(message.record), steps).await
    }

    pub(super) fn ranks(&self) -> impl Iterator<Item = Rank> {
        let order = self.order.unwrap_or(self.last_line_ms);
        let own = self.members.iter().filter_map(move |(person, member)| {
            Some((member.order.filter(|own| *own > order)?, Some(person.clone())))
        });
        [(order, None)]
            .into_iter()
            .chain(own)
            .map(|(order, person)| Rank {
                order,
                channel: Reverse(self.channel.clone()),
                person,
            })
    }

    pub(super) async fn end(mut self, waiting: &mut dyn Spool, steps: &mut impl Steps) -> anyhow::Result<()> {
        self.add_amendments(u64::MAX, waiting, steps).await?;
        if let Some(last) = self.end.filter(|end| *end > self.last_step) {
            self.step(StepKind::Gap { last }, steps).await?;
        }
        // Without a line, a person has read their conversation.
        let unnamed = people_of(&self.channel)
            .into_iter()
            .flatten()
            .filter(|person| !self.members.contains_key(&**person));
        let mut rows: Vec<_> = unnamed
            .map(|person| ImportedParticipant {
                person: person.into(),
                grant: Grant::default(),
                joined_after: 0,
                read: u64::MAX,
                own: Vec::new(),
                settings: SettingsChange::default(),
            })
            .collect();
        let members = std::mem::take(&mut self.members).into_values();
        rows.extend(members.map(|member| ImportedParticipant {
            own: member.own.into(),
            ..member.row
        }));
        for row in rows {
            self.step(StepKind::Participant(row), steps).await?;
        }
        self.step(StepKind::End, steps).await
    }
}
