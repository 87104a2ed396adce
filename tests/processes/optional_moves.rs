//! Moves on real processes, which are those of this test binary: a rebalance fails no long call, and large handovers arrive.

use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen_harness::{Http, PATIENCE, check, own_process, ports, wait_until};

const ROLE: &str = "OPTIONAL_MOVES_NODE";
const GAMES: usize = 6;
const BOARD_LEN: usize = 1 << 20;

struct Game {
    board: Vec<u8>,
}

#[tumen::child("game")]
impl Game {
    const SUPERVISION: Supervision = Supervision::new().stop_within(Duration::from_secs(1));

    fn start(cx: &mut ChildContext<Self>) -> Self {
        Self { board: cx.handed().map(|board| board.to_vec()).unwrap_or_default() }
    }

    /// Returns the previous size of the board.
    #[http]
    async fn play(&mut self, seconds: u64) -> usize {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        std::mem::replace(&mut self.board, vec![1; BOARD_LEN]).len()
    }

    fn on_handover(&mut self) -> Option<Vec<u8>> {
        Some(std::mem::take(&mut self.board))
    }
}

fn run_node(name: &str) {
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        std::io::stdin().lines().for_each(drop);
        std::process::exit(1);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut node = Node::builder("games", name).partitions(1).set("lease", "5s").env().register::<Game>();
        for game in 0..GAMES {
            node = node.singleton::<Game>(game.to_string(), ());
        }
        let node = node.rebalance_children_after(Duration::ZERO).call_deadline(Duration::from_secs(20));
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

fn play(address: &str, game: usize, seconds: u64) -> Result<String, String> {
    let answer =
        Http::new().post(address, &format!("/children/game/{game}/play"), &json!({ "seconds": seconds }))?;
    check(answer.status == 200, || answer.text()).map(|()| answer.text().trim().to_owned())
}

fn check_balance(address: &str) -> Result<(), String> {
    let balance: Value =
        serde_json::from_str(&Http::new().get(address, "/balance/children")?.text()).unwrap();
    check(balance["nodes"]["node-1"] == GAMES / 2, || balance.to_string())
}

#[test]
fn busy_games_keep_their_calls_and_boards_through_a_rebalance_and_a_stop() {
    own_process::play_role(ROLE, run_node);
    let dir = TempDir::new().unwrap();
    let listen = [(); 2].map(|()| ports::take());
    let http = [(); 2].map(|()| ports::take());
    let launch = |number: usize| -> Child {
        let mut command = own_process::command();
        command.env(ROLE, format!("node-{number}")).env("TUMEN_STATE_DIR", dir.path());
        command.env("TUMEN_LISTEN", &listen[number]).env("HTTP_ADDR", &http[number]);
        if number > 0 {
            command.env("TUMEN_JOIN", &listen[0]);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap()
    };

    let address = &http[0];
    let mut first = launch(0);
    for game in 0..GAMES {
        wait_until("the game runs", PATIENCE, || play(address, game, 0));
    }

    let mut second = launch(1);
    std::thread::scope(|scope| {
        for game in 0..GAMES {
            scope.spawn(move || {
                wait_until("the games are balanced", PATIENCE, || {
                    assert_eq!(play(address, game, 3).unwrap(), BOARD_LEN.to_string());
                    check_balance(address)
                });
            });
        }
    });

    kill_process(Pid::from_child(&second), Signal::TERM).unwrap();
    wait_until("the node ends", PATIENCE, || second.try_wait().unwrap().ok_or("it runs"));
    for game in 0..GAMES {
        assert_eq!(play(address, game, 0).unwrap(), BOARD_LEN.to_string());
    }
    // This closes its stdin.
    first.wait().unwrap();
    second.wait().unwrap();
}
