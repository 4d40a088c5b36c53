use super::*;

fn parse(text: &str) -> Result<ClusterConfig, ConfigError> {
    ClusterConfig::parse(text, "c.yaml")
}

/// Asserts that `text` is refused. The error must name the line `line`, and its reason must contain `words`.
#[track_caller]
fn assert_refused(text: &str, line: usize, words: &str) {
    let error = parse(text).expect_err("must be refused");
    assert_eq!(error.line, line, "{error}\nin:\n{text}");
    assert!(
        error.reason.contains(words),
        "`{words}` is not in `{error}`\nin:\n{text}"
    );
    assert_eq!(error.to_string(), format!("c.yaml:{line}: {}", error.reason));
    assert!(!error.to_string().contains(['\n', '\r']), "{error:?}");
}

/// Returns a configuration in YAML's block style, with line number `replaced` (from 1) replaced by the text `by`.
fn block_style_config(replaced: usize, by: &str) -> String {
    let lines = [
        "# a comment",
        "nodes:",
        "  - id: n1",
        "    host: 127.0.0.1",
        "    port: 9101",
        "  - id: n2",
        "    host: 127.0.0.1",
        "    port: 9102",
    ];
    let with = |(at, line): (usize, &&str)| {
        if at + 1 == replaced {
            by.to_owned()
        } else {
            (*line).to_owned()
        }
    };
    lines.iter().enumerate().map(with).collect::<Vec<_>>().join("\n") + "\n"
}

/// Returns a configuration of two nodes in YAML's flow style. `second` is the text of the second node, in line 4.
fn flow_style_config(second: &str) -> String {
    format!("# a comment\nnodes:\n  - {{ id: n1, host: 127.0.0.1, port: 9101 }}\n  - {second}\n")
}

#[test]
fn a_host_is_an_address_without_a_port() {
    for key in ["host: h, listen", "host: h, advertise", "host"] {
        let node = |host: &str| flow_style_config(&format!("{{ id: n2, port: 9102, {key}: '{host}' }}"));
        assert_refused(&node("10.0.0.2:9102"), 4, "without a port");
        parse(&node("fd00::2")).expect("an IPv6 address");
    }
}

#[test]
fn every_accepted_host_can_be_dialled() {
    let with = |host: &str| block_style_config(7, &format!("    host: {host}"));
    assert_eq!(parse(&with("'[::1]'")).unwrap().nodes[1].host, "::1");
    for host in ["'[::1]:9102'", "http://box:9102", "10.0.0.2/24", "a,b", "${HOST}"] {
        assert_refused(&with(host), 7, "a host name or address");
    }
    assert_refused(&format!("```yaml\n{}```\n", with("box")), 1, "Markdown");
    assert_refused(&with("[::1]"), 7, "in quotes");
    assert_refused(&with("“box”"), 7, "typographic quotes");
    assert_refused(&with("box\u{200b}"), 7, "invisible");
}

#[test]
fn a_file_is_read_as_editors_save_it() {
    let text = block_style_config(0, "");
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for bytes in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        [b"# Z\xfcrich\n", text.as_bytes()].concat(),
        text.replace("  ", "\u{a0} ").into_bytes(),
    ] {
        assert_eq!(ClusterConfig::parse_bytes(&bytes, "c.yaml"), parse(&text));
    }
}

#[test]
fn block_and_flow_style_are_accepted() {
    let n = |id: &str, port| NodeSpec {
        id: id.into(),
        host: "127.0.0.1".into(),
        port,
    };
    let expected = ClusterConfig {
        nodes: vec![n("n1", 9101), n("n2", 9102)],
        retention: Retention::default(),
        limits: Limits::default(),
    };
    assert_eq!(parse(&block_style_config(0, "")), Ok(expected.clone()));
    assert_eq!(
        parse(&flow_style_config("{ port: 9102, host: 127.0.0.1, id: n2 }")),
        Ok(expected.clone())
    );
    assert_eq!(
        parse(&flow_style_config("{id: \"n2\", host: '127.0.0.1', port: 9102}").replace('\n', "\r\n")),
        Ok(expected.clone())
    );
    assert_eq!(
        parse(&format!("\u{feff}---\n{}", block_style_config(0, ""))),
        Ok(expected.clone())
    );
    assert_eq!(expected.node("n2"), Some(&n("n2", 9102)));
    assert_eq!(expected.node("n3"), None);
}

