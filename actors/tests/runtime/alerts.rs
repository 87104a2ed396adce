//! The shipped alerts cover each reason of health, and each has a runbook. `.ci/deploy` tests their expressions.

const ALERTS: &str = include_str!("../../../deploy/alerts.yml");
const RUNBOOKS: &str = include_str!("../../../docs/operations/runbooks.md");

/// Returns the codes that the runbooks list with this status.
fn codes(status: &str) -> Vec<&'static str> {
    let rows = RUNBOOKS.lines().filter(|row| row.starts_with("| `"));
    let with_status = rows.filter(|row| row.split('|').nth(2).unwrap().contains(status));
    with_status.flat_map(|row| row.split('|').nth(1).unwrap().split('`').skip(1).step_by(2)).collect()
}

fn rules() -> impl Iterator<Item = &'static str> {
    ALERTS.split("- alert: ").skip(1)
}

/// Returns whether a rule selects `tumen_health_reasons` with this code and status.
fn selects(rule: &str, code: &str, status: &str) -> bool {
    let Some((_, rest)) = rule.split_once("tumen_health_reasons{") else { return false };
    let (matchers, _) = rest.split_once('}').unwrap();
    matchers.split(", ").all(|matcher| {
        let (label, values) = matcher.trim_end_matches('"').split_once('"').unwrap();
        let value = if label.starts_with("code") { code } else { status };
        values.split('|').any(|it| it == value) != label.contains('!')
    })
}

#[test]
fn each_critical_reason_has_a_critical_alert() {
    let critical = codes("critical");
    assert!(critical.contains(&"restore_unfinished"), "{critical:?}");

    for code in critical.into_iter().chain(["a_later_reason"]) {
        let mut pages = rules().filter(|rule| rule.contains("severity: critical"));
        assert!(pages.any(|rule| selects(rule, code, "critical")), "{code} pages nobody");
    }
}

#[test]
fn the_reasons_of_orderly_operations_and_single_keys_page_nobody() {
    for code in
        ["node_away", "node_left", "copies_missing", "copies_joining", "calls_failing", "messages_stuck"]
    {
        assert!(codes("degraded").contains(&code), "{code}");
        let mut pages = rules().filter(|rule| rule.contains("severity: critical"));
        assert!(!pages.any(|rule| selects(rule, code, "degraded")), "{code} pages");
    }
}

#[test]
fn each_alert_names_a_command_and_has_a_runbook() {
    for rule in rules() {
        let name = rule.lines().next().unwrap();
        let url = format!("runbook_url: docs/operations/runbooks.md#{}\n", name.to_lowercase());
        assert!(rule.contains(&url), "{name}");
        let summary = rule.lines().find(|line| line.contains("summary:")).unwrap();
        assert!(summary.contains(" tumen "), "{name}");

        let (_, section) = RUNBOOKS.split_once(&format!("### {name}\n")).expect(name);
        let section = section.split("\n#").next().unwrap();
        for part in ["Impact", "Diagnosis", "Remedy", "Recovery"] {
            assert!(section.contains(&format!("**{part}:**")), "{name} lacks {part}");
        }
    }
}
