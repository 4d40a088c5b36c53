//! The client port of a fake node. It stores no messages. It either answers like a node without a majority, or replays
//! the lines that the test has prepared.

use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};
use wiber_net::channels;
use wiber_protocol::{
    command::Command,
    line::{ConnectionCommand, JobRequest, Reply},
};

use super::Node;

impl Node {
    /// Answers the commands of a connection until it ends.
    pub(super) async fn serve_line_protocol(self, stream: TcpStream) -> std::io::Result<()> {
        let mut stream = BufReader::new(stream);
        if !stream.fill_buf().await?.starts_with(channels::REQUEST) {
            return self.answer_commands(stream).await;
        }
        stream.consume(channels::REQUEST.len());
        stream.write_all(channels::ACCEPTED).await?;
        let (input, output) = tokio::io::split(stream);
        let accept = |channel| {
            drop(tokio::spawn(
                self.clone().answer_commands(BufReader::new(channel)),
            ));
        };
        channels::serve(input, output, accept).await;
        Ok(())
    }

    async fn answer_commands(
        self,
        mut stream: BufReader<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> std::io::Result<()> {
        let mut line = String::new();
        while stream.read_line(&mut line).await? > 0 {
            let command = Command::parse(line.trim_end().as_bytes())
                .unwrap_or_else(|error| panic!("the gateway has sent the invalid line {line:?}: {error:?}"));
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
            Command::Job(request) if **request == JobRequest::Format => return b"OK format 8\n".to_vec(),
            Command::Connection(ConnectionCommand::Name(_)) => return b"OK named true\n".to_vec(),
            Command::Connection(ConnectionCommand::Revoke(_)) => return b"OK revoked true\n".to_vec(),
            Command::Ping => Reply::Pong,
            Command::Nodes | Command::Position(_) | Command::Calls => Reply::Refused { text: "unknown" },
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
