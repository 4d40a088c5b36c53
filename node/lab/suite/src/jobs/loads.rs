//! Producers and workers on the line protocol, all in one thread. Every answer is checked.

use std::{
    cell::Cell,
    io::Write as _,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use memchr::{memchr, memmem};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use wiber_protocol::config::NodeSpec;

use super::{Round, TimeMeaning};
use crate::{conn::Conn, plan::Plan, topics::send_all};

const CONNECTIONS: usize = 64;
const IDLE_WORKERS: usize = 1_000;
const STEPS: u64 = 10;
const STEP_STORED_REPLY: &str = r#"OK step "stored""#;
const BODY: [u8; 256] = [b'x'; 256];

/// What a connection does with a queue.
#[derive(Clone, Copy)]
enum Role {
    Producer,
    /// A member that holds this many jobs at once.
    Member(u32),
    Puller,
    /// A member that stores a message with each acknowledgement.
    Finisher(u32),
    /// A member that holds one job, and stores [`STEPS`] step values one after the other. A load with this role counts
    /// steps, not jobs.
    Stepper,
}

/// The job of a [`Role::Stepper`].
#[derive(Default)]
struct JobWithSteps {
    receipt: String,
    unsent: u64,
    is_waiting: bool,
}

impl JobWithSteps {
    /// Sends the next step once the previous step is answered. After the last step, sends the job's acknowledgement
    /// without waiting.
    fn send_next_step(&mut self, queue: &str, line: &[u8], out: &mut Vec<u8>) -> std::io::Result<()> {
        self.is_waiting &= !line.starts_with(STEP_STORED_REPLY.as_bytes());
        if self.is_waiting || self.unsent == 0 {
            return Ok(());
        }
        (self.unsent, self.is_waiting) = (self.unsent - 1, true);
        writeln!(
            out,
            "STEP {queue} 2 --receipt {} --name step-{}\nok",
            self.receipt, self.unsent
        )?;
        if self.unsent == 0 {
            writeln!(out, "ACK {queue} workers --receipt {}", self.receipt)?;
        }
        Ok(())
    }
}

struct Load<'a> {
    leader: &'a NodeSpec,
    queue: &'a str,
    /// The number of jobs that the producers have not sent yet.
    unsent: Cell<u64>,
    /// The number of jobs that have not received their final answer yet.
    left: Cell<u64>,
    /// Whether the load has only producers. If so, a job counts as finished when its publish is answered.
    only_produces: bool,
}

/// Runs the loads of one round. Returns false if the nodes do not support queues. In that case the loads use a plain
/// consumer group, which does not delete finished jobs.
pub(super) fn run(leader: &NodeSpec, plan: &Plan, round: &mut Round<'_>) -> anyhow::Result<bool> {
    let mut conn = Conn::open(leader)?;
    let has_queues = conn.ask("QUEUES\n", |_| Ok(())).is_ok();
    let has_steps = conn.ask("WORKER bench --steps\n", |_| Ok(())).is_ok();
    let (many, few) = (plan.jobs, plan.jobs / 25);
    let [producers, members, pullers] =
        [Role::Producer, Role::Member(1), Role::Puller].map(|role| [role; CONNECTIONS]);
    let loads: [(&str, &str, u64, u64, &[Role]); 9] = [
        ("64 producers, one job each", "a", 0, many, &producers),
        ("64 workers, one job each", "h", many, many, &members),
        ("64 workers that pull", "b", many, many, &pullers),
        (
            "64 workers, a finish for each job",
            "i",
            many,
            many,
            &[Role::Finisher(1); CONNECTIONS],
        ),
        (
            "64 workers, ten steps for each job",
            "j",
            many / STEPS,
            many / STEPS * STEPS,
            &[Role::Stepper; CONNECTIONS],
        ),
        (
            "one worker, 1,024 acknowledgements at a time",
            "c",
            2 * many,
            2 * many,
            &[Role::Member(1_024)],
        ),
        (
            "one worker, 1,024 finishes at a time",
            "d",
            2 * many,
            2 * many,
            &[Role::Finisher(1_024)],
        ),
        ("one producer alone", "e", 0, few, &[Role::Producer]),
        (
            "one producer and one worker",
            "f",
            0,
            few,
            &[Role::Producer, Role::Member(1)],
        ),
    ];
    let idle = [&[Role::Producer][..], &[Role::Member(1); IDLE_WORKERS]].concat();
    let idle = ("one producer and 1,000 workers", "g", 0, few, &idle[..]);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let loads = loads.into_iter().chain([idle]);
    for (name, queue, backlog, count, roles) in loads.filter(|(name, ..)| plan.has_load(name)) {
        let reading = match roles[0] {
            Role::Stepper if !has_steps => continue,
            Role::Stepper => TimeMeaning::StepRate,
            _ => TimeMeaning::Rate,
        };
        let declaration = if has_queues {
            format!("QUEUE {queue} --keep-done 0\n")
        } else {
            format!("GROUP {queue} workers --set --start\n")
        };
        conn.ask(&declaration, |_| Ok(()))?;
        send_all(&mut conn, backlog, |n| format!("PUBLISH {queue} 256\n{n:0256}\n"))?;
        let load = Load {
            leader,
            queue,
            unsent: count.into(),
            left: count.into(),
            only_produces: roles.iter().all(|role| matches!(role, Role::Producer)),
        };
        let sockets = runtime.block_on(load.connect(roles))?;
        round.measure(reading, name, count, || runtime.block_on(load.run(sockets)))?;
    }
    Ok(has_queues)
}

