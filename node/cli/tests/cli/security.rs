//! Tests `tls:` and `users:` on real processes, with the example configuration of `docs/reference/rights.md`.

mod audit;
mod certificates;
mod clients;
mod delayed;
mod nats;
mod reload;
mod reports;
mod schedules;
mod steps;
mod subjects;
mod table;

use std::fs;

use wiber_client::{Connector, Credentials};

use crate::cluster::{Cluster, Process, TIMEOUT, wait_for};

const RIGHTS_DOCUMENT: &str = include_str!("../../../../docs/reference/rights.md");
/// With this setting, the tests need no login, because they run on the nodes' machine.
const TRUST_LOOPBACK: &str = ", trust_loopback: true";

impl Cluster {
    /// Creates certificates, and configures TLS and the example users from `docs/reference/rights.md`. `switches` is
    /// appended to the `tls` setting, for example `, optional: true`.
    fn enable_tls_and_users(&self, switches: &str) {
        self.stdout_of(&["certs"]);
        let users = RIGHTS_DOCUMENT.lines().filter_map(|line| {
            let (name, _) = line.strip_prefix("  - { name: ")?.split_once(',')?;
            let entry = self.stdout_of(&["certs", "--user", name]);
            let hash = entry
                .split_whitespace()
                .find(|word| word.starts_with("sha256:"))?;
            Some(line.replace("sha256:…", hash) + "\n")
        });
        self.append_config(&format!(
            "tls: {{ dir: certs{switches} }}\nusers:\n{}",
            users.collect::<String>()
        ));
    }

    fn start_secure(count: usize, switches: &str) -> Self {
        let mut cluster = Self::configure(count);
        cluster.enable_tls_and_users(switches);
        (0..count).for_each(|at| cluster.start_node(at));
        cluster.wait_until_ready();
        cluster
    }

    fn wait_until_ready(&self) {
        for at in self.running() {
            wait_for("a ready node", TIMEOUT, || {
                self.get(at, "/readyz").filter(|(code, _)| *code == 200)
            });
        }
    }

    fn text_of(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).expect("a file")
    }

    fn edit_config(&self, old: &str, new: &str) {
        fs::write(self.config(), self.text_of("cluster.yaml").replace(old, new)).expect("a configuration");
    }

    fn anonymous_connector(&self) -> Connector {
        Connector::tls(self.path("certs/ca.pem")).expect("a CA")
    }

    fn credentials(&self, user: &str) -> Credentials {
        Credentials::new(user, &self.text_of(&format!("certs/user-{user}.password"))).expect("a password")
    }

    /// Runs `wiber` with the words of `line`. It must end by itself with `code`, and print `expected`.
    #[track_caller]
    fn expect_failure(&self, line: &str, code: i32, expected: &str) {
        let log = fs::File::create(self.path("output")).expect("a file");
        let mut command = self.command(&line.split(' ').collect::<Vec<_>>());
        command
            .current_dir(self.path(""))
            .stdout(log.try_clone().expect("a file"))
            .stderr(log);
        let status = Process::spawn(&mut command).wait();
        let output = self.text_of("output");
        assert!(
            status.code() == Some(code) && output.contains(expected),
            "{line}: {status}: {output}"
        );
    }
}
