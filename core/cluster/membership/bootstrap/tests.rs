use super::members_file::MembersFile;
use super::*;
use crate::cluster::consensus::lease;
use crate::cluster::membership::greeting::ClusterSummary;
use crate::cluster::membership::member::NodeInfo;
use crate::cluster::membership::sides::SplitPolicy;
use crate::cluster::placement::coordinator::CrashDetection;
use crate::ids::{Boot, ClusterId, ClusterName, Generation, NodeBoot, Version};
use crate::time::UnixMillis;

const ALONE: Config = Config { expected_nodes: 1, is_findable: true, waits_for_members: true };

fn name(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

fn member(node: &str, durable: bool) -> KnownMember {
    KnownMember { name: name(node), address: format!("{node}:1"), durable, local: !durable }
}

fn peer(node: &str, marks: &[Mark]) -> Greeting {
    let info = NodeInfo {
        id: NodeBoot::new(name(node), Boot(1)),
        address: format!("{node}:1"),
        http: None,
        zone: None,
        weight: 100,
        services: marks.iter().map(|mark| mark.service()).collect(),
        protocol: 1,
    };
    Greeting {
        protocol: 1,
        cluster: ClusterName::new("shop").unwrap(),
        member_of: None,
        info,
        groups: Vec::new(),
        modes: Vec::new(),
        lease: lease::Config::default(),
        consistency: SplitPolicy::Majority,
        admission: None,
    }
}

fn member_of_a_cluster(node: &str) -> Greeting {
    let belongs = ClusterSummary {
        id: ClusterId(7),
        bootstrapped_at: UnixMillis(0),
        generation: Generation::ZERO,
        version: Version(1),
        members: 2,
        stranded: false,
        has_client_data: true,
    };
    Greeting { member_of: Some(belongs), ..peer(node, &[]) }
}

fn founding(config: Config, members: &[KnownMember]) -> BootstrapDecision {
    BootstrapDecision::new(name("b"), config, members.to_vec())
}

#[test]
fn a_node_that_nobody_can_know_bootstraps_at_once_and_another_listens_first() {
    let unknown = Config { is_findable: false, ..ALONE };
    assert_eq!(founding(unknown, &[]).check(&[]), BootstrapAction::Bootstrap);
    let mut listens = founding(ALONE, &[]);
    assert!((0..LISTEN_CHECKS).all(|_| listens.check(&[]) == BootstrapAction::Listen));
    assert_eq!(listens.check(&[member_of_a_cluster("c")]), BootstrapAction::Join);
    assert!((0..LISTEN_CHECKS).all(|_| listens.check(&[]) == BootstrapAction::Listen), "it begins anew");
    assert_eq!(listens.check(&[]), BootstrapAction::Bootstrap);
}

#[test]
fn silence_of_a_previous_member_never_bootstraps() {
    let a = member("a", false);
    let c = member("c", true);
    let mut decision = founding(ALONE, &[a.clone(), c.clone()]);
    assert!(
        (0..10_000)
            .all(|_| decision.check(&[]) == BootstrapAction::WaitForMembers(vec![a.clone(), c.clone()]))
    );
    // The previous member responds and belongs to no cluster, so it was restarted and remembers nothing.
    let here = [peer("a", &[])];
    assert_eq!(decision.check(&here), BootstrapAction::WaitForMembers(vec![c.clone()]));
    // The other member's process is gone, but its disk is not.
    decision.handle_process_gone("c:1", false);
    assert_eq!(decision.check(&here), BootstrapAction::WaitForMembers(vec![c]));
    decision.handle_process_gone("c:1", true);
    assert_eq!(decision.check(&here), BootstrapAction::Bootstrap);
    assert_eq!(decision.check(&[]), BootstrapAction::WaitForMembers(vec![a]));
    decision.handle_process_gone("a:1", false);
    assert_eq!(decision.check(&[]), BootstrapAction::Bootstrap);
}

#[test]
fn an_operator_gives_up_silent_members_and_not_those_that_answer() {
    let mut decision = founding(ALONE, &[member("a", true)]);
    assert!((0..=LISTEN_CHECKS).all(|_| decision.check(&[]) != BootstrapAction::Bootstrap));
    decision.abandon_members();
    assert_eq!(decision.check(&[member_of_a_cluster("c")]), BootstrapAction::Join);
    assert!((0..LISTEN_CHECKS).all(|_| decision.check(&[]) == BootstrapAction::Listen));
    assert_eq!(decision.check(&[]), BootstrapAction::Bootstrap);
}

#[test]
fn with_priority_for_availability_a_founder_waits_for_no_member() {
    let mut decision = founding(Config { waits_for_members: false, ..ALONE }, &[member("a", false)]);
    assert!((0..LISTEN_CHECKS).all(|_| decision.check(&[]) == BootstrapAction::Listen));
    assert_eq!(decision.check(&[]), BootstrapAction::Bootstrap);
}

#[test]
fn of_several_founders_the_first_by_name_bootstraps() {
    let unknown = Config { is_findable: false, ..ALONE };
    let mut alone = founding(unknown, &[]);
    assert_eq!(
        alone.check(&[peer("a", &[])]),
        BootstrapAction::Bootstrap,
        "one that was told to join founds nothing"
    );
    assert_eq!(alone.check(&[peer("a", &[Mark::Bootstraps])]), BootstrapAction::WaitForNodes);
    assert_eq!(alone.check(&[peer("c", &[Mark::Bootstraps])]), BootstrapAction::Bootstrap);
    let mut together = founding(Config { expected_nodes: 3, ..ALONE }, &[]);
    assert_eq!(together.check(&[peer("c", &[])]), BootstrapAction::WaitForNodes);
    assert_eq!(together.check(&[peer("c", &[]), peer("a", &[])]), BootstrapAction::WaitForNodes);
    assert_eq!(together.check(&[peer("c", &[]), peer("d", &[])]), BootstrapAction::Bootstrap);
}

#[test]
fn only_an_operator_ends_the_wait_for_a_silent_seed() {
    let peers = [peer("c", &[])];
    for search in [Search::Unfinished, Search::Unanswered(vec!["old:1".into()])] {
        let mut decision = founding(Config { expected_nodes: 2, ..ALONE }, &[]);
        decision.set_search(search.clone());
        assert!((0..1_000).all(|_| decision.check(&peers) == BootstrapAction::WaitForSeeds(search.clone())));

        decision.abandon_members();
        assert_eq!(decision.check(&peers), BootstrapAction::Bootstrap);
    }
}

#[test]
fn a_founder_listens_if_its_peers_could_have_bootstrapped_without_it() {
    let peers = [peer("c", &[]), peer("d", &[])];
    let mut decision = founding(Config { expected_nodes: 2, ..ALONE }, &[]);
    assert!((0..LISTEN_CHECKS).all(|_| decision.check(&peers) == BootstrapAction::Listen));
    assert_eq!(decision.check(&peers), BootstrapAction::Bootstrap);
}

#[test]
fn what_is_written_down_is_read_back_and_the_rest_is_ignored() {
    let file = MembersFile {
        join: vec!["a:1".into(), "[::1]:7".into()],
        data_dir: Some("/var/lib/my data".into()),
        members: vec![member("a", true), member("c", false)],
    };
    let text = file.to_string();
    assert_eq!(MembersFile::parse(&text), file);
    assert_eq!(MembersFile::parse(&format!("later 1\n\n{text}member\nmember ? x:1 disk\n")), file);
    // An operator deletes a member.
    let without: String =
        text.lines().filter(|line| !line.contains(" c ")).map(|line| format!("{line}\n")).collect();
    assert_eq!(MembersFile::parse(&without).members, [member("a", true)]);
    assert_eq!(
        MembersFile::parse("member a a:1").members,
        [member("a", true)],
        "what is not known may be on disk"
    );
}

#[test]
fn a_refused_dial_proves_a_death_only_where_the_member_listened_itself() {
    let at = |address: &str, local| KnownMember { address: address.into(), local, ..member("a", false) };
    let members = [at("127.0.0.1:1", true), at("127.0.0.1:1", false), at("10.0.0.1:1", false)];
    let gone = |proof| members.each_ref().map(|member| member.is_gone_if_refused(proof));
    assert_eq!(
        gone(CrashDetection::Loopback),
        [true, false, false],
        "a tunnel refuses for a node that lives"
    );
    assert_eq!(gone(CrashDetection::Always), [true; 3]);
    assert_eq!(gone(CrashDetection::Never), [false; 3]);
}
