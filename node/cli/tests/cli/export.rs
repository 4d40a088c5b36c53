//! Tests `wiber export`, `wiber import` and `wiber sub --timeout`.

use std::fs;

use serde_json::Value;

use crate::cluster::{Cluster, numbered_lines};

/// Returns the fields of each record that an export must preserve.
fn content(cluster: &Cluster) -> Vec<[Value; 8]> {
    let of_line = |line: &str| {
        let line: Value = serde_json::from_str(line).expect("JSON");
        [
            "topic", "settings", "text", "data", "headers", "key", "ends_key", "ttl_ms",
        ]
        .map(|name| line[name].clone())
    };
    cluster.ok("export >").lines().map(of_line).collect()
}

fn import(cluster: &Cluster, text: &str) -> (Option<i32>, String) {
    let path = cluster.path("export");
    fs::write(&path, text).expect("a file");
    let (code, output, errors) = cluster.run(&["import", &path.to_string_lossy()]);
    (code, output + &errors)
}

#[test]
fn an_import_continues_after_an_error_and_ends_equal() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    for line in [
        "topics create keys --keep-per-key 2",
        "pub keys --key a -H b=c --ttl 1h one",
        "pub keys --key b --end-key",
    ] {
        from.ok(line);
    }
    for body in [vec![0xff, 0], vec![1; 1 << 20], Vec::new()] {
        fs::write(from.path("body"), body).unwrap();
        from.stdout_of(&[
            "pub",
            "bytes",
            "--whole",
            "--file",
            &from.path("body").to_string_lossy(),
        ]);
    }
    fs::write(from.path("body"), numbered_lines(3_000)).unwrap();
    from.stdout_of(&["pub", "many", "--file", &from.path("body").to_string_lossy()]);
    let text = from.ok("export >");
    let (code, said) = import(&to, &text.replace(r#""offset":2500"#, r#""key":7"#));
    assert!(code == Some(1) && said.contains("line 2507: `key`"), "{said}");
    assert!(
        import(&to, &text.replace(r#""key":"b""#, r#""key":"c""#))
            .1
            .contains("is not the same")
    );
    assert_eq!(
        import(&to, &format!("\u{feff}{}", text.replace('\n', "\r\n"))).0,
        Some(0)
    );
    assert!(import(&to, &text).1.starts_with("imported 0 of 3005 records"));
    assert!(content(&to) == content(&from));
}

#[test]
fn an_export_fills_a_purged_topic_each_time() {
    let cluster = Cluster::start(1);
    cluster.ok("pub t --id once hello");
    cluster.ok("pub kept stays");
    let text = cluster.ok("export >");
    cluster.ok("topics purge kept --yes");
    for _ in 0..2 {
        cluster.ok("topics purge t --yes");
        assert_eq!(
            [import(&cluster, &text).0, import(&cluster, &text).0],
            [Some(0); 2]
        );
        assert_eq!(cluster.ok("history t -f %s"), "hello");
        assert_eq!(cluster.ok("history kept -f %s"), "stays");
    }
    let (code, _, warning) = cluster.run(&["batch", &cluster.path("export").to_string_lossy()]);
    assert!(code == Some(0) && warning.contains("wiber import"), "{warning}");
    assert_eq!(cluster.ok("sub t --timeout 5s"), "");
    assert_eq!(
        cluster.run(&["sub", "t", "--timeout", "100ms", "--count", "1"]).0,
        Some(1)
    );
}

#[test]
fn a_later_export_continues_although_its_topic_has_lost_the_oldest_records() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    for steps in [
        ["pub t a", "pub t b", "pub t c"],
        ["topics purge t --before 2 --yes", "pub t d", "pub t e"],
    ] {
        for step in steps {
            from.ok(step);
        }
        assert_eq!(import(&to, &from.ok("export t")).0, Some(0));
    }
    assert_eq!(to.ok("history t -f %s"), "abcde");
}

#[test]
fn an_export_without_its_end_fails_and_one_of_a_release_does_not() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    from.publish_lines(&["t"], numbered_lines(3).as_bytes());
    let text = from.ok("export t");
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    for kept in 1..lines.len() {
        let (code, said) = import(&to, &lines[..kept].concat());
        assert!(
            code == Some(1) && said.contains("the export is not whole"),
            "{said}"
        );
    }
    assert_eq!(import(&to, &(lines[..4].concat() + &text)).0, Some(1));
    assert_eq!(import(&to, &lines[1..4].concat()).0, Some(0));
    assert!(content(&to) == content(&from));
}

#[test]
fn a_topic_beyond_its_limit_is_imported_with_that_limit() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    from.ok("topics create t --max-records 2 --discard new --description full");
    from.ok("pub t --delay 3s late");
    from.publish_lines(&["t"], numbered_lines(2).as_bytes());
    from.await_output("history t -f %o,", "1,2,3,");
    let text = from.ok("export t");
    let start: String = text.split_inclusive('\n').take(3).collect();
    assert_eq!(import(&to, &start).0, Some(1));
    assert_eq!(import(&to, &text).0, Some(0));
    assert!(content(&to) == content(&from));
}
