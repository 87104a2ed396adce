//! Successive releases of a program with derived types, against a cluster and against the record in a file.

use std::panic::catch_unwind;

use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::{TestCluster, assert_names};

use super::{declaring, try_restart};

macro_rules! release {
    ($name:ident { $($fields:tt)* }) => {
        #[derive(Default, Serialize, Deserialize)]
        #[serde(default)]
        struct $name { $($fields)* }

        #[tumen::entity("account")]
        impl $name {
            fn open(&mut self, state: String) {
                *self = serde_json::from_str(&state).unwrap();
            }

            fn show(&self) -> String {
                serde_json::to_string(self).unwrap()
            }
        }
    };
}

release!(First { balance: u64, passport: String });
release!(Renamed { cents: u64, passport: String });
release!(Announced {
    #[serde(alias = "cents")]
    balance: u64,
    passport: String
});
release!(Aliased {
    #[serde(alias = "balance")]
    cents: u64,
    passport: String
});
release!(Replaced {
    #[serde(alias = "balance")]
    cents: u64,
    email: String
});

type Program = fn(Builder) -> Builder;

/// Each release, with a part of its error.
const RELEASES: [(Program, Option<&str>); 8] = [
    (Builder::register::<Renamed>, Some("`account.balance` is missing")),
    (Builder::register::<Aliased>, Some("`account.balance` is only an alias")),
    (Builder::register::<Announced>, None),
    (Builder::register::<Aliased>, None),
    (Builder::register::<Replaced>, Some(r#"`.removed("account.passport")`"#)),
    (|node| declaring(node.register::<Replaced>(), &["account.passport".into()]), None),
    (Builder::register::<Aliased>, None),
    (Builder::register::<Replaced>, None),
];

#[tokio::test]
async fn a_cluster_accepts_a_rename_in_two_deploys_a_declared_removal_and_their_rollbacks() {
    for builder in [TestCluster::new(3).disks(), TestCluster::new(3).arbiter()] {
        let cluster = builder.seed(1).start(Builder::register::<First>).await;
        let state = r#"{"balance":100,"passport":"X1"}"#;
        cluster.node(0).entity::<First>("ann").open(state.into()).await.unwrap();

        for (program, expected) in RELEASES {
            cluster.deploy(program);
            if let Some(expected) = expected {
                let error = try_restart(&cluster, 0).await.unwrap_err();
                assert!(error.contains(expected) && error.contains("empty data directories"), "{error}");
                continue;
            }
            for number in 0..3 {
                try_restart(&cluster, number).await.unwrap();
                cluster.settle().await;
            }
        }
        let state = cluster.node(0).entity::<Replaced>("ann").show().await.unwrap();
        assert_eq!(state, r#"{"cents":100,"email":""}"#);
    }
}

#[tokio::test]
async fn a_kind_without_data_may_change_while_no_node_runs_it() {
    let cluster = TestCluster::new(1).seed(1).disks().start(Builder::register::<First>).await;
    cluster.deploy(Builder::register::<Renamed>);
    try_restart(&cluster, 0).await.unwrap();
}

#[test]
fn a_test_finds_the_same_mistakes_without_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("names.json");
    let check = |program: Program| {
        catch_unwind(|| assert_names(program, &file)).err().map(|panic| *panic.downcast::<String>().unwrap())
    };

    if std::env::var_os("CI").is_some() {
        assert!(check(Builder::register::<First>).unwrap().contains("is not up to date"));
        return assert!(!file.exists());
    }
    assert_eq!(check(Builder::register::<First>), None);
    for (program, expected) in RELEASES {
        match (check(program), expected) {
            (Some(error), Some(expected)) => assert!(error.contains(expected), "{error}"),
            (error, expected) => assert_eq!(error.as_deref(), expected),
        }
    }
}

macro_rules! counter {
    ($name:ident, $($method:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name(u32);

        #[tumen::entity("counter")]
        impl $name {
            $($method)*
        }
    };
}

counter!(
    Adding,
    fn add(&mut self) {
        self.0 += 1;
    }
);
counter!(
    AddingAny,
    fn add(&mut self, amount: u32) {
        self.0 += amount;
    }
);
counter!(
    Increasing,
    fn increase(&mut self) {
        self.0 += 1;
    }
);
counter!(
    StillAdding,
    #[was(add)]
    fn increase(&mut self) {
        self.0 += 1;
    }
);

#[test]
fn a_test_finds_a_renamed_method_and_a_new_parameter_without_a_default() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("names.json");
    let check = |program: Program| {
        let checked = catch_unwind(|| assert_names(program, &file));
        checked.err().map(|panic| *panic.downcast::<String>().unwrap()).unwrap_or_default()
    };

    // With the variable CI, the check writes no file.
    if std::env::var_os("CI").is_some() {
        return assert!(check(Builder::register::<Adding>).contains("is not up to date"));
    }
    assert_eq!(check(Builder::register::<Adding>), "");
    assert!(check(Builder::register::<AddingAny>).contains("`counter.add.amount` is new"));
    assert!(check(Builder::register::<Increasing>).contains("`#[was(add)]`"));
    assert_eq!(check(Builder::register::<StillAdding>), "");
    assert_eq!(check(|node| node.register::<Increasing>().removed("counter.add")), "");
    assert_eq!(check(Builder::register::<Increasing>), "");
}
