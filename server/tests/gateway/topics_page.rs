//! Tests the pages that list and delete topics.

use rustix::process::Signal;
use serde_json::json;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    reach::ask_as,
    topics::{batch, call, real_node},
};

#[test]
fn the_list_has_pages_a_filter_and_the_limit() {
    let home = real_node("limits: {max_topics: 70}\n");
    call(&home, "PUT t", r#"{"max_age_ms":500}"#, 200);
    call(&home, "PUT u", "", 200);
    batch(
        &home,
        (10..70).map(|number| json!({"topic": format!("t.{number}")})),
        200,
    );
    for (query, rows, text) in [
        ("filter=", 50, "kept for 500 ms"),
        ("filter=t", 50, "/topics?filter=t&amp;after=t.58"),
        ("filter=t&after=t.58", 11, "First page"),
        ("filter=*.33", 1, "t.33"),
        ("filter=s", 0, "No topics found"),
        ("filter=a+b", 0, "white space"),
    ] {
        let page = home.get(&format!("/topics?{query}"));
        assert_eq!(page.text().matches(r#"scope="row""#).count(), rows, "{query}");
        assert!(page.text().contains(text), "{query}: {}", page.text());
    }
    wait_for("the count and the warning", TIMEOUT, || {
        let page = home.get("/topics");
        (page.text().contains("62\u{a0}topics of at most 70") && page.text().contains("max_topics"))
            .then_some(())
    });
}

#[test]
fn deleting_needs_the_name_which_stays_text_also_behind_a_proxy() {
    let mut home = real_node("");
    let name = "%22%3E%3Cimg%3E%26%2B";
    call(&home, &format!("PUT {name}"), r#"{"description":"<img>"}"#, 200);
    home.end_gateway(Signal::TERM);
    home.start_gateway_with(&["--public-url", "http://wiber.example/w"]);
    let send = |method, path: &str, body: &str| ask_as(&home, "operate", method, path, body);
    send("POST", "/cluster/start", "");
    let form = format!("/w/topics/delete?topic={name}");
    wait_for("the topic", TIMEOUT, || {
        (send("GET", &form, "").status == 200).then_some(())
    });
    assert_eq!(send("POST", &form, "name=other").status, 422);
    for path in [&form, &format!("/w/topics?filter={name}&deleted={name}")] {
        let answer = send("GET", path, "");
        let page = answer.text();
        assert!(
            page.contains(&form) && !page.contains("<img") && !page.contains("is deleted"),
            "{page}"
        );
        assert_eq!(page.matches("=\"/").count(), page.matches("=\"/w/").count());
    }
    assert!(
        !ask_as(&home, "publish", "GET", "/w/topics", "")
            .text()
            .contains(&form)
    );

    let list = format!("/w/topics?deleted={name}");
    assert_eq!(
        send("POST", &form, &format!("name={name}")).header("location"),
        Some(&*list)
    );
    assert!(
        send("GET", &list, "")
            .text()
            .contains("&lt;img&gt;&amp;+ is deleted")
    );
    assert_eq!(send("GET", &form, "").status, 404);
}
