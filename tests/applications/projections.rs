//! Projections get each change of each entity in order, through outages, deletions and deploys.

mod application;
mod losses;
mod rollbacks;

use tokio::time::sleep;
use tumen::Error;
use tumen::testing::TestCluster;

use self::application::{Book, Database, Fault, Seen, add, cart, catch_up, events, recreate};
use crate::http_client::http;
use crate::{SECOND, assert_fails};

async fn start(version: Option<u32>) -> (TestCluster, Database) {
    let database = Database::new();
    let cluster = TestCluster::new(1).seed(1).disks().start(database.program(version)).await;
    (cluster, database)
}

#[test]
fn the_guide_has_this_recipe() {
    let source = include_str!("projections/application.rs");
    let guide = include_str!("../../docs/guide/projections.md");
    for (first, behind) in [("const TABLE", "\nthread_local"), ("async fn sales", "\n    #[projection")] {
        let rest = &source[source.find(first).unwrap()..];
        assert!(guide.contains(rest[..rest.find(behind).unwrap()].trim_end()), "{first}");
    }
}

#[tokio::test]
async fn without_faults_each_change_arrives_once() {
    let (cluster, database) = start(Some(1)).await;
    add(&cluster, "ann", 1..=30).await;
    cart(&cluster, "ann").erase().await.unwrap();
    cart(&cluster, "nobody").erase().await.unwrap();
    add(&cluster, "ann", [7]).await;

    database.assert_equals(&cluster, &["ann"]).await;
    let arrived: Vec<Seen> = database.batches("ann").into_iter().flatten().map(|(_, seen)| seen).collect();
    assert_eq!(arrived, [events(1..=30), vec![Seen::Deleted], events([7])].concat());
    assert_eq!(database.applied("ann"), arrived);
    assert!(database.batches("nobody").is_empty());
    assert_eq!(cluster.node(0).admin().effects(None, "", 9).await.unwrap(), []);
}

#[tokio::test]
async fn an_outage_loses_neither_trimmed_events_nor_those_of_deleted_entities() {
    let (cluster, database) = start(Some(1)).await;
    database.set(Fault::Down);
    for amounts in [1..=40, 41..=43] {
        add(&cluster, "ann", amounts).await;
        cart(&cluster, "ann").erase().await.unwrap();
    }
    add(&cluster, "ann", 44..=60).await;
    add(&cluster, "ben", [5]).await;
    assert_eq!(http(&cluster, 0, "DELETE /state/entities/cart/ben?force=true", &[], "").await.0, 204);
    let effects = cluster.node(0).admin().effects(Some("cart/ann"), "", 9).await.unwrap();
    assert_eq!(effects.len(), 2, "one for each projection");

    recreate(&cluster, database.program(Some(1))).await;
    database.set(Fault::None);
    database.assert_equals(&cluster, &["ann", "ben"]).await;
    let deleted = vec![Seen::Deleted];
    let expected = [events(1..=40), deleted.clone(), events(41..=43), deleted, events(44..=60)];
    assert_eq!(database.applied("ann"), expected.concat());
    assert_eq!(database.applied("ben"), [Seen::Event(5), Seen::Deleted]);
    assert_eq!(database.batches("ann").iter().map(Vec::len).max(), Some(16));
}

#[tokio::test]
async fn lag_is_shown_and_its_limit_rejects_only_that_entity() {
    let (cluster, database) = start(Some(1)).await;
    database.set(Fault::Down);
    add(&cluster, "ann", 1..=50).await;
    let refusal = cart(&cluster, "ann").add(51).await.unwrap_err();
    assert!(matches!(refusal, Error::BacklogFull(_)), "{refusal:?}");
    add(&cluster, "ben", [1]).await;

    sleep(10 * SECOND).await;
    let node = cluster.node(0);
    assert!(node.health().reasons.iter().any(|reason| reason.code() == "messages_stuck"));
    let all = node.admin().projections().await.unwrap();
    let status = all.iter().find(|it| it.name == "cart.log").unwrap();
    assert_eq!((status.waiting, status.failing, status.started), (2, 2, 2));
    assert!((10_000..12_000).contains(&status.lag_ms), "{status:?}");
    let (_, metrics) = http(&cluster, 0, "GET /metrics", &[], "").await;
    assert!(metrics.contains("tumen_projection_waiting{projection=\"cart.log\"} 2\n"), "{metrics}");
    assert!(metrics.contains("tumen_projection_lag_seconds{projection=\"cart.log\"} 10"), "{metrics}");
    let (_, listed) = http(&cluster, 0, "GET /cluster/projections", &[], "").await;
    assert!(listed.contains("\"cart.sales\""), "{listed}");

    database.set(Fault::None);
    catch_up(&cluster).await;
    add(&cluster, "ann", [51]).await;
    database.assert_equals(&cluster, &["ann", "ben"]).await;
    assert_eq!(database.applied("ann"), events(1..=51));

    // The next event trims those that were kept for the projections.
    let mut oldest = cart(&cluster, "ann").watch(tumen::entity::EventId::START);
    let missed = futures_util::StreamExt::next(&mut oldest).await.unwrap().unwrap();
    assert!(matches!(missed, tumen::Watched::Missed { id } if id.number() == 43), "{missed:?}");
}

