//! A chat with rooms: a backend, users who call, two gateways with devices, and two programs that announce messages.
//!
//! Everybody's tokens grant all rights, so only the rooms' lists and the blocks keep people out. No action waits for an
//! earlier one, and half of them use a client that reaches only one node, however far that node is behind.

mod amending;
mod backend;
mod devices;
mod gateway;
mod labels;
mod moves;
mod users;

use std::{
    collections::BTreeMap,
    fmt::Debug,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use wiber_client::{Amendment, Client, calls::CallError};
use wiber_feeds::announce_messages;
use wiber_protocol::chat::{
    calls::{NewMessage, Request, Response},
    conversation::people_of,
};

use self::gateway::RoomGateway;
use super::Program;
use crate::{
    clients::Clients,
    cluster::Cluster,
    count::Count,
    say,
    topic_names::{APP_QUEUE, CHANNELS, PEOPLE},
    wait::until,
    world::oracle::{chat::Verdict, rooms::Channel},
};

const DEADLINE: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// After the last action has begun, the devices and the queue must agree with the log within this time.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(17);

struct Application {
    program: Program,
    /// One client for each node.
    pinned: Vec<Client>,
    gateways: [RoomGateway; 2],
    /// The newest offset that each person has loaded, by channel and person.
    loaded: Mutex<BTreeMap<(&'static str, &'static str), u64>>,
    /// The messages with `seen`, which may be repeated at any time.
    outbox: Mutex<Vec<NewMessage>>,
    /// The same for edits and reactions.
    amendments: Mutex<Vec<Amendment>>,
    running_actions: AtomicU64,
    /// When the last action had begun.
    stopped_at: Mutex<Option<Instant>>,
}

/// One thing that a person does, or that the backend does to them.
#[derive(Clone, Copy)]
struct Action<'a> {
    app: &'a Application,
    client: &'a Client,
    number: u64,
    topic: &'static str,
    person: &'static str,
    /// The newest entry that any node had applied when the action began.
    floor: u64,
}

/// Returns the people who can have access to a channel.
fn people_in(topic: &str) -> Vec<&'static str> {
    let is_named =
        |person: &&str| people_of(topic).is_none_or(|both| both.iter().any(|one| **one == **person));
    PEOPLE.into_iter().filter(is_named).collect()
}

impl Clients {
    pub(crate) fn start_rooms(cluster: &Cluster) -> Self {
        let clients = Self::without_tasks(cluster, 1);
        tokio::spawn(clients.publisher(0).run());
        let app = Arc::new(Application {
            program: clients.program("rooms", 0),
            pinned: clients.pinned_clients(),
            gateways: [0, 1].map(|number| RoomGateway::start(&clients, number)),
            loaded: Mutex::default(),
            outbox: Mutex::default(),
            amendments: Mutex::default(),
            running_actions: AtomicU64::new(0),
            stopped_at: Mutex::default(),
        });
        app.start_gateways();
        app.start_devices();
        app.start_imports();
        // The second program stays with one node, so that the two often propose the same jobs.
        for client in [&app.gateways[0].base.client, &app.pinned[0]] {
            let client = client.clone();
            let wants_events = app.program.dice.permille(400);
            tokio::spawn(async move { announce_messages(&client, APP_QUEUE, wants_events, drop).await });
        }
        app.spawn("the queue".to_owned(), |app| async move {
            while !app.has_settled(|| {
                app.program
                    .oracle()
                    .with_rooms(|all| all.check_all_announced().and(all.check_no_orphans()))
            })? {
                sleep(CHECK_INTERVAL).await;
            }
            Ok(())
        });
        tokio::spawn(app.start_actions());
        clients
    }
}

