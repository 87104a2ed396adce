use super::*;

/// Friday, 1 January 2027, at 00:00 UTC.
const NEW_YEAR: i64 = 1_798_761_600;

/// Returns the first runs of 2027 in a format of `strftime`.
fn runs(expression: &str, count: usize, format: &str) -> String {
    let times = CronTimes::parse(expression).unwrap();
    let all = std::iter::successors(times.next_after(NEW_YEAR - 1), |time| times.next_after(*time));
    let shown =
        all.take(count).map(|time| Timestamp::from_second(time).unwrap().strftime(format).to_string());
    shown.collect::<Vec<_>>().join(" ")
}

fn days(expression: &str) -> String {
    runs(expression, 6, "%a%-d")
}

fn remark(expression: &str) -> Option<Remark> {
    CronTimes::parse(expression).unwrap().remark
}

#[test]
fn a_day_field_that_begins_with_a_star_restricts_the_other_one() {
    for (expression, expected) in [
        ("0 9 */1 * 1-5", "Fri1 Mon4 Tue5 Wed6 Thu7 Fri8"),
        ("0 0 9 1/1 * MON-FRI", "Fri1 Mon4 Tue5 Wed6 Thu7 Fri8"),
        ("0 0 9 1/1 * mon-fri *", "Fri1 Mon4 Tue5 Wed6 Thu7 Fri8"),
        ("0 0 */2 * MON", "Mon11 Mon25 Mon1 Mon15 Mon1 Mon15"),
        ("0 0 15 * */1", "Fri15 Mon15 Mon15 Thu15 Sat15 Tue15"),
        ("0 0 1-7 * */7", "Sun3 Sun7 Sun7 Sun4 Sun2 Sun6"),
        ("0 0 */100,1-7 * MON", "Mon4 Mon1 Mon1 Mon5 Mon3 Mon7"),
    ] {
        assert_eq!(days(expression), expected, "{expression}");
        assert!(matches!(remark(expression), Some(Remark::Changed(_))), "{expression}");
    }
}

#[test]
fn seven_fields_with_a_question_mark_count_the_days_as_quartz_does() {
    for (expression, expected) in [
        ("0 0 12 ? * 2-6 *", "Fri1 Mon4 Tue5 Wed6 Thu7 Fri8"),
        ("0 0 12 ? * 7,1 2027", "Sat2 Sun3 Sat9 Sun10 Sat16 Sun17"),
        ("0 0 12 ? * 6-2 *", "Fri1 Sat2 Sun3 Mon4 Fri8 Sat9"),
        ("0 0 12 ? * 6#3 *", "Fri15 Fri19 Fri19 Fri16 Fri21 Fri18"),
        ("0 0 12 ? * 6L *", "Fri29 Fri26 Fri26 Fri30 Fri28 Fri25"),
        ("0 0 12 ? * MON/2 *", "Fri1 Mon4 Wed6 Fri8 Mon11 Wed13"),
    ] {
        assert_eq!(days(expression), expected, "{expression}");
        assert!(matches!(remark(expression), Some(Remark::Changed(_))), "{expression}");
    }
}

#[test]
fn an_expression_with_one_meaning_has_the_plain_reading() {
    let parser = croner::parser::CronParser::builder().sloppy_ranges(true).build();
    for expression in [
        "0 9 * * 1-5",
        "0 0 9 * * 1-5",
        "0 9 ? * 1-5",
        "0 0 1,15 * MON",
        "0 0 1-31/2 * MON",
        "0 0 1-7 * +MON",
        "0 0 9 1-7 * +MON",
        "0 0 */2 * *",
        "0 0 1-31 * *",
        "0 0 * * MON-SUN/2",
        "0 0 * * SAT-SUN",
        "0 0 L * ?",
        "*/60 */24 * * *",
        "0 0 12 1/1 * ? *",
        "0 0 12 ? * FRI#3 *",
        "0 0 12 ? * 1-7 *",
        "0 0 12 ? * 0,6 *",
        "0 0 12 * * MON-FRI 2027",
        "@weekly",
    ] {
        let times = CronTimes::parse(expression).unwrap();
        let plain = CronTimes { cron: parser.parse(expression).unwrap(), ..times.clone() };
        assert!(times.remark.is_none(), "{expression}");
        for time in (NEW_YEAR..).step_by(86_400).take(62) {
            assert_eq!(times.next_after(time), plain.next_after(time), "{expression}");
        }
    }
}

