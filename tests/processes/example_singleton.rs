//! The example of a singleton, as four processes. The node that runs the ticket machine is stopped, and later another one is
//! killed. No ticket is ever issued twice.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};
use tumen_harness::ports;
use tumen_harness::{PATIENCE, example, node, wait_until};

/// A node of the example. The process terminates with the test.
struct Drawer {
    name: String,
    process: Child,
    lines: Receiver<String>,
}

/// Fence, number, and the node that issued the ticket.
type Ticket = (u64, u64, String);

impl Drawer {
    fn start(name: &str, addresses: &[&str]) -> Self {
        let built = example("singleton");
        let mut command = Command::new(built);
        node::isolate(&mut command);
        // On a loaded machine a healthy node may be silent for longer than a short lease.
        command.arg(name).args(addresses).env("TUMEN_LEASE", "5s").stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = process.stdout.take().unwrap();
        let (to, lines) = channel();
        // The thread exits with the process.
        thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).all(|line| to.send(line).is_ok())
        });
        Self { name: name.to_owned(), process, lines }
    }

    /// Returns the next ticket that this node drew.
    fn draw(&self) -> Ticket {
        wait_until(&format!("{} draws a ticket", self.name), PATIENCE, || {
            let line = self.lines.recv_timeout(PATIENCE).map_err(|err| err.to_string())?;
            ticket(&line).ok_or(line)
        })
    }
}

fn ticket(line: &str) -> Option<Ticket> {
    let (number, from) = line.strip_prefix("ticket ")?.split_once(", given out on ")?;
    let (from, fence) = from.split_once(" under the fence ")?;
    Some((fence.parse().ok()?, number.parse().ok()?, from.to_owned()))
}

impl Drop for Drawer {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
fn no_ticket_is_given_twice() {
    let addresses: Vec<String> = (0..4).map(|_| ports::take()).collect();
    let start = |number: usize| {
        let seeds: Vec<&str> =
            addresses[number..=number].iter().chain(&addresses[..1]).map(String::as_str).collect();
        Drawer::start(&format!("node-{}", number + 1), if number == 0 { &seeds[..1] } else { &seeds })
    };
    let mut drawers: Vec<Drawer> = (0..4).map(start).collect();
    let mut drawn = BTreeSet::new();
    let mut draw = |drawers: &[Drawer]| -> Ticket {
        let tickets = drawers.iter().map(Drawer::draw);
        tickets.fold((0, 0, String::new()), |last, ticket| {
            assert!(drawn.insert(ticket.1), "{ticket:?} is given twice");
            last.max(ticket)
        })
    };
    draw(&drawers);
    let before = draw(&drawers);

    // The node that runs the machine stops in an orderly way, and the numbers continue.
    let of = |drawers: &[Drawer], name: &str| drawers.iter().position(|it| it.name == name).unwrap();
    let mut stopped = drawers.remove(of(&drawers, &before.2));
    kill_process(Pid::from_child(&stopped.process), Signal::TERM).unwrap();
    let mut after = draw(&drawers);
    // Tickets drawn before the stop but not read yet come first.
    while after.0 == before.0 {
        after = draw(&drawers);
    }
    assert!(after.0 > before.0 && after.1 > before.1 && after.2 != before.2, "{after:?} after {before:?}");
    // The process exits after another node has replaced it as a voter. From then on there are three voters, which
    // tolerate the loss of any one.
    assert!(stopped.process.wait().unwrap().success());

    // The current node of the machine is killed. A new instance starts elsewhere with the saved number.
    let before = draw(&drawers);
    drop(drawers.remove(of(&drawers, &before.2)));
    let mut after = draw(&drawers);
    while after.0 == before.0 {
        after = draw(&drawers);
    }
    assert!(after.0 > before.0 && after.1 > before.1 && after.2 != before.2, "{after:?} after {before:?}");
}