#[tokio::test]
async fn a_deletion_waits_while_too_much_is_unread_unless_an_operator_forces_it() {
    let (cluster, database) = start(Some(1)).await;
    database.set(Fault::Down);
    let book = |key: &str| cluster.node(0).entity::<Book>(key);
    for key in ["patient", "forced"] {
        for _ in 0..18 {
            book(key).write(60_000).await.unwrap();
        }
        assert_fails(book(key).erase().await, "too many unread changes");
    }
    assert_eq!(http(&cluster, 0, "DELETE /state/entities/book/forced?force=true", &[], "").await.0, 204);

    database.set(Fault::None);
    catch_up(&cluster).await;
    book("patient").erase().await.unwrap();
    catch_up(&cluster).await;
    assert_eq!(database.applied("patient"), [events([60_000; 18]), vec![Seen::Deleted]].concat());
    assert_eq!(database.applied("forced"), [Seen::Deleted]);
}

#[tokio::test]
async fn a_failing_event_blocks_only_its_entity_and_can_be_skipped() {
    let (cluster, database) = start(Some(1)).await;
    let admin = cluster.node(0);
    let admin = admin.admin();
    database.set(Fault::Rejects(6));
    admin.hold_effects().await.unwrap();
    add(&cluster, "ann", 1..=8).await;
    add(&cluster, "ben", [1, 2]).await;
    let waiting = admin.effects(Some("cart/ann"), "", 9).await.unwrap();
    assert_fails(admin.skip_message(&waiting[0].id).await, "failed twice");
    admin.release_effects().await.unwrap();

    sleep(5 * SECOND).await;
    assert_eq!(database.applied("ann"), events(1..=5));
    assert_eq!(database.applied("ben"), events([1, 2]));
    let failing = admin.failing_messages("", 9).await.unwrap();
    assert_eq!((failing.len(), &*failing[0].error), (1, "no such amount"));
    admin.skip_message(&failing[0].id).await.unwrap();
    catch_up(&cluster).await;
    let skipped = events([1, 2, 3, 4, 5, 7, 8]);
    assert_eq!(database.applied("ann"), skipped);

    let dead = admin.dead_letters("", 9).await.unwrap();
    assert_eq!(dead[0].message, 6);
    database.set(Fault::None);
    admin.retry_message(&dead[0].id).await.unwrap();
    catch_up(&cluster).await;
    assert_eq!(database.applied("ann"), [skipped, vec![Seen::Reset], events(1..=8)].concat());
}

#[tokio::test]
async fn a_new_projection_or_version_starts_over_with_all_events_or_the_state() {
    let (cluster, database) = start(None).await;
    assert_eq!(cluster.node(0).admin().projections().await.unwrap(), []);
    add(&cluster, "short", 1..=3).await;
    add(&cluster, "long", 1..=10).await;
    cluster.node(0).entity::<Book>("book").write(9).await.unwrap();

    recreate(&cluster, database.program(Some(1))).await;
    catch_up(&cluster).await;
    add(&cluster, "long", [11]).await;
    database.assert_equals(&cluster, &["short", "long"]).await;
    let replay = [vec![Seen::Reset], events(1..=3)].concat();
    assert_eq!(database.applied("short"), replay);
    assert_eq!(database.applied("long"), [Seen::State(55), Seen::Event(11)]);
    assert_eq!(database.applied("book"), [Seen::State(9)]);

    recreate(&cluster, database.program(Some(1))).await;
    catch_up(&cluster).await;
    assert_eq!(database.applied("short"), replay, "a restart is no reason to start over");

    recreate(&cluster, database.program(Some(2))).await;
    catch_up(&cluster).await;
    assert_eq!(database.applied("short"), replay.repeat(2));
    assert_eq!(database.applied("long"), [Seen::State(55), Seen::Event(11), Seen::State(66)]);
}

