//! Tests that commands accept text, times and addresses in the forms that people actually type or save in files.

use std::process::Command;

use crate::cluster::{Cluster, code_and_output};

#[test]
fn a_file_gives_the_same_messages_however_it_was_saved() {
    let cluster = Cluster::start(1);
    let text = "grüße:\n  - a\\b\n\n \n\tcell\t\n";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let files = [
        text.into(),
        text.replace('\n', "\r").into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into_bytes(),
    ];
    for (at, bytes) in files.iter().enumerate() {
        let topic = &format!("t{at}");
        let (code, _, errors) = cluster.publish_lines(&[topic, "--file", "-"], bytes);
        assert_eq!((code, errors.as_str()), (Some(0), ""));
        assert_eq!(
            cluster.stdout_of(&["history", topic, "-f", "%s|"]),
            "grüße:|  - a\\b|\tcell\t|",
            "{topic}"
        );
    }
}

#[test]
fn lines_from_a_program_are_trimmed_and_end_only_at_a_line_feed() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.publish_lines(&["t"], b" 1%\r2% ").0, Some(0));
    assert_eq!(cluster.stdout_of(&["history", "t", "-f", "%s|"]), "1%\r2%|");
}

#[test]
fn an_argument_may_begin_with_a_hyphen_or_have_several_lines() {
    let cluster = Cluster::start(1);
    cluster.stdout_of(&["pub", "t", " two\nlines", "--whole"]);
    cluster.stdout_of(&["pub", "t", "-hot day", "--id", "m"]);
    assert_eq!(cluster.run(&["pub", "t", "-hot", "day"]).0, Some(2));
    assert_eq!(
        cluster.stdout_of(&["history", "t", "-f", "%s|"]),
        " two\nlines|-hot day|"
    );
    let csv = cluster.stdout_of(&["history", "t", "--csv"]);
    assert!(csv.ends_with(",\"m\",\"\",\"'-hot day\"\n"), "{csv}");
}

#[test]
fn since_takes_the_time_that_history_prints() {
    let cluster = Cluster::start(1);
    for text in ["first", "second"] {
        cluster.stdout_of(&["pub", "t", text]);
    }
    let history = |words: &[&str]| {
        let mut command = cluster.command(&["history", "t"]);
        code_and_output(&command.args(words).env("TZ", "IST-5:30").output().unwrap()).1
    };
    let second = history(&["-n", "1"]);
    let words: Vec<&str> = second.split_whitespace().collect();
    assert_eq!(history(&["--since", words[1], words[2]]), second);
}

#[test]
fn options_come_before_variables_and_variables_before_the_current_folder() {
    let cluster = Cluster::start(1);
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("config")).unwrap();
    std::fs::write(folder.path().join("config/cluster.yaml"), "").unwrap();
    let errors = |words: &[&str], addr: &str, config: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_wiber"));
        command.arg("topics").args(words).current_dir(&folder);
        command.env("WIBER_ADDR", addr).env("WIBER_CONFIG", config);
        code_and_output(&command.output().unwrap()).2
    };
    let (addr, config) = (
        &cluster.address(0).to_string(),
        &cluster.config().display().to_string(),
    );
    assert_eq!(errors(&["--config", config], "a:b", "missing"), "");
    assert_eq!(errors(&["--addr", addr], "a:b", "missing"), "");
    assert_eq!(errors(&[], addr, "missing"), "");
    assert_eq!(errors(&[], "", config), "");
    assert!(errors(&[], "a:b", config).contains("WIBER_ADDR: `a:b`"));
    assert!(errors(&[], "", "missing").contains("WIBER_CONFIG names missing"));
    assert!(errors(&[], "", "").contains("config/cluster.yaml:1: the file is empty"));
}

#[test]
fn a_doubtful_guess_about_a_file_is_reported() {
    let cluster = Cluster::start(1);
    let late_line_feed = format!("a\r{}\n", "b".repeat(70_000));
    let (_, _, warning) = cluster.publish_lines(&["t", "--file", "-"], late_line_feed.as_bytes());
    assert!(warning.contains("both CR and LF"), "{warning}");
}

#[test]
fn a_line_with_nul_bytes_is_refused() {
    let cluster = Cluster::start(1);
    let without_mark: Vec<u8> = "b c".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [&b"one\0two\0"[..], &without_mark] {
        let (code, _, error) = cluster.publish_lines(&["t"], bytes);
        assert_eq!(code, Some(1));
        assert!(
            error.contains(r"tr '\0' '\n'") && error.contains("iconv"),
            "{error}"
        );
    }
    assert_eq!(cluster.ok("history t -f %s|"), "");
}
