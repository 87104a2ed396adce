//! Runs a test again in namespaces of its own, for the network and for processes.
//!
//! There the test is process 1. When it exits, the kernel kills all that it started, and the links and rules vanish.

use std::process::{Command, Stdio};

use crate::own_process;

/// Set in the process that has the namespaces.
const IS_ISOLATED: &str = "TEST_HAS_OWN_NETWORK";

/// Runs this test in namespaces of its own, and returns `true` when it has passed there. In that process it returns `false`.
///
/// # Panics
/// The test failed, or the machine cannot create hosts.
#[must_use]
pub fn has_passed() -> bool {
    if is_isolated() {
        // The pipe closes when the outer process exits, even if it is killed.
        std::thread::spawn(|| {
            drop(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
            std::process::exit(1);
        });
        return false;
    }
    check_machine();
    let test = own_process::command();
    let mut command = unshare();
    command.arg(test.get_program()).args(test.get_args()).env(IS_ISOLATED, "1");
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    // `wait` would close it.
    let _pipe = process.stdin.take();
    let status = process.wait().unwrap();
    assert!(status.success(), "the test ended with {status}; its output is above");
    true
}

/// The value of the header `authorization` that the nodes of this process need, if they are on hosts.
pub fn authorization() -> Option<String> {
    is_isolated().then(|| format!("Bearer {}", super::SECRET))
}

/// The variable alone is no proof: the harness must never change the machine's own network.
pub(super) fn is_isolated() -> bool {
    std::process::id() == 1 && std::env::var_os(IS_ISOLATED).is_some()
}

fn unshare() -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args(["--net", "--pid", "--kill-child", "--mount-proc"]);
    // Users other than root often lack the folders of `tc` and `nft`.
    command.env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default()));
    command
}

fn check_machine() {
    let script = "nsenter --version; cc --version; ip link add name one type veth peer name other
                  tc qdisc add dev one root tbf rate 1mbit burst 32kb latency 20ms; nft add table ip test";
    let problem = match unshare().args(["sh", "-ec", script]).output() {
        Ok(output) if output.status.success() => return,
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(err) => format!("unshare: {err}"),
    };
    panic!(
        "this machine cannot give nodes hosts of their own, so nothing was tested: {}\nIt needs Linux, root or user \
         namespaces, and `apt-get install util-linux iproute2 nftables gcc`",
        problem.trim()
    );
}
