use futures_util::FutureExt;

use super::{account::READ_BYTES, *};

/// Opens accounts and charges one page to each, until the budget is too full for another large page.
async fn open_stalled_accounts(budget: &Arc<OutputBudget>) -> Vec<(Arc<Account>, MemoryCharge)> {
    let mut stalled = Vec::new();
    for _ in 0..LARGE_PAGES_BYTES / READ_BYTES {
        let account = Account::open(budget);
        let page = account.charge(READ_BYTES);
        account.mark_writing();
        stalled.push((account, page));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    stalled
}

fn disconnected(accounts: &[(Arc<Account>, MemoryCharge)]) -> Vec<usize> {
    let is_disconnected = |at: &usize| accounts[*at].0.disconnected().now_or_never().is_some();
    (0..accounts.len()).filter(is_disconnected).collect()
}

#[tokio::test(start_paused = true)]
async fn only_the_client_that_has_not_read_for_longest_makes_room_and_only_when_it_is_needed() {
    let budget = Arc::default();
    let stalled = open_stalled_accounts(&budget).await;
    tokio::time::sleep(10 * STALLED_CLIENT_TIMEOUT).await;
    assert!(disconnected(&stalled).is_empty());

    stalled[0].0.mark_writing();
    let page = Account::open(&budget).reserve_page().await;
    assert_eq!(disconnected(&stalled), [1]);
    assert_eq!(budget.bytes(), LARGE_PAGES_BYTES - READ_BYTES);
    assert_eq!(budget.counters.slow_clients.load(Relaxed), 1);
    drop((page, stalled));
    assert_eq!(budget.bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn clients_that_read_take_turns_and_stay_connected() {
    let budget = Arc::default();
    let mut reading = open_stalled_accounts(&budget).await;
    let account = Account::open(&budget);
    let mut room = pin!(account.reserve_page());
    assert!(room.as_mut().now_or_never().is_none());
    reading.pop();
    assert!(room.now_or_never().is_some());
    assert!(disconnected(&reading).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_reader_of_small_pages_does_not_queue_behind_large_ones() {
    let budget = Arc::default();
    let _stalled = open_stalled_accounts(&budget).await;
    let (large, small) = (Account::open(&budget), Account::open(&budget));
    let mut queued = pin!(large.reserve_page());
    assert!(queued.as_mut().now_or_never().is_none());
    small.mark_written(100);
    assert!(small.reserve_page().now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn many_subscriptions_of_one_client_share_one_limit() {
    let budget = Arc::default();
    let account = Account::open(&budget);
    let mut pages: Vec<_> = std::iter::from_fn(|| account.reserve_page().now_or_never()).collect();
    assert_eq!(pages.len(), 4);
    let mut next = pin!(account.reserve_page());
    assert!(next.as_mut().now_or_never().is_none());
    assert!(account.reserve_answer_page(0).now_or_never().is_some());
    pages.pop();
    assert!(next.now_or_never().is_some());
}

/// Regression test: when a few hundred subscribers woke at once, their memory reservations caused all lagging clients
/// to be disconnected.
#[tokio::test(start_paused = true)]
async fn reservations_disconnect_nobody() {
    let budget = Arc::default();
    let account = Account::open(&budget);
    let lagging = [(account.clone(), account.charge(1_000))];
    account.mark_writing();
    let rooms: Vec<_> = std::iter::from_fn(|| Account::open(&budget).reserve_page().now_or_never()).collect();
    let waiting = Account::open(&budget);
    let waited = tokio::time::timeout(10 * STALLED_CLIENT_TIMEOUT, waiting.reserve_page()).await;
    budget.enforce();
    assert!(waited.is_err() && !rooms.is_empty() && disconnected(&lagging).is_empty());
}