#[tokio::test]
async fn a_state_whose_answer_is_lost_hides_no_later_event() {
    let (cluster, database) = start(None).await;
    add(&cluster, "ann", 1..=10).await;
    database.set(Fault::LosesAnswers);
    recreate(&cluster, database.program(Some(1))).await;
    sleep(SECOND).await;
    assert_eq!(database.applied("ann").last(), Some(&Seen::State(55)));

    add(&cluster, "ann", [100]).await;
    database.set(Fault::None);
    database.assert_equals(&cluster, &["ann"]).await;
    assert_eq!(database.applied("ann").last(), Some(&Seen::State(155)));
}

#[tokio::test]
async fn a_rollback_holds_nothing_back_and_loses_nothing_unnoticed() {
    let (cluster, database) = start(Some(1)).await;
    let keys = ["unchanged", "changed", "deleted", "unread"];
    for key in &keys[..3] {
        add(&cluster, key, [1]).await;
    }
    catch_up(&cluster).await;
    database.set(Fault::Down);
    add(&cluster, "unread", [1]).await;

    recreate(&cluster, database.program(None)).await;
    add(&cluster, "changed", [1; 60]).await;
    cart(&cluster, "deleted").erase().await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(cluster.node(0).admin().message_backlog().await.unwrap().waiting, 0);

    database.set(Fault::None);
    recreate(&cluster, database.program(Some(1))).await;
    database.assert_equals(&cluster, &keys).await;
    assert_eq!(database.applied("unchanged"), events([1]));
    assert_eq!(database.applied("changed"), [Seen::Event(1), Seen::State(61)]);
    assert_eq!(database.applied("deleted"), [Seen::Event(1), Seen::DeletedAfterGap]);
    assert_eq!(database.applied("unread"), [Seen::Reset, Seen::Event(1)]);
}

#[tokio::test]
async fn a_projection_that_returns_after_a_day_is_reported_until_its_version_changes() {
    let (cluster, database) = start(Some(1)).await;
    for key in ["kept", "deleted", "reused"] {
        add(&cluster, key, [1]).await;
    }
    catch_up(&cluster).await;

    recreate(&cluster, database.program(None)).await;
    cart(&cluster, "deleted").erase().await.unwrap();
    cart(&cluster, "reused").erase().await.unwrap();
    cluster.advance(25 * 3600 * SECOND).await;
    let is_stuck = || cluster.node(0).health().reasons.iter().any(|it| it.code() == "projection_stuck");
    assert!(!is_stuck(), "a projection may stay removed");

    recreate(&cluster, database.program(Some(1))).await;
    add(&cluster, "reused", [5]).await;
    // The report outlasts a restart.
    for _ in 0..2 {
        sleep(5 * SECOND).await;
        assert!(is_stuck());
        let status = cluster.node(0).admin().projections().await.unwrap().remove(0);
        assert!(!status.has_caught_up());
        assert!(status.reason.unwrap().contains("has missed deletions"));
        recreate(&cluster, database.program(Some(1))).await;
    }
    assert_eq!(database.applied("kept"), [Seen::Event(1), Seen::Reset, Seen::Event(1)]);
    assert_eq!(database.applied("reused")[..3], [Seen::Event(1), Seen::Reset, Seen::Event(5)]);
    assert_eq!(database.applied("deleted"), events([1]));

    // Only `log` has a version that changes.
    recreate(&cluster, database.program(Some(2))).await;
    sleep(5 * SECOND).await;
    let all = cluster.node(0).admin().projections().await.unwrap();
    let caught_up: Vec<_> = all.iter().filter(|it| it.has_caught_up()).map(|it| &it.name).collect();
    assert_eq!(caught_up, ["cart.log"]);
    let reasons = cluster.node(0).health().reasons.clone();
    assert!(!reasons.iter().any(|it| it.to_string().contains("cart.log")), "{reasons:?}");
}