#[test]
fn two_meanings_are_both_shown_and_the_plain_one_stays_available() {
    let both = "2-6 is TUE,WED,THU,FRI,SAT if Sunday is 0, and MON,TUE,WED,THU,FRI in Quartz";

    for (expression, cause, plain) in [
        ("0 0 12 ? * 2-6", both, "Fri1 Sat2 Tue5"),
        (
            "0 0 9 1-7 * MON",
            r#""0 0 9 1-7 * +MON" for both, or the five fields "0 9 1-7 * MON""#,
            "Fri1 Sat2 Sun3",
        ),
        ("0 0 12 * * 2-6 *", both, "Fri1 Sat2 Tue5"),
        ("0 0 12 1/1 * 2-6 *", both, "Fri1 Sat2 Sun3"),
        ("0 9 1-31 * 1-5", "every day if either", "Fri1 Sat2 Sun3"),
        ("0 9 15 * SUN-SAT", "every day if either", "Fri1 Sat2 Sun3"),
        ("0 9 */20 * MON#2", "no day matches both", "Fri1 Mon11 Thu21"),
        ("*/90 9 * * *", "once in 60, not once in 90", "Fri1 Sat2 Sun3"),
        ("0 0/36 * * *", "once in 24, not once in 36", "Fri1 Sat2 Sun3"),
    ] {
        let reason = CronTimes::parse(expression).unwrap().check_unambiguous().unwrap_err().to_string();
        assert!(reason.contains(cause), "{reason}");
        assert_eq!(runs(expression, 3, "%a%-d"), plain, "{expression}");
    }
}

#[test]
fn ranges_wrap_in_every_field_but_the_year() {
    for (expression, format, expected) in [
        ("58-1 0 0 * * *", "%-S", "0 1 58 59 0"),
        ("50-10/7 * * * *", "%-M", "4 50 57 4 50"),
        ("0 22-1 * * *", "%-H", "0 1 22 23 0"),
        ("0 23-0/5,12 * * *", "%-H", "12 23 12 23 12"),
        ("0 0 30-2 * *", "%-d", "1 2 30 31 1"),
        ("0 0 1 nov-feb *", "%b", "Jan Feb Nov Dec Jan"),
        ("0 0 * * FRI-MON", "%a", "Fri Sat Sun Mon Fri"),
        ("0 0 * * 5-2/2", "%a", "Fri Sun Tue Fri Sun"),
        ("0 0 * * 7-1", "%a", "Sun Mon Sun Mon Sun"),
        ("0 0 1-7 * +SAT-MON", "%a%-d", "Sat2 Sun3 Mon4 Mon1 Sat6"),
        ("0 0 22-1 ? * FRI-MON *", "%a%-H", "Fri0 Fri1 Fri22 Fri23 Sat0"),
        ("TZ=Asia/Tokyo 0 23-0 * * *", "%-H", "14 15 14 15 14"),
    ] {
        assert_eq!(runs(expression, 5, format), expected, "{expression}");
    }
    for mistake in [
        "0 24-6 * * *",
        "0 22-6/0 * * *",
        "0 0 5-0 * *",
        "0 0 * * 8-1",
        "0 0 * * ++1",
        "0 0 0 * * * 2030-2028",
    ] {
        assert!(CronTimes::parse(mistake).is_err(), "{mistake}");
    }
}

#[test]
fn a_time_in_a_gap_runs_at_its_end_even_on_the_next_day() {
    // In Nuuk, 23:00 on Saturday, 27 March 2027, is followed by Sunday. That is 01:00 UTC.
    assert_eq!(runs("CRON_TZ=America/Nuuk 30 23 20-31 3 +SAT", 2, "%-d.%H:%M"), "21.01:30 28.01:00");
    assert_eq!(
        runs("CRON_TZ=America/Nuuk 30 23 27,28 3 *", 3, "%y.%-d.%H:%M"),
        "27.28.01:00 27.29.00:30 28.28.00:30"
    );
    assert_eq!(runs("CRON_TZ=America/Nuuk 0 30 23 27 3 * 2027", 2, "%-d.%H:%M"), "28.01:00");
}
