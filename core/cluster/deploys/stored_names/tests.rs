//! Sequences of deploys against one record.

use super::*;

fn account() -> DataKind {
    DataKind::Entity("account".into())
}

fn program(paths: &str, removed: &[&str]) -> ProgramNames {
    let root = Root { label: "account".into(), owner: Owner::Data(account()), usage: Usage::State(0) };
    let removed = removed.iter().map(ToString::to_string).collect();
    ProgramNames { types: vec![(root, TypeNames::of_paths(paths))], removed, ..ProgramNames::default() }
}

fn deploy(history: &mut TypeHistory, program: &ProgramNames) -> Result<(), Misreading> {
    program.check_types(history)?;
    history.record.add_types(program);
    history.restored = history.record.replaced_of(program);
    Ok(())
}

fn with_data() -> TypeHistory {
    TypeHistory { stored: DataKinds::from([account()]), ..TypeHistory::default() }
}

#[test]
fn a_declaration_is_needed_for_one_deploy_and_never_for_a_rollback() {
    let mut history = with_data();
    deploy(&mut history, &program(".balance .passport", &[])).unwrap();
    let error = deploy(&mut history, &program(".balance .note", &[])).unwrap_err().to_string();
    assert!(error.contains(r#"`.removed("account.passport")`"#), "{error}");

    deploy(&mut history, &program(".balance .note", &["account.passport"])).unwrap();
    for paths in [".balance .passport", ".balance .note", ".balance .note .limit", ".balance .passport"] {
        deploy(&mut history, &program(paths, &[])).unwrap();
    }

    // The version that runs again writes its field again.
    let error = deploy(&mut history, &program(".balance .note .limit .more", &[])).unwrap_err().to_string();
    assert!(error.contains("account.passport"), "{error}");
}

#[test]
fn a_kind_without_data_may_change_freely_unless_it_runs() {
    let mut history = TypeHistory::default();
    deploy(&mut history, &program(".balance", &[])).unwrap();
    deploy(&mut history, &program(".cents", &[])).unwrap();
    history.running.insert(account());
    assert!(deploy(&mut history, &program(".total", &[])).is_err());
}

#[test]
fn records_merge_in_any_order() {
    let records = [&[".a"][..], &[".a", ".a .b"], &[".a", ".a .c"]].map(|deploys| {
        let mut record = NameRecord::default();
        deploys.iter().for_each(|paths| record.add_types(&program(paths, &[])));
        record
    });
    let merged = [[0, 1, 2], [2, 1, 0], [1, 0, 2]].map(|order| {
        let mut record = NameRecord::default();
        order.into_iter().for_each(|at| record.merge(records[at].clone()));
        record
    });
    assert!(merged.iter().all(|record| *record == merged[0]));

    let history = TypeHistory { record: merged[0].clone(), ..with_data() };
    assert!(program(".a .b .d", &[]).check_types(&history).is_err());
    assert_eq!(program(".a .b .c", &[]).check_types(&history), Ok(()));
}

#[test]
fn a_record_keeps_its_limit_by_dropping_the_largest_type() {
    let paths: String = (0..4000).map(|at| format!(".{at:0100} ")).collect();
    let mut large = program(&paths, &[]);
    large.types[0].0.usage = Usage::Events;
    let small = program(".balance", &[]);

    let mut record = NameRecord::default();
    record.add_types(&small);
    record.add_types(&large);
    assert!(record.has_types_of(&small) && !record.has_types_of(&large));
}

#[test]
fn a_backup_is_checked_unless_the_cluster_has_had_its_version() {
    let mut backup = NameRecord::default();
    backup.add_types(&program(".balance", &[]));
    let renamed = program(".cents", &[]);
    assert!(renamed.check_backup(&backup, &NameRecord::default()).is_err());
    assert_eq!(renamed.check_backup(&backup, &backup), Ok(()));
    assert_eq!(program(".balance .note", &[]).check_backup(&backup, &NameRecord::default()), Ok(()));
}

#[test]
fn a_saved_state_rejects_only_a_type_that_both_drops_and_brings_a_name() {
    let state =
        SavedValue { value: &[7], ..SavedValue::default() }.write(&TypeNames::of_paths(".a .b"), 1000);
    let saved = SavedValue::read(&state);
    assert_eq!((state[0], saved.value), (0xfd, &[7][..]));
    assert_eq!(SavedValue::read(&[7]).value, [7]);

    for (paths, is_read) in [(".a", true), (".a .b .c", true), (".a .c", false), (".a .c .b=.c", false)] {
        assert_eq!(
            saved.check("job", &TypeNames::of_paths(paths), &BTreeSet::new()).is_ok(),
            is_read,
            "{paths}"
        );
    }
    assert_eq!(saved.check("job", &TypeNames::of_paths(".a .c"), &BTreeSet::from(["job.b".into()])), Ok(()));
}
