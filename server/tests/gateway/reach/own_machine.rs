//! Tests when a gateway asks its own machine for a token.

use std::fs;

use super::ask_as;
use crate::home::TestGateway;

const LOGINS: &str = "insecure: true\nusers:\n  - { name: all, monitor: true, password_hash: \
                      'sha256:0000000000000000000000000000000000000000000000000000000000000000' }\n";

#[test]
fn a_gateway_with_users_or_a_login_trusts_its_machine_only_on_request() {
    for has_users in [true, false] {
        for (variable, status) in [("", 401), ("no", 401), ("true", 200)] {
            let mut home = TestGateway::without_gateway(1);
            let mut command = home.command();
            command.env("WIBER_INSECURE", variable);
            if has_users {
                fs::write(home.path("secret"), "s".repeat(32)).unwrap();
                command
                    .args(["--app-port=0", "--app-secret-file"])
                    .arg(home.path("secret"));
            } else {
                home.cluster.append_config(LOGINS);
                command.env("WIBER_USER", "all").env("WIBER_PASSWORD", "secret");
            }
            home.launch(command);
            assert_eq!(home.get("/api/cluster").status, status, "{has_users} {variable}");
            assert_eq!(ask_as(&home, "look", "GET", "/api/cluster", "").status, 200);
            assert!(!home.log().contains("token="), "{}", home.log());
        }
    }
}
