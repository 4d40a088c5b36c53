//! The table of `wiber status`.

use std::time::Duration;

use wiber_net::admin::host_and_port;
use wiber_protocol::status::{ClockState, Formation, NodeStatus, Outlook, Role, Standing, Verdict};

use super::{Answer, NodeRow};
use crate::{
    grid::{Cell, Column, ERROR_STYLE, GOOD_STYLE, Style, WARNING_STYLE, grid},
    units,
};

const COLUMNS: [Column; 19] = [
    Column::text("node"),
    Column::text("address"),
    Column::text("role"),
    Column::number("term"),
    Column::text("leader"),
    Column::number("last"),
    Column::number("flushed"),
    Column::number("commit"),
    Column::number("applied"),
    Column::number("behind"),
    Column::number("topics"),
    Column::number("records"),
    Column::number("fsync p50"),
    Column::number("p99"),
    Column::text("clock"),
    Column::plus_minus("bound"),
    Column::number("uptime"),
    Column::text("version"),
    Column::text(""),
];

pub(super) fn table(rows: &[NodeRow<'_>], verdict: &Verdict, style: Style) -> String {
    let members = rows.iter().filter(|row| row.standing.takes_part());
    let statuses = members.filter_map(NodeRow::status);
    let committed = statuses.map(|status| status.commit_index).max().unwrap_or(0);
    let rows: Vec<Vec<Cell>> = rows.iter().map(|row| cells(row, committed, verdict)).collect();
    grid(&COLUMNS, &rows, style)
}

fn cells(row: &NodeRow<'_>, committed: u64, verdict: &Verdict) -> Vec<Cell> {
    let mut cells = vec![
        Cell::from_untrusted_text(row.id),
        Cell::new(host_and_port(&row.address.host, row.address.port)),
    ];
    match row.answer {
        Answer::Error(reason) => {
            cells.push(Cell::from_untrusted_text(&format!("no answer: {reason}")).with_style(ERROR_STYLE));
        }
        Answer::Status(status) => cells.extend(status_cells(row, status, committed, verdict)),
    }
    cells
}

fn role(row: &NodeRow<'_>, status: &NodeStatus) -> Cell {
    match row.standing {
        Standing::NotMember => Cell::new("not a member").with_style(ERROR_STYLE),
        Standing::OutOfService => Cell::new("out of service").with_style(ERROR_STYLE),
        _ if status.is_opening() => Cell::new("starting").with_style(WARNING_STYLE),
        Standing::Unknown | Standing::Voter | Standing::Learner => Cell::new(status.role.as_str())
            .with_style(match status.role {
                Role::Leader => GOOD_STYLE,
                Role::Follower => Cell::PLAIN,
                Role::Candidate | Role::Learner => WARNING_STYLE,
            }),
    }
}

fn status_cells(row: &NodeRow<'_>, status: &NodeStatus, committed: u64, verdict: &Verdict) -> [Cell; 17] {
    let number = |value: u64| Cell::new(value.to_string());
    // The number of committed entries that the node has not applied yet. It is not exact, because the nodes answer at
    // slightly different times.
    let behind = committed.saturating_sub(status.applied_index);
    let clock = &status.clock;
    [
        role(row, status),
        number(status.term),
        match &status.leader {
            Some(leader) => Cell::from_untrusted_text(leader),
            None => Cell::new("none").with_style(ERROR_STYLE),
        },
        number(status.last_log_index),
        number(status.flushed_index),
        number(status.commit_index),
        number(status.applied_index),
        number(behind).with_style(if behind > 0 { WARNING_STYLE } else { Cell::PLAIN }),
        number(status.topic_count),
        number(status.record_count),
        Cell::value_or_dash(status.storage.fsync_p50_us, micros),
        Cell::value_or_dash(status.storage.fsync_p99_us, micros),
        Cell::new(clock.state.as_str()).with_style(match clock.state {
            ClockState::Synchronised => GOOD_STYLE,
            ClockState::Unsynchronised => ERROR_STYLE,
        }),
        Cell::value_or_blank(clock.error_bound_ms, units::bound),
        Cell::new(uptime(status.uptime_ms)),
        Cell::from_untrusted_text(&super::configuration::version(status)),
        remarks(row, status, verdict),
    ]
}

fn micros(us: u64) -> String {
    units::span(Duration::from_micros(us).as_secs_f64() * 1e3)
}

/// Formats an uptime in its two largest units.
fn uptime(ms: u64) -> String {
    let s = ms / 1000;
    let (minutes, hours, days) = (s / 60, s / 3600, s / 86_400);
    match s {
        0..60 => format!("{s}s"),
        60..3600 => format!("{minutes}m {:02}s", s % 60),
        3600..86_400 => format!("{hours}h {:02}m", minutes % 60),
        _ => format!("{days}d {:02}h", hours % 24),
    }
}

/// Formats the last cell of a node's line: warnings, and in the leader's line the cluster's verdict.
fn remarks(row: &NodeRow<'_>, status: &NodeStatus, verdict: &Verdict) -> Cell {
    let forming = match &status.formation {
        Formation::Waiting { missing } => {
            (!missing.is_empty()).then(|| format!("waits for {}", missing.join(", ")))
        }
        Formation::Joining => Some("joining".to_owned()),
        Formation::Formed => {
            (row.standing == Standing::Learner).then(|| "joining: copies the log".to_owned())
        }
    };
    let cut_off = status
        .majority_lost_ms()
        .map(|ms| format!("no majority for {}", units::span_from_millis(ms).trim_end()));
    let leads = row.standing.takes_part() && verdict.leader.as_ref() == Some(&status.id);
    let judged = leads.then(|| super::verdict::remarks(verdict));
    // The leader refuses for a few seconds even if the short node has restarted, and so has no warning of its own.
    let shortage = (leads && !status.short_of_memory.is_empty()).then(|| {
        let names = status.short_of_memory.join(" and ");
        format!("refuses new topics, because memory is short on {names}")
    });
    let look =
        if cut_off.is_some() || row.why_no_part.is_some() || (leads && verdict.outlook != Outlook::Stores) {
            ERROR_STYLE
        } else if leads
            && status.warnings.is_empty()
            && shortage.is_none()
            && verdict.voters.iter().all(|voter| voter.trouble.is_none())
        {
            GOOD_STYLE
        } else {
            WARNING_STYLE
        };
    // Drop the node's own "no majority" warning if `cut_off` already says the same. A gateway's report is shown
    // below the table.
    let is_said = |warning: &&String| {
        cut_off.is_some() && warning.starts_with("no majority")
            || wiber_protocol::gateway::UserOutage::from_warning(warning).is_some()
    };
    let warnings: Vec<String> = status
        .warnings
        .iter()
        .filter(|one| !is_said(one))
        .cloned()
        .collect();
    let all: Vec<String> = forming
        .into_iter()
        .chain(row.why_no_part.clone())
        .chain(cut_off)
        .chain(judged.into_iter().flatten())
        .chain(shortage)
        .chain(warnings)
        .collect();
    Cell::from_untrusted_text(&all.join("; ")).with_style(look)
}

#[cfg(test)]
mod tests {
    use wiber_protocol::{
        config::NodeSpec,
        status::{ClockStatus, StorageStatus},
    };

    use super::*;

    #[test]
    fn a_table_with_every_kind_of_node() {
        let specs: Vec<NodeSpec> = (1..=3)
            .map(|number| NodeSpec {
                id: format!("n{number}"),
                host: "127.0.0.1".to_owned(),
                port: 9100 + number,
            })
            .collect();
        let leader = NodeStatus {
            id: "n1".to_owned(),
            role: Role::Leader,
            term: 4,
            leader: Some("n1".to_owned()),
            quorum_ack_ms: Some(3_200),
            last_log_index: 120,
            flushed_index: 120,
            commit_index: 119,
            applied_index: 119,
            topic_count: 2,
            record_count: 10_001,
            uptime_ms: 93_784_000,
            storage: StorageStatus {
                fsync_p50_us: Some(182),
                fsync_p99_us: Some(1_234),
                ..StorageStatus::default()
            },
            clock: ClockStatus {
                state: ClockState::Synchronised,
                error_bound_ms: Some(0.033),
                ..ClockStatus::default()
            },
            ..NodeStatus::default()
        };
        let waiting = NodeStatus {
            applied_index: 100,
            formation: Formation::Waiting {
                missing: vec!["n3\x1b[2J".to_owned()],
            },
            warnings: vec!["One.".to_owned()],
            ..NodeStatus::default()
        };
        let answers = [
            Answer::Status(&leader),
            Answer::Status(&waiting),
            Answer::Error("connection refused"),
        ];
        let rows: Vec<NodeRow<'_>> = specs
            .iter()
            .zip(answers)
            .map(|(spec, answer)| NodeRow {
                id: &spec.id,
                address: spec,
                standing: Standing::Unknown,
                why_no_part: None,
                answer,
            })
            .collect();
        let verdict = Verdict {
            leader: Some("n1".to_owned()),
            ..Verdict::default()
        };
        let text = table(&rows, &verdict, Style::default());
        assert_eq!(text, include_str!("cluster.txt"), "\n{text}");
    }

    #[test]
    fn the_leader_s_line_names_a_member_that_is_short_of_memory() {
        let spec = NodeSpec {
            id: "n1".to_owned(),
            host: "127.0.0.1".to_owned(),
            port: 9101,
        };
        let status = NodeStatus {
            id: spec.id.clone(),
            short_of_memory: vec!["n3".to_owned()],
            ..NodeStatus::default()
        };
        let row = NodeRow {
            id: &spec.id,
            address: &spec,
            standing: Standing::Voter,
            why_no_part: None,
            answer: Answer::Status(&status),
        };
        let verdict = Verdict {
            leader: Some(spec.id.clone()),
            ..Verdict::default()
        };
        let text = table(&[row], &verdict, Style::default());
        assert!(text.contains("memory is short on n3"), "{text}");
    }

    #[test]
    fn an_uptime_has_two_units() {
        let check = |ms, expected: &str| assert_eq!(uptime(ms), expected);
        check(999, "0s");
        check(59_999, "59s");
        check(61_000, "1m 01s");
        check(3_600_000, "1h 00m");
        check(93_784_000, "1d 02h");
    }
}
