//! Tests the limits of a request.

use crate::{home::TestGateway, http::send_request};

#[test]
fn a_head_beyond_its_limits_is_refused_in_json() {
    let home = TestGateway::new(1);
    let with = |count, bytes| {
        send_request(
            home.port,
            "GET",
            "/api/cluster",
            &vec![("x", &*"x".repeat(bytes)); count],
            "",
        )
    };
    assert_eq!([with(1, 32_600).status, with(98, 1).status], [200; 2]);
    for answer in [
        with(1, 32_768),
        with(99, 1),
        home.get(&format!("/api/{}", "x".repeat(200_000))),
    ] {
        assert!(answer.error_detail(431).contains("32 KiB"));
    }
}
