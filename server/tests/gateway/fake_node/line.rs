//! The client port of a fake node. It stores no messages. It either answers like a node without a majority, or replays
//! the lines that the test has prepared.

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};
use wiber_protocol::line::{Command, CommandError, LineError, Reply};

use super::Node;

impl Node {
    /// Answers the commands of a connection until it ends.
    pub(super) async fn serve_line_protocol(self, stream: TcpStream) -> std::io::Result<()> {
        let (mut stream, mut line) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut line).await? > 0 {
            // Refuse `CHANNELS`, like a node of an earlier release.
            if line == "CHANNELS\n" {
                return stream.write_all(b"ERR unknown\n").await;
            }
            // Refuse `--deletions`, like a node before 0.4.0. The gateway must then subscribe again without this
            // option.
            if line.contains(" --deletions") {
                stream
                    .write_all(b"ERR usage: SUBSCRIBE <topic> [--start]\n")
                    .await?;
                line.clear();
                continue;
            }
            let command = match Command::parse(line.trim_end().as_bytes()) {
                Ok(command) => command,
                // Refuse the newer verbs, such as `CONNECTION` and `POSITION`, like a node of an earlier release.
                Err(CommandError::Line(LineError::Unknown)) => {
                    stream.write_all(b"ERR unknown\n").await?;
                    line.clear();
                    continue;
                }
                Err(error) => panic!("the gateway has sent the invalid line {line:?}: {error:?}"),
            };
            if let Command::Publish(publish) = &command {
                // Read one extra byte for the newline after the body.
                let mut body = vec![0; usize::try_from(publish.body_bytes).unwrap() + 1];
                stream.read_exact(&mut body).await?;
            }
            stream.write_all(&self.answer(&command)).await?;
            line.clear();
        }
        Ok(())
    }

    fn answer(&self, command: &Command<'_>) -> Vec<u8> {
        let reply = match command {
            Command::Subscribe(_) if self.has_control_file("subscribed") => {
                return std::fs::read(self.folder.join("subscribed")).unwrap();
            }
            Command::Ping => Reply::Pong,
            // Refuse the command, like a node of the first release.
            Command::Nodes => Reply::Refused { text: "unknown" },
            Command::Pub { .. } | Command::Publish(_) if self.has_control_file("unheard") => {
                Reply::TimeoutWaitingCommit
            }
            Command::Pub { .. } | Command::Publish(_) => Reply::NotLeader,
            _ => Reply::Unavailable {
                reason: "no majority answers",
            },
        };
        let mut out = Vec::new();
        reply.write(&mut out);
        out
    }
}