#[test]
fn the_default_configuration_is_valid() {
    let config = ClusterConfig::parse(
        include_str!("../../../../config/cluster.yaml"),
        "config/cluster.yaml",
    )
    .expect("a good configuration");
    let ports = |node: &NodeSpec| {
        (
            node.id.clone(),
            node.port,
            node.admin_port(),
            node.time_port(),
            node.rpc_port(),
        )
    };
    assert_eq!(ports(&config.nodes[0]), ("n1".into(), 9101, 9201, 9301, 10101));
    assert_eq!(ports(&config.nodes[2]), ("n3".into(), 9103, 9203, 9303, 10103));
    assert_eq!(config.nodes.len(), 3);
}

#[test]
fn the_highest_port_leaves_space_for_the_derived_ports() {
    let config = parse("nodes: [{ id: a, host: h, port: 64535 }, { id: b, host: h, port: 1 }]")
        .expect("a good configuration");
    assert_eq!(config.nodes[0].rpc_port(), 65535);
}

#[test]
fn a_missing_key_is_reported_at_its_node() {
    assert_refused(&block_style_config(7, ""), 6, "missing key `host`");
    assert_refused(&block_style_config(8, ""), 6, "missing key `port`");
    assert_refused(&block_style_config(6, "  -"), 7, "missing key `id`");
    assert_refused(
        &flow_style_config("{ id: n2, port: 9102 }"),
        4,
        "missing key `host`",
    );
    assert_refused(
        &flow_style_config("{ id: n2, host: h }"),
        4,
        "nodes[1]: missing key `port`, expected a node `{ id, host, port }`",
    );
    assert_refused(&flow_style_config("{}"), 4, "missing key `id`");
    assert_refused("\n\n{}\n", 3, "missing key `nodes`");
}

#[test]
fn a_duplicate_id_is_reported_at_its_second_line() {
    assert_refused(
        &block_style_config(6, "  - id: n1"),
        6,
        "nodes[1].id: duplicate id `n1`",
    );
    assert_refused(
        &flow_style_config("{ port: 9102, host: 127.0.0.1,\n\n      id: n1 }"),
        6,
        "duplicate id `n1`",
    );
    assert_refused(
        &block_style_config(6, "  - id: N1"),
        6,
        "duplicate id `N1` (case is ignored): `n1` has the same data folder",
    );
}

#[test]
fn an_invalid_port_is_reported_at_its_line() {
    for port in [
        "0",
        "64536",
        "65535",
        "65536",
        "-1",
        "70000",
        "18446744073709551616",
        "99999999999999999999999999",
    ] {
        assert_refused(
            &block_style_config(8, &format!("    port: {port}")),
            8,
            "a port from 1 to 64535",
        );
        assert_refused(
            &flow_style_config(&format!("{{ id: n2, host: h, port: {port} }}")),
            4,
            "a port from 1 to 64535",
        );
    }
    for port in [
        "9101.5",
        "9101.0",
        "\"9102\"",
        "abc",
        "true",
        "null",
        "~",
        "",
        "[1]",
        "{a: 1}",
        "!port 9102",
        "!!str 1",
    ] {
        assert_refused(
            &block_style_config(8, &format!("    port: {port}")),
            8,
            "a port from 1 to 64535",
        );
    }
    assert_refused(
        &flow_style_config("{ id: n2,\n      port: '9102',\n      host: h }"),
        5,
        "a port from 1 to 64535",
    );
}

#[test]
fn an_unknown_key_is_reported_at_its_line() {
    assert_refused(
        &format!("{}nodez: 1\n", block_style_config(0, "")),
        9,
        "unknown key `nodez`",
    );
    assert_refused(
        "\ntimeout: 3\nnodes: []\n",
        2,
        "unknown key `timeout`, expected one of `nodes`, `retention`, `limits`",
    );
    assert_refused(
        &block_style_config(8, "    port: 9102\n    prot: 1"),
        9,
        "nodes[1]: unknown key `prot`, expected a node `{ id, host, port }`",
    );
    assert_refused(
        &flow_style_config("{ id: n2, host: h, port: 9102,\n\n weight: 1 }"),
        6,
        "unknown key `weight`, expected a node `{ id, host, port }`, if needed with `listen`, `advertise`, `nats`, `nats_monitor` and `nats_websocket`",
    );
    assert_refused(&flow_style_config("{ \"a\\nb\": n2 }"), 4, "unknown key `a\\nb`");
    assert_refused(
        &flow_style_config("{ 1: n2 }"),
        4,
        "unknown key `1`, expected a node `{ id, host, port }`",
    );
    assert_refused(
        &flow_style_config("{ <<: {id: n2}, host: h, port: 9102 }"),
        4,
        "unknown key `<<`",
    );
}

