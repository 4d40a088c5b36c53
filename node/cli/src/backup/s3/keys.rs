//! The credentials for a bucket. Temporary credentials expire while a backup runs. So a profile's credentials are reloaded
//! in the background before they expire, and at once when the server refuses them.

use std::{
    process::Stdio,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use chrono::{DateTime, Utc};
use parking_lot::Mutex;
use rusty_s3::Credentials;
use tokio::{io::AsyncReadExt as _, process::Command, time::timeout};

use super::profile::{Profile, first_env_value};
use crate::{backup::troubles::RecurringErrorReporter, runtime};

/// How often a credentials file is read again. Also the pause before a failed source of credentials is retried.
const FILE_PERIOD: Duration = Duration::from_secs(10);
/// A credential process is run again after half the lifetime of its credentials. That interval is clamped to these bounds.
const SHORTEST_PERIOD: Duration = Duration::from_secs(1);
const LONGEST_PERIOD: Duration = Duration::from_hours(6);
const PROCESS_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of bytes that are read from a credential process.
const MAX_OUTPUT_BYTES: u64 = 64 << 10;

pub(super) enum Keys {
    Environment(Credentials),
    Profile(Arc<RenewableCredentials>),
}

pub(super) struct RenewableCredentials {
    /// `(credentials, time at which to reload them)`.
    current: Mutex<(Credentials, Instant)>,
    /// `(time when the last renewal ended, reporter for renewal errors)`. The mutex stays locked during a renewal.
    renewal: Mutex<(Option<Instant>, RecurringErrorReporter)>,
}

impl Keys {
    pub(super) fn find() -> anyhow::Result<Self> {
        let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
        let values = names.map(|name| first_env_value(&[name]));
        if values[..2].iter().any(Option::is_some) {
            let both = credentials(values)
                .context("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, not only one of them");
            return both.map(Self::Environment);
        }
        let (current, renewal) = (Mutex::new(read()?), Mutex::default());
        Ok(Self::Profile(Arc::new(RenewableCredentials { current, renewal })))
    }

    pub(super) fn current(&self) -> Credentials {
        match self {
            Self::Environment(fixed) => fixed.clone(),
            Self::Profile(renewed) => {
                let (credentials, due) = &mut *renewed.current.lock();
                if *due <= Instant::now() {
                    *due = Instant::now() + PROCESS_TIMEOUT;
                    let renewed = renewed.clone();
                    thread::spawn(move || renewed.renew());
                }
                credentials.clone()
            }
        }
    }

    /// Looks for credentials that differ from `refused`, and returns whether it found any.
    pub(super) fn replace(&self, refused: &Credentials) -> bool {
        if let Self::Profile(renewed) = self
            && renewed.current.lock().0 == *refused
        {
            renewed.renew();
        }
        self.current() != *refused
    }
}

impl RenewableCredentials {
    /// Reloads the credentials. If that fails, keeps the old credentials, because they may still be valid.
    fn renew(&self) {
        let (ended, troubles) = &mut *self.renewal.lock();
        if ended.is_some_and(|ended| ended.elapsed() < SHORTEST_PERIOD / 2) {
            return;
        }
        let renewed = read().map(|new| *self.current.lock() = new);
        if renewed.is_err() {
            self.current.lock().1 = Instant::now() + FILE_PERIOD;
        }
        *ended = Some(Instant::now());
        troubles.report_result(
            &renewed.context("cannot renew the credentials"),
            "the credentials are renewed",
        );
    }
}

fn credentials([key, secret, token]: [Option<String>; 3]) -> Option<Credentials> {
    Some(match token {
        Some(token) => Credentials::new_with_token(key?, secret?, token),
        None => Credentials::new(key?, secret?),
    })
}

/// Returns the profile's credentials, and when to read them again.
fn read() -> anyhow::Result<(Credentials, Instant)> {
    let (profile, name) = (Profile::read()?, Profile::name());
    ensure!(
        profile.get("role_arn").is_none(),
        "the profile `{name}` has a role_arn, and wiber assumes no roles; use another profile with \
         `credential_process = aws configure export-credentials --profile {name}`"
    );
    let keys = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
    if let Some(found) = credentials(keys.map(|key| profile.get(key))) {
        return Ok((found, Instant::now() + FILE_PERIOD));
    }
    let command = profile.get("credential_process").with_context(|| {
        format!(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the profile `{name}` keys in ~/.aws/credentials \
             (AWS_SHARED_CREDENTIALS_FILE) or a credential_process in ~/.aws/config (AWS_CONFIG_FILE)"
        )
    })?;
    let output = runtime::block_on(async {
        let ended = timeout(PROCESS_TIMEOUT, run_credential_process(&command)).await;
        ended.ok().context("it has not ended within a minute")?
    });
    let parsed = output.and_then(|output| parse(&output, Utc::now()));
    let (found, period) =
        parsed.with_context(|| format!("the credential_process of the profile `{name}`"))?;
    Ok((found, Instant::now() + period))
}

async fn run_credential_process(line: &str) -> anyhow::Result<Vec<u8>> {
    let words = split_command_line(line).context("a quotation mark is not closed")?;
    let (program, arguments) = words.split_first().context("it is empty")?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let mut child = command.spawn().with_context(|| format!("cannot run {program}"))?;
    let (stdout, mut output) = (child.stdout.take().expect("it is piped"), Vec::new());
    stdout.take(MAX_OUTPUT_BYTES).read_to_end(&mut output).await?;
    let status = child.wait().await?;
    ensure!(status.success(), "{program} has ended with {status}");
    Ok(output)
}

/// Splits a command line at the spaces outside quotes. The command is run without a shell, because some containers have
/// no shell.
fn split_command_line(line: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote, mut letters) =
        (Vec::new(), None::<String>, None, line.chars().peekable());
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            (' ' | '\t', None) => words.extend(word.take()),
            ('"' | '\'', None) => (quote, word) = (Some(letter), Some(word.unwrap_or_default())),
            _ if quote == Some(letter) => quote = None,
            ('\\', None | Some('"')) => {
                let escaped = letters.next_if(|next| quote.is_none() || matches!(next, '"' | '\\'));
                word.get_or_insert_default().push(escaped.unwrap_or(letter));
            }
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

/// Parses the output of a credential process. Returns `(credentials, time until the process must run again)`. Error messages
/// never quote a secret.
fn parse(output: &[u8], now: DateTime<Utc>) -> anyhow::Result<(Credentials, Duration)> {
    let json: serde_json::Value = serde_json::from_slice(output).context("its output is not JSON")?;
    ensure!(json["Version"] == 1, "its output needs \"Version\": 1");
    let text = |key: &str| {
        json[key]
            .as_str()
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    };
    let found = credentials(["AccessKeyId", "SecretAccessKey", "SessionToken"].map(text));
    let found = found.context("its output needs AccessKeyId and SecretAccessKey")?;
    let Some(expiration) = text("Expiration") else {
        return Ok((found, LONGEST_PERIOD));
    };
    let end: DateTime<Utc> = expiration
        .parse()
        .context("its Expiration must be a time such as 2026-11-27T14:38:30Z")?;
    let life = (end - now).to_std().unwrap_or_default();
    Ok((found, (life / 2).clamp(SHORTEST_PERIOD, LONGEST_PERIOD)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_keep_a_word_together() {
        let line = r#""/my keys/get"  --as='a "b"' "" c\ d "\n\"""#;
        assert_eq!(
            split_command_line(line).unwrap(),
            ["/my keys/get", "--as=a \"b\"", "", "c d", "\\n\""]
        );
        assert_eq!(split_command_line("get 'a"), None);
    }

    #[test]
    fn a_process_runs_again_after_half_the_life_of_its_credentials() {
        let period = |rest: &str| {
            let output = format!(r#"{{"AccessKeyId":"a","SecretAccessKey":"b",{rest}}}"#);
            parse(output.as_bytes(), DateTime::UNIX_EPOCH)
                .ok()
                .map(|(_, period)| period)
        };
        let expiring = |time| period(&format!(r#""Version":1,"Expiration":"{time}""#));
        assert_eq!(
            expiring("1970-01-01T02:00:00+01:00"),
            Some(Duration::from_mins(30))
        );
        assert_eq!(expiring("1969-01-01T00:00:00Z"), Some(SHORTEST_PERIOD));
        assert_eq!(expiring("soon"), None);
        assert_eq!(period(r#""Version":1"#), Some(LONGEST_PERIOD));
        assert_eq!(period(r#""Version":2"#), None);
    }
}
