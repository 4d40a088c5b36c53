//! Devices that follow channels and their own lists. They go away, return at either gateway, and must end with what a new
//! device would load.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::StreamExt as _;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use wiber_client::{Subscribe, SubscribeStart, SubscriptionEvent, Window, tails::TopicEnd};
use wiber_feeds::{Event, Reader, Record, SubscriptionAccess, Verdict as Judged};
use wiber_protocol::{
    chat::{
        calls::{Opened, Position, Request, Response, Start},
        message::{self, Envelope},
        op::HEADER_DELETED,
        people::NewsKind,
        rooms::Right,
    },
    line::OriginLine,
};

use super::{Action, Application, CHECK_INTERVAL, gateway::RoomGateway, people_in};
use crate::{
    clients::{Gateway, library::chat::tolerate},
    count::Count,
    say,
    topic_names::{CHANNELS, PEOPLE},
    world::oracle::rooms::Thread,
};

/// Whether the device has agreed with the log after the last action.
type Settled = Result<bool, String>;

/// What a device keeps of one channel while it is away.
#[derive(Default)]
struct Saved {
    position: Option<Position>,
    /// The device has all records after this offset.
    complete_after: u64,
    offsets: BTreeSet<u64>,
    /// The first visible offset when the thread was loaded.
    start: u64,
    thread: Thread,
}

impl Application {
    pub(super) fn start_devices(self: &Arc<Self>) {
        for topic in CHANNELS {
            for person in people_in(topic) {
                self.spawn(format!("the device of {person} in {topic}"), |app| async move {
                    let mut saved = Saved::default();
                    loop {
                        let (gateway, action) = app.connect(topic, person).await;
                        if action.subscribe(gateway, &mut saved).await? {
                            return Ok(());
                        }
                    }
                });
            }
        }
        for person in PEOPLE {
            self.spawn(format!("the list of {person}"), |app| async move {
                loop {
                    let (gateway, action) = app.connect(CHANNELS[0], person).await;
                    let settled = action.follow_list(gateway).await;
                    gateway.followers.lock().remove(person);
                    gateway.rows.lock().unfollow(person);
                    if settled? {
                        return Ok(());
                    }
                }
            });
        }
    }

    async fn connect(&self, topic: &'static str, person: &'static str) -> (&RoomGateway, Action<'_>) {
        let dice = &self.program.dice;
        sleep(dice.duration_between(20, dice.pick(&[200, 1_500]))).await;
        let gateway = &self.gateways[dice.index(self.gateways.len())];
        gateway.await_news(1).await;
        (gateway, self.action(&gateway.base.client, topic, person))
    }

    fn is_device_leaving(&self) -> bool {
        !self.program.clients.is_winding_down() && self.program.dice.permille(30)
    }
}

fn new_reader(gateway: &RoomGateway, topic: &str, offset: u64, opened: &Opened) -> Reader {
    let subscribe = Subscribe::new(topic).start(SubscribeStart::From(offset + 1));
    let reader = Reader::new(gateway.base.feeds.clone(), Gateway::budget(), &subscribe);
    let mut reader = reader.expect("a valid subscription");
    let created_index = opened.epoch.created_index();
    reader.use_known_end(TopicEnd {
        log_start_offset: opened.log_start_offset,
        next_offset: opened.high_watermark + 1,
        origin: OriginLine {
            created_index,
            applied_index: created_index.unwrap_or(opened.log_index),
            now_us: 0,
        },
        cluster: opened.epoch.cluster.clone(),
    });
    reader
}