impl Load<'_> {
    /// Opens the connections. If the queue starts empty, the members also join here, so that joining is not timed.
    async fn connect(&self, roles: &[Role]) -> anyhow::Result<Vec<(Role, TcpStream)>> {
        let mut sockets = Vec::new();
        for role in roles {
            let mut socket = TcpStream::connect((self.leader.host.as_str(), self.leader.port)).await?;
            socket.set_nodelay(true)?;
            if self.is_queue_initially_empty(roles) && matches!(role, Role::Member(_)) {
                socket.write_all(self.join(1).as_bytes()).await?;
                while socket.read_u8().await? != b'\n' {}
            }
            sockets.push((*role, socket));
        }
        Ok(sockets)
    }

    fn is_queue_initially_empty(&self, roles: &[Role]) -> bool {
        !self.only_produces && matches!(roles[0], Role::Producer)
    }

    fn join(&self, in_flight: u32) -> String {
        format!("WORK {} workers --max-in-flight {in_flight}\n", self.queue)
    }

    async fn run(&self, sockets: Vec<(Role, TcpStream)>) -> anyhow::Result<Duration> {
        let (began, have_joined) = (Instant::now(), matches!(sockets[0].0, Role::Producer));
        let clients = sockets
            .into_iter()
            .map(|(role, socket)| self.serve(role, socket, have_joined));
        let mut clients: FuturesUnordered<_> = clients.collect();
        let first = timeout(Duration::from_mins(5), clients.next()).await?;
        first.context("there is no connection")?.map(|()| began.elapsed())
    }

    /// Plays `role` on one connection. Returns once the connection's last job has ended.
    async fn serve(&self, role: Role, mut socket: TcpStream, has_joined: bool) -> anyhow::Result<()> {
        let (queue, mut input, mut out) = (self.queue, Vec::with_capacity(1 << 10), Vec::new());
        match role {
            Role::Producer => self.publish(&mut out)?,
            Role::Member(_) if has_joined => {}
            Role::Member(in_flight) | Role::Finisher(in_flight) => {
                out.extend(self.join(in_flight).as_bytes());
            }
            Role::Stepper => write!(out, "WORKER bench --steps\n{}", self.join(1))?,
            Role::Puller => writeln!(out, "PULL {queue} workers --wait 20000")?,
        }
        let mut steps = JobWithSteps::default();
        let receipts = memmem::Finder::new(r#""receipt":""#);
        loop {
            socket.write_all(&out).await?;
            out.clear();
            ensure!(
                socket.read_buf(&mut input).await? > 0,
                "the node closed the connection"
            );
            let (is_full, mut start) = (input.len() == input.capacity(), 0);
            while let Some(len) = memchr(b'\n', &input[start..]) {
                let line = &input[start..start + len];
                start += len + 1;
                if line.starts_with(b"RECORD ") {
                    let rest = &line[receipts.find(line).context("a receipt")? + receipts.needle().len()..];
                    let receipt = std::str::from_utf8(&rest[..memchr(b'"', rest).context("a receipt")?])?;
                    if let Role::Stepper = role {
                        (steps.receipt, steps.unsent) = (receipt.to_owned(), STEPS);
                    } else {
                        self.answer(role, receipt, &mut out)?;
                    }
                } else if self.handle_answer(role, line, &mut out)?
                    && self.left.replace(self.left.get() - 1) == 1
                {
                    return Ok(());
                }
                if let Role::Stepper = role {
                    steps.send_next_step(queue, line, &mut out)?;
                }
            }
            input.drain(..start);
            if is_full && input.capacity() < 1 << 18 {
                input.reserve(2 * input.capacity());
            }
        }
    }

    fn publish(&self, out: &mut Vec<u8>) -> anyhow::Result<()> {
        if let Some(number) = self.unsent.get().checked_sub(1) {
            self.unsent.set(number);
            writeln!(out, "PUBLISH {} 256 --id job-{number}", self.queue)?;
            out.extend_from_slice(&BODY);
        }
        Ok(())
    }

    fn answer(&self, role: Role, receipt: &str, out: &mut Vec<u8>) -> anyhow::Result<()> {
        let queue = self.queue;
        if let Role::Finisher(_) = role {
            return Ok(writeln!(
                out,
                "BATCH 1 --ack {queue} workers --receipt {receipt}\nPUBLISH next 2\nok"
            )?);
        }
        writeln!(out, "ACK {queue} workers --receipt {receipt}")?;
        if let Role::Puller = role {
            writeln!(out, "PULL {queue} workers --wait 20000")?;
        }
        Ok(())
    }

    /// Handles one answer line from the node. Returns whether the answer finishes a job.
    fn handle_answer(&self, role: Role, line: &[u8], out: &mut Vec<u8>) -> anyhow::Result<bool> {
        let is = |start: &str| line.starts_with(start.as_bytes());
        Ok(match role {
            Role::Producer if is("OK published ") => self.publish(out).map(|()| self.only_produces)?,
            Role::Stepper if is(STEP_STORED_REPLY) => true,
            Role::Stepper if is("OK acked ") || is("OK worker ") => false,
            _ if is("OK acked ") || is("OK published ") => true,
            _ if is("OK subscribed ") || is("OK pulled ") || is("OK batch ") => false,
            _ => bail!("`{}`", String::from_utf8_lossy(line)),
        })
    }
}