#[test]
fn a_duplicate_key_is_reported_at_its_second_line() {
    assert_refused(
        &block_style_config(8, "    port: 9102\n    id: n3"),
        9,
        "nodes[1]: duplicate key `id`",
    );
    assert_refused(
        &format!("{}nodes: []\n", block_style_config(0, "")),
        9,
        "duplicate key `nodes`",
    );
}

#[test]
fn nodes_must_be_a_list_of_nodes() {
    assert_refused("nodes: []\n", 1, "expected a list of nodes, at least one");
    assert_refused(
        "# c\n\nnodes:\n  []\n",
        4,
        "expected a list of nodes, at least one",
    );
    assert_refused("# c\nnodes:\n", 2, "expected a list of nodes");
    assert_refused("# c\nnodes: n1\n", 2, "expected a list of nodes");
    assert_refused(
        "# c\nnodes:\n  n1: { host: h, port: 1 }\n",
        3,
        "expected a list of nodes",
    );
    assert_refused(
        &flow_style_config("n2"),
        4,
        "nodes[1]: invalid type: string \"n2\", expected a node",
    );
    assert_refused(&flow_style_config(""), 4, "expected a node");
    assert_refused(&flow_style_config("[n2, h, 9102]"), 4, "expected a node");
}

#[test]
fn the_document_must_be_a_mapping() {
    assert_refused("", 1, "the file is empty");
    assert_refused("\n\n", 1, "the file is empty");
    assert_refused("# only a comment\n# and one more\n", 1, "the file is empty");
    assert!(parse(&format!("# a comment\n{}", block_style_config(0, "")).replace('\n', "\r")).is_ok());
    assert_refused("# c\n---\n", 2, "missing key `nodes`");
    assert_refused("# c\n- nodes\n", 2, "expected a mapping with the list `nodes`");
    assert_refused("# c\n\nnodes\n", 3, "expected a mapping with the list `nodes`");
    assert_refused("42", 1, "expected a mapping with the list `nodes`");
}

#[test]
fn a_syntax_error_is_reported_at_its_line() {
    assert_refused(&block_style_config(4, "\thost: h"), 4, "");
    assert_refused(&block_style_config(4, "    host: \"h"), 8, "");
    assert_refused(&block_style_config(4, "   host: h"), 4, "");
    assert_refused(&block_style_config(4, "    host: @h"), 4, "");
    assert_refused(&flow_style_config("{ id: n2, host: h, port: 9102 "), 4, "");
    assert_refused(
        &flow_style_config("{ id: *nobody, host: h, port: 9102 }"),
        4,
        "unknown anchor",
    );
    assert_refused("nodes: {\n", 1, "");
    assert_refused("# c\n]\n", 2, "");
    assert_refused(
        &block_style_config(4, "    host: a\u{0}b"),
        4,
        "control character",
    );
    assert_refused("\u{feff}# c\n\u{1}\n", 2, "control character");
    assert_refused("\"\\e[1m\": 1\n", 1, "`\\u{1b}[1m`");
    assert_refused(
        &format!("{}---\nnodes: []\n", block_style_config(0, "")),
        10,
        "not a second one",
    );
    assert_refused(
        &format!("{}...\n---\n", block_style_config(0, "")),
        10,
        "not a second one",
    );
}

#[test]
fn invalid_utf_8_is_reported_at_its_line() {
    let error = ClusterConfig::parse_bytes(b"# c\nnodes: \xff\n", "c.yaml").expect_err("must be refused");
    assert_eq!(
        error.to_string(),
        "c.yaml:2: is not UTF-8 text; save the file as UTF-8"
    );
    assert!(ClusterConfig::parse_bytes(block_style_config(0, "").as_bytes(), "c.yaml").is_ok());
}

#[test]
fn an_id_must_be_a_valid_folder_name() {
    let long = "x".repeat(33);
    for id in [
        "\"\"", "..", ".", "a/b", "a b", "n1:", "é", "1", "1.5", "true", "null", "", "[n2]", &long,
    ] {
        assert_refused(&block_style_config(6, &format!("  - id: {id}")), 6, "");
        assert_refused(
            &flow_style_config(&format!("{{ host: h, port: 9102, id: {id} }}")),
            4,
            "",
        );
    }
    assert!(parse(&block_style_config(6, &format!("  - id: {}", &long[1..]))).is_ok());
    assert!(parse(&block_style_config(6, "  - id: \"1\"")).is_ok());
    assert_refused(
        &block_style_config(6, "  - !tag id: a/b"),
        6,
        "nodes[1].id: invalid value `a/b`",
    );
}

