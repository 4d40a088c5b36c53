//! Answers `SCHEDULE` and `SCHEDULES`.

use wiber_broker::{ScheduleError, Session};
use wiber_protocol::{
    line::{Reply, ScheduleCommand, ScheduleReply, WorkRefusal},
    schedule::SchedulePage,
};

use crate::line::refusals;

/// Carries out a command, and returns its answer.
pub(super) async fn answer(session: &Session, command: ScheduleCommand) -> Vec<u8> {
    let result = match command {
        ScheduleCommand::Set(name, schedule) => {
            let set = session.set_schedule(&name, schedule).await;
            set.map(|details| ScheduleReply::Set(details.into()))
        }
        ScheduleCommand::Delete(name) => session.delete_schedule(&name).await.map(|existed| {
            if existed {
                ScheduleReply::Deleted(name)
            } else {
                ScheduleReply::NoSchedule(name)
            }
        }),
        ScheduleCommand::Show(name) => session.schedule(&name).await.map_err(Into::into).map(|found| {
            let mut page = SchedulePage::default();
            page.schedules.extend(found);
            ScheduleReply::Page(page)
        }),
        ScheduleCommand::List { after, limit } => {
            let page = session.schedules(&after.unwrap_or_default(), limit).await;
            page.map(ScheduleReply::Page).map_err(Into::into)
        }
    };
    refusals::written(|out| match result {
        Ok(reply) => reply.write(out),
        Err(error) => refuse(error, out),
    })
}

fn refuse(error: ScheduleError, out: &mut Vec<u8>) {
    let cause = error.to_string();
    match error {
        ScheduleError::Access(error) => refusals::access(error, out),
        ScheduleError::Message(error) => out.extend(refusals::write(error)),
        ScheduleError::Cron(_) => ScheduleReply::BadSchedule(cause).write(out),
        ScheduleError::TooMany => ScheduleReply::TooMany(cause).write(out),
        ScheduleError::NeedsUpgrade(_) => WorkRefusal::NeedsUpgrade.write(cause, out),
        ScheduleError::Unavailable(reason) => Reply::Unavailable { reason }.write(out),
        ScheduleError::Unknown => Reply::TimeoutWaitingCommit.write(out),
    }
}
