//! A restore replaces no data by accident, and keeps a copy of what it replaces.

use std::fs;
use std::path::PathBuf;

use serde_json::Value as Json;

use super::apps::Apps;
use super::assert_has;

impl Apps {
    fn named(name: &str) -> Self {
        Self::start_with(1, 2, |command, _| {
            command.env("TUMEN_CLUSTER", name);
        })
    }

    pub(super) fn cluster_id(&self) -> String {
        let contents: Json = serde_json::from_str(&self.get("/backup")).unwrap();
        contents["id"].as_str().unwrap().to_owned()
    }

    /// The copies that restores have left next to this cluster's backups.
    fn copies(&self) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.dir.path()).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("replaced-")).collect()
    }

    fn is_held(&self) -> bool {
        let hold: Json = serde_json::from_str(&self.get("/cluster/effects/hold")).unwrap();
        hold["held"].as_bool().unwrap()
    }
}

#[test]
fn the_backup_of_staging_replaces_the_shop_only_when_confirmed_and_leaves_a_copy() {
    let staging = Apps::named("staging");
    let backup = staging.path("monday");
    staging.ask("pay-in tester 1");
    staging.run(&["backup", &backup]);
    let shop = Apps::named("shop");
    shop.ask("pay-in ann 50");

    let staging_id = staging.cluster_id();
    let shop_id = shop.cluster_id();
    let names = format!("the cluster staging ({staging_id}), but this is the cluster shop ({shop_id})");
    for options in [
        &["--replace"][..],
        &[],
        &["--replace", "--dry-run"],
        &["--replace", "--yes"],
        &["--replace", "--yes", "--from-cluster", &shop_id],
        &["--overwrite", "--drop-messages", "--yes"],
        &["--entity", "account/tester", "--yes"],
    ] {
        shop.refuse(&[&["restore", &backup], options].concat(), &names);
    }
    let replace = ["restore", &backup, "--replace", "--from-cluster", &staging_id];
    shop.refuse(&replace, "use --yes");
    shop.refuse(&[&replace[..], &["--yes", "--copy-to", &backup]].concat(), "nothing was changed");
    assert_eq!(shop.ask("show ann"), "50 with 0 lines");
    assert!(!shop.is_held());

    assert_has(&shop.run(&[&replace[..], &["--yes"]].concat()), &names);
    assert_eq!(shop.ask("show tester"), "1 with 0 lines");
    assert!(shop.is_held());
    shop.run(&["effects", "release"]);

    let [copy] = &staging.copies()[..] else { panic!("expected one copy: {:?}", staging.copies()) };
    shop.run(&["restore", copy.to_str().unwrap(), "--replace", "--yes", "--no-copy"]);
    assert_eq!(shop.ask("show ann"), "50 with 0 lines");
    assert!(!shop.is_held(), "a rollback pauses nothing");
    assert_eq!(staging.copies().len(), 1);
}

#[test]
fn an_empty_cluster_needs_no_confirmation_and_only_a_whole_backup_pauses_it() {
    let shop = Apps::named("shop");
    let backup = shop.path("monday");
    shop.ask("pay-in ann 50");
    shop.run(&["backup", &backup]);

    for (options, is_held) in [
        (&["--replace"][..], true),
        (&["--entity", "account/ann"], false),
        (&["--partition", "partition-0,partition-1"], false),
    ] {
        let new = Apps::named("drill");
        new.run(&[&["restore", &backup], options].concat());
        assert_eq!(new.ask("show ann"), "50 with 0 lines", "{options:?}");
        assert_eq!(new.is_held(), is_held, "{options:?}");
    }
    assert_eq!(shop.copies(), Vec::<PathBuf>::new());
}