#[test]
fn a_host_must_be_a_single_word() {
    for host in ["\"\"", "a b", "\"a\\tb\"", "", "7", "[h]"] {
        assert_refused(
            &block_style_config(7, &format!("    host: {host}")),
            7,
            "a host name or address",
        );
    }
    assert!(parse(&block_style_config(7, "    host: \"::1\"")).is_ok());
}

#[test]
fn two_nodes_on_one_host_must_not_share_a_port() {
    for port in [9101, 9201, 9301, 9001, 8901, 10101, 8101, 9901, 10001, 8201, 8301] {
        assert_refused(
            &block_style_config(8, &format!("    port: {port}")),
            6,
            "would both use port",
        );
        assert_refused(
            &flow_style_config(&format!("{{ id: n2, host: 127.0.0.1, port: {port} }}")),
            4,
            "would both use port",
        );
        assert_refused(
            &flow_style_config(&format!("{{ id: n2, host: LocalHost, port: {port} }}")),
            4,
            "would both use port",
        );
        assert!(
            parse(&flow_style_config(&format!(
                "{{ id: n2, host: 127.0.0.2, port: {port} }}"
            )))
            .is_ok()
        );
    }
}

#[test]
fn retention_and_limits_accept_numbers_with_units() {
    let with = |sections: &str| parse(&format!("{}{sections}", block_style_config(0, "")));
    let config = with("retention: { max_age: 7d, max_bytes: 10 GiB }\nlimits: { max_message: 64KiB }\n")
        .expect("a good configuration");
    assert_eq!(config.retention.max_age_ms, Some(7 * 24 * 3_600_000));
    assert_eq!(config.retention.max_bytes, Some(10 << 30));
    assert_eq!(config.limits.max_message_bytes, 64 << 10);
    let config = with("retention: { max_age: 30m }\nlimits: {}\n").expect("a good configuration");
    assert_eq!(config.retention.max_age_ms, Some(1_800_000));
    assert_eq!(config.retention.max_bytes, None);
    assert_eq!(config.limits, Limits::default());

    for (section, key, bad, expected) in [
        ("retention", "max_age", "7", "an age with its unit"),
        ("retention", "max_age", "0d", "an age with its unit"),
        ("retention", "max_age", "10GiB", "an age with its unit"),
        ("retention", "max_age", "99999999999999d", "an age with its unit"),
        ("retention", "max_age", "", "an age with its unit"),
        ("retention", "max_bytes", "10G", "a size with its unit"),
        ("retention", "max_bytes", "1,5GB", "a size with its unit"),
        ("retention", "max_bytes", "7d", "a size with its unit"),
        ("limits", "max_topics", "0", "a whole number above 0"),
        ("limits", "max_tracked_records", "2M", "a whole number above 0"),
        ("limits", "max_ended_jobs", "0", "a whole number above 0"),
        ("limits", "max_delayed_records", "-1", "a whole number above 0"),
        ("limits", "max_message", "9MiB", "at most 8MiB"),
        (
            "limits",
            "max_message",
            "65536",
            "a size of at most 8MiB with its unit",
        ),
    ] {
        let text = format!("{}{section}:\n  {key}: {bad}\n", block_style_config(0, ""));
        assert_refused(&text, 10, &format!("{section}.{key}: "));
        assert_refused(&text, 10, expected);
    }
    for section in ["retention", "limits"] {
        let keys = if section == "limits" {
            "`max_message`"
        } else {
            "`max_age` or `max_bytes`"
        };
        for bad in ["", "null", "7d", "[]"] {
            assert_refused(
                &format!("{section}: {bad}\n{}", block_style_config(0, "")),
                1,
                keys,
            );
        }
        assert_refused(
            &format!("{}{section}:\n  max: 1d\n", block_style_config(0, "")),
            10,
            keys,
        );
    }
}

#[test]
fn the_network_is_lan_or_wan() {
    let with = |value: &str| {
        let text = format!("{}network: {value}\n", block_style_config(0, ""));
        ConfigFile::parse_bytes(text.as_bytes(), "c.yaml")
    };
    assert_eq!(with("lan").map(|config| config.network), Ok(NetworkKind::Lan));
    assert_eq!(with("wan").map(|config| config.network), Ok(NetworkKind::Wan));
    for bad in ["WAN", "man", "", "1", "[]", "!lan"] {
        assert_refused(
            &format!("{}network: {bad}\n", block_style_config(0, "")),
            9,
            "expected `lan` or `wan`",
        );
    }
}

