//! The `--watch` option: asks the nodes and prints their answers repeatedly, until Ctrl-C.

use std::time::Duration;

use anyhow::Context as _;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::{
    board::{self, NodeAnswer, StatusBoard, StatusDocument},
    end::ShutdownSignals,
    output::{self, print},
    screen::Screen,
};

/// Time between two redraws on a terminal. Nobody can read a table that changes more often.
const REDRAW_EVERY: Duration = Duration::from_millis(250);
/// Maximum time that a redraw waits for the nodes' answers. A slower node is shown with its previous answer.
const REDRAW_WITHIN: Duration = Duration::from_millis(200);
/// Time between two outputs when they are appended instead of redrawn in place.
const PRINT_EVERY: Duration = Duration::from_secs(1);

/// Asks the nodes and prints their answers repeatedly, until Ctrl-C or until stdout is closed. On a terminal, a table
/// is redrawn in place.
pub(crate) async fn watch<T: StatusDocument>(
    board: &mut StatusBoard<T>,
    is_table: bool,
    write: impl Fn(&[NodeAnswer<T>]) -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    // Catch signals before anything is drawn. Otherwise Ctrl-C could end the process without restoring the terminal.
    let mut end = ShutdownSignals::new().context("cannot wait for signals")?;
    if is_table && output::on_terminal() {
        redraw(board, write, &mut end).await
    } else {
        print_repeatedly(board, is_table, write, &mut end).await
    }
}

async fn redraw<T: StatusDocument>(
    board: &mut StatusBoard<T>,
    write: impl Fn(&[NodeAnswer<T>]) -> anyhow::Result<String>,
    end: &mut ShutdownSignals,
) -> anyhow::Result<()> {
    let screen = Screen::enter()?;
    let mut ticks = interval_timer(REDRAW_EVERY);
    while end
        .run_until_signal(refresh_at_next_tick(board, &mut ticks, REDRAW_WITHIN))
        .await
        .is_some()
        && screen.draw(&write(board.nodes())?)?
    {}
    drop(screen);
    // Print the last table again on the normal screen, because the alternate screen disappears when the command ends.
    print(&write(board.nodes())?)?;
    Ok(())
}

async fn print_repeatedly<T: StatusDocument>(
    board: &mut StatusBoard<T>,
    is_table: bool,
    write: impl Fn(&[NodeAnswer<T>]) -> anyhow::Result<String>,
    end: &mut ShutdownSignals,
) -> anyhow::Result<()> {
    let mut ticks = interval_timer(PRINT_EVERY);
    let mut is_first = true;
    while end
        .run_until_signal(refresh_at_next_tick(board, &mut ticks, board::ALL_NODES_TIMEOUT))
        .await
        .is_some()
    {
        let separator = if is_table && !is_first { "\n" } else { "" };
        if !print(&format!("{separator}{}", write(board.nodes())?))? {
            break;
        }
        is_first = false;
    }
    Ok(())
}

async fn refresh_at_next_tick<T: StatusDocument>(
    board: &mut StatusBoard<T>,
    ticks: &mut Interval,
    within: Duration,
) {
    ticks.tick().await;
    board.refresh(within).await;
}

/// Creates a timer that ticks once per `period`. After a delay, it does not catch up on missed ticks.
fn interval_timer(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
