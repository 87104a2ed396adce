//! A crawler's fan-out, tasks and limits, on real processes.

#[path = "../applications/crawler/application.rs"]
#[allow(dead_code, reason = "the program `applications` uses the rest")]
mod application;

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tumen::partitions::PartitionId;
use tumen::prelude::*;

use self::application::Crawler;
use crate::line_nodes::{LineNodes, PATIENCE, serve};

const LINKS: usize = 500_000;

async fn respond(node: &Node, words: &[&str]) -> Result<String> {
    let crawler = node.worker::<Crawler>("host");
    Ok(match words {
        ["flood"] => {
            let crawler =
                |index| node.worker_of::<Crawler>(PartitionId::user(index)).within(Duration::from_secs(40));
            let flood = async |from: u32| crawler(from).flood(1 - from).await;
            tokio::select! {
                biased;
                result = flood(0) => format!("{result:?}"),
                result = flood(1) => format!("{result:?}"),
            }
        }
        ["crawl"] => {
            crawler.fetch("malformed".to_owned()).await?;
            for number in 0..200 {
                crawler.enqueue(number.to_string()).await?;
                tokio::time::sleep(Duration::from_millis(number % 25)).await;
            }
            "crawled".to_owned()
        }
        ["is-primary"] => (node.locate("host")?.primary_node() == Some(node.name())).to_string(),
        ["link"] => {
            let linked = crawler.clone();
            tokio::spawn(async move {
                for _ in 0..LINKS {
                    linked.cast_within(PATIENCE).link().await.unwrap();
                }
            });
            "begun".to_owned()
        }
        ["links"] => crawler.links().await?.to_string(),
        ["follow"] => {
            format!("{:?}", node.workers::<Crawler>().follow(900).await?.into_values().flatten().count())
        }
        ["primaries"] => {
            let names = (0..99)
                .filter_map(|key| Some(node.locate(key.to_string()).ok()?.primary_node()?.to_string()));
            names.collect::<std::collections::BTreeSet<_>>().len().to_string()
        }
        _ => crawler.results().await?.len().to_string(),
    })
}

fn start() -> LineNodes {
    let nodes = LineNodes::start("1", |_| serve(|node| node.partitions(3).register::<Crawler>(), respond));
    nodes.wait_until("each node has a primary", 0, "primaries", |count| count == "3");
    nodes
}

#[test]
fn two_partitions_that_fan_out_to_each_other_fail_with_the_cycle() {
    let reason = start().ask(0, "flood").unwrap();
    for text in ["call cycle", "worker crawler of partition-0", "worker crawler of partition-1"] {
        assert!(reason.contains(text), "{reason}");
    }
}

#[test]
fn no_page_is_lost_and_many_tasks_are_reported_but_delay_no_rebalance() {
    let nodes = start();
    assert_eq!(nodes.ask(0, "crawl").unwrap(), "crawled");
    nodes.wait_until("all pages have results", 0, "results", |count| count == "201");

    nodes.stop(2);
    nodes.wait_until("all partitions have tasks", 0, "follow", |count| count == "3");
    nodes.wait_until("health warns", 1, "health", |reasons| reasons.contains("900 of 1024"));
    nodes.launch(2, "1");
    nodes.wait_until("the node has a primary again", 0, "primaries", |count| count == "3");
}

#[test]
fn casts_arrive_once_although_their_sender_loses_its_connections() {
    let nodes = start();
    let primary = (0..3).find(|at| nodes.ask(*at, "is-primary").unwrap() == "true").unwrap();
    let sender = (primary + 1) % 3;
    let id = nodes.places[sender].process.lock().as_ref().unwrap().id();
    let signal = |signal| kill_process(Pid::from_raw(id.cast_signed()).unwrap(), signal).unwrap();

    nodes.ask(sender, "link").unwrap();
    nodes.wait_until("casts arrive", primary, "links", |count| count != "0");
    signal(Signal::STOP);
    assert!(nodes.ask(primary, "links").unwrap().parse::<usize>().unwrap() < LINKS);
    nodes.wait_until("the sender counts as lost", primary, "health", |reasons| reasons.contains("NodeLost"));
    signal(Signal::CONT);
    nodes.wait_until("all casts have arrived", sender, "links", |count| count == LINKS.to_string());
}
