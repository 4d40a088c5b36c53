//! Simulated programs that declare, change, steer and delete schedules.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;
use wiber_client::{QueueChanges, Schedule, ScheduleError};

use super::Program;
use crate::{
    say,
    topic_names::{SCHEDULE_RUNS_TOPIC, SCHEDULED_QUEUES},
};

const NAMES: [&str; 2] = ["first", "second"];
/// The name of the schedule of each queue.
const QUEUE_SCHEDULE_NAME: &str = "shared";

impl Program {
    /// Sends schedule requests. At the end, deletes the schedules so that the log stops growing.
    pub(super) async fn manage_schedules(self) {
        self.clients.busy.fetch_add(1, Relaxed);
        while !self.clients.is_winding_down() {
            let name = self.dice.pick(&NAMES);
            if self.dice.permille(150) {
                self.delete_schedule(name).await;
            } else {
                let cron = self.dice.pick(&["* * * * * *", "*/1 * * * * *"]);
                self.declare_schedule(name, self.dice.permille(200).then_some(cron))
                    .await;
            }
            sleep(self.dice.duration_between(100, 1_500)).await;
        }
        let runs = self.oracle().stored_runs();
        while self.oracle().stored_runs() == runs {
            // Declare the schedule with an interval. A cron expression might not fire for a long time after the clock
            // was set back.
            self.declare_schedule(NAMES[0], None).await;
            sleep(Duration::from_millis(1_100)).await;
            self.clients.cluster.run_oracle_checks();
        }
        for name in NAMES {
            while !self.delete_schedule(name).await {}
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    /// Like [`Self::manage_schedules`], for the schedules of queues.
    pub(super) async fn manage_queue_schedules(self) {
        use ScheduleError::{NoSuchQueue, NoSuchSchedule, Unavailable, Unknown};
        self.clients.busy.fetch_add(1, Relaxed);
        while !self.clients.is_winding_down() {
            sleep(self.dice.duration_between(20, 300)).await;
            let queue = self.dice.pick(&SCHEDULED_QUEUES);
            match self.send_random_schedule_request(queue).await {
                Err(NoSuchQueue) => {
                    let result = self.client.declare_queue(queue, QueueChanges::default()).await;
                    say!(
                        self.world(),
                        self.name,
                        "{queue}: {:?}",
                        result.as_ref().map(drop)
                    );
                }
                Ok(()) | Err(NoSuchSchedule | Unknown(_) | Unavailable(_)) => {}
                Err(error) => self.fail(&error.to_string()),
            }
        }
        for queue in SCHEDULED_QUEUES {
            let schedules = self.client.queue_schedules(queue);
            while let Err(Unknown(_) | Unavailable(_)) = schedules.delete(QUEUE_SCHEDULE_NAME).await {}
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    /// Sends a random request about the queue's schedule. Then, unless the request was a deletion, declares the
    /// schedule again, as deploying a program would.
    async fn send_random_schedule_request(&self, queue: &str) -> Result<(), ScheduleError> {
        let schedules = self.client.queue_schedules(queue);
        let schedule =
            || Schedule::every(queue, Duration::from_millis(300)).text(self.dice.pick(&["a", "b", "c"]));
        let request = self
            .dice
            .pick(&["pause", "pause", "resume", "run", "run", "set", "delete"]);
        let result = match request {
            "pause" => schedules.pause(QUEUE_SCHEDULE_NAME).await.map(drop),
            "resume" => schedules.resume(QUEUE_SCHEDULE_NAME).await.map(drop),
            "run" => schedules.run_now(QUEUE_SCHEDULE_NAME).await.map(drop),
            "set" => self
                .client
                .set_schedule(QUEUE_SCHEDULE_NAME, &schedule())
                .await
                .map(drop),
            _ => return schedules.delete(QUEUE_SCHEDULE_NAME).await,
        };
        say!(self.world(), self.name, "{request} {queue}: {result:?}");
        schedules
            .declare(QUEUE_SCHEDULE_NAME, &schedule())
            .await
            .and(result)
    }

    async fn declare_schedule(&self, name: &str, cron: Option<&str>) {
        let schedule = match cron {
            Some(expression) => Schedule::cron(SCHEDULE_RUNS_TOPIC, expression, "UTC"),
            None => Schedule::every(SCHEDULE_RUNS_TOPIC, Duration::from_millis(300)),
        };
        let schedule = schedule.text(self.dice.pick(&["a", "a", "b"]));
        let result = self.client.set_schedule(name, &schedule).await;
        say!(self.world(), self.name, "{name}: {result:?}");
        match result {
            Ok(_) | Err(ScheduleError::Unknown(_) | ScheduleError::Unavailable(_)) => {}
            Err(error) => self.fail(&error.to_string()),
        }
    }

    /// Deletes a schedule. Returns true if the cluster confirmed that the schedule no longer exists.
    async fn delete_schedule(&self, name: &str) -> bool {
        match self.client.delete_schedule(name).await {
            Ok(()) | Err(ScheduleError::NoSuchSchedule) => return true,
            Err(ScheduleError::Unknown(_) | ScheduleError::Unavailable(_)) => {}
            Err(error) => self.fail(&error.to_string()),
        }
        false
    }
}