impl Action<'_> {
    /// Recovers from the saved position if that is possible, and loads the newest messages otherwise.
    async fn subscribe(&self, gateway: &RoomGateway, saved: &mut Saved) -> Settled {
        let access = gateway.register(self.topic, self.person);
        let call = Request::Open {
            topic: self.topic.to_owned(),
            caller: self.caller(),
            right: Right::Subscribe,
            saved: saved.position.clone(),
        };
        let result = self.call(call, Response::opened).await;
        self.note(&("open", saved.position.as_ref().map(|at| at.offset), &result))
            .await;
        let opened = match result {
            Ok(opened) => opened,
            Err(error) => {
                self.explain(error, Right::Subscribe, false)?;
                return self
                    .app
                    .has_settled(|| self.model(|of| of.check_outsider(self.person)));
            }
        };
        access.open(opened.log_index, opened.access);
        let resumed = saved
            .position
            .as_ref()
            .filter(|_| opened.can_resume)
            .map(|at| at.offset);
        let offset = resumed.unwrap_or(opened.high_watermark);
        if resumed.is_none() {
            let page = self.load_history(Start::Before(offset + 1)).await?;
            saved.offsets = page
                .iter()
                .flat_map(|page| &page.messages)
                .map(|of| of.offset)
                .collect();
            saved.complete_after = saved.offsets.first().map_or(offset, |first| first - 1);
        } else if offset < opened.high_watermark {
            self.app.program.world().count(Count::RoomsRecovered);
        }
        if resumed.is_none() || saved.start != opened.log_start_offset {
            let page = self.load_messages(Window::Newest).await?;
            saved.thread = Thread::new(page.as_ref(), opened.high_watermark);
            saved.start = opened.log_start_offset;
        }
        saved.position = Some(Position {
            offset,
            epoch: opened.epoch.to_string(),
        });
        let (mut reader, mut last) = (new_reader(gateway, self.topic, offset, &opened), offset);
        loop {
            match timeout(CHECK_INTERVAL, reader.next()).await {
                Ok(Some(Event::Record(record))) => {
                    self.app.await_oracle().await;
                    self.model(|of| of.check_next(last, record.offset, &record.id))?;
                    if !self
                        .deliver(gateway, (&access, opened.log_index), &record, saved)
                        .await?
                    {
                        return Ok(false);
                    }
                    last = record.offset;
                }
                Ok(Some(Event::Notice(notice)))
                    if matches!(notice.event, SubscriptionEvent::Skipped { .. }) =>
                {
                    self.note(&notice.event).await;
                    // An empty topic that is deleted and created again has another epoch.
                    return if last == 0 {
                        Ok(false)
                    } else {
                        self.model(|of| of.check_lost(last)).map(|()| false)
                    };
                }
                Ok(Some(Event::Notice(notice))) if notice.is_stale => return Ok(false),
                Ok(None) => return Err("the stream has ended".to_owned()),
                _ => {}
            }
            if access.current().is_err() || self.app.is_device_leaving() {
                return Ok(false);
            }
            let check = || {
                self.model(|of| {
                    of.check_device(self.person, saved.complete_after, &saved.offsets)?;
                    of.check_thread(self.person, &saved.thread)
                })
            };
            if self.app.has_settled(check)? {
                self.app.program.world().count(Count::RoomsDeviceSettled);
                return Ok(true);
            }
        }
    }

    /// Returns false if the subscription has ended.
    async fn deliver(
        &self,
        gateway: &RoomGateway,
        (access, opened_index): (&SubscriptionAccess, u64),
        record: &Record,
        saved: &mut Saved,
    ) -> Result<bool, String> {
        let (world, offset) = (self.app.program.world(), record.offset);
        let envelope = Envelope::new(
            self.topic,
            &record.id,
            record.text.as_bytes(),
            record.headers.iter(),
        );
        loop {
            match access.judge(record, || *gateway.news_index.borrow()) {
                Judged::Wait(needed) => {
                    world.count(Count::RoomsHeld);
                    gateway.await_news(needed).await;
                }
                Judged::End(_) => return Ok(false),
                Judged::Reload => {
                    world.count(Count::RoomsReloaded);
                    return Ok(false);
                }
                Judged::Skip => {
                    let hidden = envelope.event.and_then(message::Event::amended).unwrap_or(offset);
                    saved.complete_after = saved.complete_after.max(hidden);
                    return self
                        .model(|of| of.check_hidden(opened_index, self.person, offset))
                        .map(|()| true);
                }
                Judged::Deliver => break,
            }
        }
        say!(world, "device", "{} gets {offset} of {}", self.person, self.topic);
        world.count(Count::RoomsDelivered);
        // The news may be newer than the oracle.
        self.app.await_oracle().await;
        self.model(|of| of.check_delivered(opened_index, self.person, offset))?;
        saved.offsets.insert(offset);
        saved.thread.apply(self.person, offset, &envelope)?;
        if let Some(target) = record
            .headers
            .get(HEADER_DELETED)
            .and_then(|text| text.parse().ok())
        {
            saved.offsets.remove(&target);
        }
        if let Some(position) = &mut saved.position {
            position.offset = offset;
        }
        self.app.loaded.lock().insert((self.topic, self.person), offset);
        Ok(true)
    }

    /// Lists once, and then keeps the rooms of the list current by the news.
    async fn follow_list(&self, gateway: &RoomGateway) -> Settled {
        let (person, oracle, (tell, mut told)) =
            (self.person, self.app.program.oracle(), mpsc::unbounded_channel());
        gateway.rows.lock().follow(person);
        gateway.followers.lock().insert(person, tell);
        let request = Request::Rows {
            person: person.to_owned(),
            after: None,
        };
        match self.request(request, Response::rows).await {
            Ok(loaded) => {
                let mut rows = gateway.rows.lock();
                rows.load_settings(person, loaded.settings);
                rows.load(person, loaded.participations, true);
            }
            Err(error) => return tolerate(error).map(|()| false),
        }
        // A subscription gets no news from before its answer.
        while told.try_recv().is_ok() {}
        let Some(page) = self.list().await? else {
            return Ok(false);
        };
        let mut rows: BTreeMap<_, _> = page
            .rows
            .into_iter()
            .map(|row| (row.topic.clone(), row))
            .collect();
        loop {
            match timeout(CHECK_INTERVAL, told.recv()).await {
                Ok(Some((log_index, item))) => {
                    self.app.await_oracle().await;
                    let name = item.news.channel.clone();
                    self.app.program.world().count(Count::RoomsNews);
                    oracle.with_rooms(|all| all.channel(&name).check_news(log_index, person, &item))?;
                    match item.row {
                        Some(row) => drop(rows.insert(name, row)),
                        None if item.news.kind == NewsKind::Left
                            && item.news.user.as_deref() == Some(person) =>
                        {
                            rows.remove(&name);
                        }
                        // The node could not describe the room, so the device lists again.
                        None => return Ok(false),
                    }
                }
                Ok(None) => return Ok(false),
                Err(_) if self.app.is_device_leaving() => return Ok(false),
                Err(_) => {}
            }
            if self
                .app
                .has_settled(|| oracle.with_rooms(|all| all.check_rows(person, &rows)))?
            {
                return Ok(true);
            }
        }
    }
}