impl Application {
    /// Starts a task that the simulation waits for, and whose error fails it.
    fn spawn<F>(self: &Arc<Self>, name: String, task: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = Verdict> + Send + 'static,
    {
        let (app, task) = (self.clone(), Box::pin(task(self.clone())));
        self.program.clients.busy.fetch_add(1, Relaxed);
        tokio::spawn(async move {
            if let Err(text) = task.await {
                app.program.fail(&format!("{name}: {text}"));
            }
            app.program.clients.busy.fetch_sub(1, Relaxed);
        });
    }

    async fn start_actions(self: Arc<Self>) {
        let Program { clients, dice, .. } = &self.program;
        for number in (0..u64::MAX).take_while(|_| !clients.is_winding_down()) {
            self.running_actions.fetch_add(1, Relaxed);
            self.spawn(format!("action {number}"), |app| async move {
                let verdict = timeout(2 * DEADLINE, app.act(number)).await;
                app.running_actions.fetch_sub(1, Relaxed);
                verdict.unwrap_or(Ok(()))
            });
            sleep(dice.duration_between(0, dice.pick(&[4, 40]))).await;
        }
        *self.stopped_at.lock() = Some(Instant::now());
    }

    async fn act(&self, number: u64) -> Verdict {
        let Program { client, dice, .. } = &self.program;
        let topic = dice.pick(&CHANNELS);
        let client = self
            .pinned
            .get(dice.index(2 * self.pinned.len()))
            .unwrap_or(client);
        let action = Action {
            number,
            ..self.action(client, topic, dice.pick(&people_in(topic)))
        };
        // At first, the backend fills the rooms.
        let verdict = if dice.permille(if number < 40 { 700 } else { 200 }) {
            Box::pin(action.manage()).await
        } else if dice.permille(300) {
            Box::pin(action.amend_something()).await
        } else if dice.permille(80) {
            Box::pin(action.change_labels()).await
        } else {
            Box::pin(action.use_chat()).await
        };
        verdict.map_err(|text| format!("in {topic} after entry {}, {text}", action.floor))
    }

    fn action<'a>(&'a self, client: &'a Client, topic: &'static str, person: &'static str) -> Action<'a> {
        let replicas = self
            .program
            .clients
            .cluster
            .hosts
            .iter()
            .filter_map(|host| host.replica());
        let applied = replicas.map(|replica| replica.applied_index()).max();
        let floor = applied.max(self.program.oracle().current_index()).unwrap_or(0);
        Action {
            app: self,
            client,
            number: 0,
            topic,
            person,
            floor,
        }
    }

    /// Waits until the oracle knows every entry that a node has applied.
    async fn await_oracle(&self) {
        until(|| {
            self.program.clients.cluster.run_oracle_checks();
            self.program.oracle().current_index().is_some()
        })
        .await;
    }

    /// Returns true once all actions have ended and `check` passes. Fails if that takes too long.
    fn has_settled(&self, check: impl FnOnce() -> Verdict) -> Result<bool, String> {
        let Some(stopped_at) = *self.stopped_at.lock() else {
            return Ok(false);
        };
        self.program.clients.cluster.run_oracle_checks();
        match check() {
            Err(text) if stopped_at.elapsed() > SETTLE_TIMEOUT => Err(format!("in the end, {text}")),
            verdict => Ok(verdict.is_ok() && self.running_actions.load(Relaxed) == 0),
        }
    }
}

impl Action<'_> {
    /// Traces an answer, and waits until the oracle knows every entry that the answer can depend on.
    async fn note(&self, answer: &(impl Debug + Sync)) {
        let (
            Self {
                number,
                topic,
                person,
                ..
            },
            program,
        ) = (self, &self.app.program);
        say!(
            program.world(),
            program.name,
            "{number} {person} {topic}: {answer:?}"
        );
        self.app.await_oracle().await;
    }

    fn model<T>(&self, what: impl FnOnce(&mut Channel) -> T) -> T {
        (self.app.program.oracle()).with_rooms(|all| what(all.channel(self.topic)))
    }

    fn count(&self, count: Count) {
        self.app.program.clients.count_operation();
        self.app.program.world().count(count);
    }

    fn check(&self, count: Count, check: impl FnOnce(&mut Channel) -> Verdict) -> Verdict {
        self.count(count);
        self.model(check)
    }

    async fn call<T>(&self, call: Request, pick: fn(Response) -> Option<T>) -> Result<T, CallError> {
        Box::pin(self.client.call(call, Instant::now() + DEADLINE, &mut 0, pick)).await
    }
}