#[test]
fn a_tab_in_the_indentation_is_explained() {
    assert_refused(
        "nodes:\n\t- { id: n1, host: h, port: 1 }\n",
        2,
        "indent with spaces, not with tabs",
    );
}

#[test]
fn a_duplicate_key_is_reported_at_its_line_in_every_style() {
    let json = "{\n  \"nodes\": [\n    {\n      \"id\": \"n1\",\n      \"id\": \"n2\",\n      \"host\": \"h\",\n      \"port\": 1\n    }\n  ]\n}\n";
    assert_refused(json, 5, "nodes[0]: duplicate key `id`");
    let sections = "retention:\n  max_age: 7d\nretention:\n  max_age: 8d\n";
    assert_refused(
        &format!("{}{sections}", block_style_config(0, "")),
        11,
        "duplicate key `retention`",
    );
}

#[test]
fn a_large_file_is_refused_before_it_is_parsed() {
    let node = |n: usize| format!("  - {{ id: n{n}, host: h{n}, port: 9101 }}\n");
    let nodes = |count| format!("nodes:\n{}", (0..count).map(node).collect::<String>());
    assert!(parse(&nodes(1_000)).is_ok());
    assert_refused(&nodes(2_000), 1, "larger than 64 KiB");
}

#[test]
fn deep_nesting_does_not_panic() {
    assert_refused(&"[".repeat(10_000), 1, "");
    assert_refused(&format!("nodes:\n{}", "- ".repeat(5000)), 2, "");
    assert_refused("nodes: &a\n  - *a\n", 1, "expected a node");
}

proptest::proptest! {
    #[test]
    fn errors_name_an_existing_line(text in "[ \\-:{}\\[\\],a-d0-9\"'\n#&*!|>%@\t]{0,80}") {
        if let Err(error) = parse(&format!("nodes:\n{text}")) {
            proptest::prop_assert!(error.line >= 1);
            proptest::prop_assert!(error.line <= 1 + text.lines().count().max(1));
        }
    }
}

#[test]
fn a_node_may_listen_on_another_address_than_others_connect_to() {
    let text = "nodes:\n  - { id: n1, host: 10.0.0.5, port: 9101, listen: 0.0.0.0, advertise: example.org }\n  \
                - { id: n2, host: 10.0.0.6, port: 9101 }\n";
    let file = ConfigFile::parse_bytes(text.as_bytes(), "c.yaml").unwrap();
    let addresses: Vec<_> = file
        .nodes
        .iter()
        .map(|node| (node.listen_host(), node.spec().host))
        .collect();
    let expected = [("0.0.0.0", "example.org"), ("10.0.0.6", "10.0.0.6")];
    assert_eq!(
        addresses,
        expected.map(|(listen, host)| (listen, host.to_owned()))
    );
    assert_eq!(parse(text).unwrap(), file.cluster());
    assert_refused(
        &flow_style_config("{ id: n2, host: b, port: 9101, listen: 'all of them' }"),
        4,
        "nodes[1].listen: invalid value",
    );
}

#[test]
fn a_nats_port_must_be_free_on_its_host() {
    let nodes = |first: &str, second: &str| {
        format!(
            "nodes:\n  - {{ id: n1, host: a, port: 9101, nats: {first} }}\n  - {{ id: n2, port: 9102, {second} }}\n"
        )
    };
    assert!(parse(&nodes("4222", "host: b, nats: 4222")).is_ok());
    assert_refused(
        &nodes("4222", "host: a, nats: 4222"),
        2,
        "node `n2` uses port 4222",
    );
    assert_refused(&nodes("9202", "host: a"), 2, "node `n2` uses port 9202");
    assert_refused(&nodes("9101", "host: a"), 2, "node `n1` uses port 9101");
    assert_refused(&nodes("0", "host: a"), 2, "expected a port from 1 to 65535");
}

#[test]
fn the_default_limit_of_ended_jobs_makes_no_difference_to_an_older_node() {
    for (max_ended_jobs, is_told) in [(5_000_000, false), (7, true)] {
        let summary = FileSummary::new(
            Retention::default(),
            LimitsEntry {
                max_ended_jobs,
                ..LimitsEntry::default()
            },
        );
        assert_eq!(summary.max_ended_jobs(), max_ended_jobs);
        assert_eq!(summary.keys.contains_key("limits.max_ended_jobs"), is_told);
    }
}
