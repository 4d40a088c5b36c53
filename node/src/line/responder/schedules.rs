//! Answers `SCHEDULE` and `SCHEDULES`.

use wiber_broker::{ScheduleError, Session};
use wiber_protocol::{
    jobs::QUEUE_GROUP,
    line::{QueueScheduleCommand, Reply, ScheduleCommand, ScheduleReply, WorkRefusal},
};

use crate::line::refusals;

/// Carries out a command, and returns its answer.
pub(super) async fn answer(session: &Session, command: ScheduleCommand) -> Vec<u8> {
    let result = carry_out(session, command).await;
    refusals::collect_bytes(|out| match result {
        Ok(reply) => reply.write(out),
        Err(error) => refuse(error, out),
    })
}

async fn carry_out(session: &Session, command: ScheduleCommand) -> Result<ScheduleReply, ScheduleError> {
    use ScheduleReply::{Deleted, Page, Set};
    Ok(match command {
        ScheduleCommand::Set(name, schedule) => Set(session.set_schedule(&name, schedule).await?.into()),
        ScheduleCommand::Delete(name) => session
            .delete_schedule(None, &name)
            .await
            .map(|()| Deleted(name))?,
        ScheduleCommand::Show(name) => Page(session.schedule(None, &name).await?),
        ScheduleCommand::List { after, limit } => {
            Page(session.schedules(None, &after.unwrap_or_default(), limit).await?)
        }
        ScheduleCommand::OfQueue(queue, command) => carry_out_in_queue(session, &queue, command).await?,
    })
}

async fn carry_out_in_queue(
    session: &Session,
    queue: &str,
    command: QueueScheduleCommand,
) -> Result<ScheduleReply, ScheduleError> {
    use QueueScheduleCommand as Command;
    use ScheduleReply::{Deleted, Page, Run, Set};
    Ok(match command {
        Command::Set {
            name,
            schedule,
            by_worker,
        } => Set(session
            .set_queue_schedule(&name, schedule, by_worker)
            .await?
            .into()),
        Command::Delete(name) => session
            .delete_schedule(Some(queue), &name)
            .await
            .map(|()| Deleted(name))?,
        Command::Pause(name) => Set(session.pause_schedule(queue, &name, true).await?.into()),
        Command::Resume(name) => Set(session.pause_schedule(queue, &name, false).await?.into()),
        Command::Run { name, token } => Run(session.run_schedule(queue, &name, token).await?),
        Command::Show(name) => Page(session.schedule(Some(queue), &name).await?),
        Command::List { after, limit } => Page(
            session
                .schedules(Some(queue), &after.unwrap_or_default(), limit)
                .await?,
        ),
    })
}

fn refuse(error: ScheduleError, out: &mut Vec<u8>) {
    let cause = error.to_string();
    match error {
        ScheduleError::Access(error) => refusals::write_access_error(error, out),
        ScheduleError::Message(error) => out.extend(refusals::write_error_line(error)),
        ScheduleError::Cron(_) | ScheduleError::Ambiguous(_) => ScheduleReply::BadSchedule(cause).write(out),
        ScheduleError::NoSchedule(name) => ScheduleReply::NoSchedule(name).write(out),
        ScheduleError::NoQueue(queue) => Reply::NoSuchGroup {
            topic: &queue,
            group: QUEUE_GROUP,
        }
        .write(out),
        ScheduleError::RunRefused(_) => ScheduleReply::RunRefused(cause).write(out),
        ScheduleError::TooMany => ScheduleReply::TooMany(cause).write(out),
        ScheduleError::NeedsUpgrade(_) => WorkRefusal::NeedsUpgrade.write(cause, out),
        ScheduleError::Unavailable(reason) => Reply::Unavailable { reason }.write(out),
        ScheduleError::Unknown => Reply::TimeoutWaitingCommit.write(out),
    }
}
