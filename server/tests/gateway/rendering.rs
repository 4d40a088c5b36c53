//! Tests that pages which are rendered at the same time do not disturb each other.

use std::thread;

use crate::home::TestGateway;

/// Regression test: a page title that was evaluated late used the reactive signals of another request. The title was
/// then wrong, or the request ended without an answer.
#[test]
fn concurrent_pages_each_get_their_own_title() {
    let home = &TestGateway::new(1);
    thread::scope(|scope| {
        for user in 0..8 {
            scope.spawn(move || {
                for other in ["/", "/time"].repeat(8) {
                    let page = home.get(&format!("/dm/t{user}"));
                    assert!(page.text().contains(&format!("<title>t{user} · Wiber</title>")));
                    assert_eq!(home.get(other).status, 200);
                }
            });
        }
    });
    assert!(!home.log().contains("panicked"));
}
