//! Decides which days an expression means where the dialects of cron differ.
//!
//! croner alone gives the plain reading: Sunday is 0 or 7, and either day field matches unless one is exactly `*`. Older nodes
//! use only that reading.

use croner::errors::CronError;
use croner::parser::{CronParser, CronParserBuilder, FixedTimeRule};
use croner::{Cron, Weekday};

use super::wrapping::{CYCLES, WEEK};
use crate::timers::log::Remark;

/// The positions of the day fields among all seven.
const DAY: usize = 3;
const WEEKDAY: usize = 5;

/// The times of an expression, and what its author should know about them.
pub(super) struct Reading {
    pub(super) cron: Cron,
    /// With [`Remark::Rejected`], `cron` is the plain reading.
    pub(super) remark: Option<Remark>,
}

/// Reads an expression without its time zone.
pub(super) fn read(expression: &str) -> Result<Reading, CronError> {
    let capitals = expression.to_uppercase();
    let mut fields: Vec<&str> = capitals.split_whitespace().collect();
    let count = fields.len();
    match count {
        5 => fields.insert(0, "0"),
        6 | 7 => {}
        // A nickname such as `@daily`, or a mistake.
        _ => return Ok(Reading { cron: parser().build().parse(expression)?, remark: None }),
    }

    // croner takes `0/1` for fixed times of day, which skip the second pass of a doubled hour.
    for field in &mut fields[..DAY] {
        if *field == "0/1" {
            *field = "*";
        }
    }

    let mut split: Vec<String> =
        CYCLES.iter().zip(&fields).map(|(it, field)| it.split_ranges(field)).collect();
    split.extend(fields.get(CYCLES.len()).map(|years| (*years).to_owned()));
    let plain = parser().build().parse(&split.join(" "))?;

    if let Some(reason) = overlong_step(&fields) {
        return Ok(Reading { cron: plain, remark: Some(Remark::Rejected(reason)) });
    }

    // Quartz has six or seven fields, and needs a `?` as the day of the month if a day of the week is given.
    let has_question_mark = fields[DAY] == "?";
    if (count == 7 || count == 6 && has_question_mark)
        && let Some(reason) = two_numberings(fields[WEEKDAY])
    {
        // Spring has the form with six fields too, and counts as Vixie cron does.
        if count == 6 || !has_question_mark {
            return Ok(Reading { cron: plain, remark: Some(Remark::Rejected(reason)) });
        }
        fields[WEEKDAY].clone_into(&mut split[WEEKDAY]);
        let cron = parser().alternative_weekdays(true).build().parse(&split.join(" "))?;
        return Ok(Reading { cron, remark: Some(Remark::Changed("Sunday is 1, as in Quartz")) });
    }

    let both = parser().dom_and_dow(true).build().parse(&split.join(" "))?;
    Ok(combine_days(plain, both, &fields, count > 5))
}

fn parser() -> CronParserBuilder {
    // Under croner's default rule, `30 2,14 * * *` would run twice in the doubled hour.
    CronParser::builder().sloppy_ranges(true).fixed_time_rule(FixedTimeRule::NoWildcard)
}

/// Explains a field such as `*/90`. In a list, such a step is a known way to begin the field with `*`.
fn overlong_step(fields: &[&str]) -> Option<String> {
    CYCLES.iter().zip(fields).find_map(|(cycle, field)| {
        let (range, step) = field.split_once('/')?;
        let step: u32 = step.parse().ok()?;
        (step > cycle.len && !range.contains(',')).then(|| {
            format!(
                "{field} would match once in {}, not once in {step}, because a step ends with its field; use a period",
                cycle.len
            )
        })
    })
}

/// Explains a field of weekdays that means other days in Quartz.
fn two_numberings(field: &str) -> Option<String> {
    let plain = parser().build().parse(&format!("0 0 * * {}", WEEK.split_ranges(field))).ok()?;
    let quartz = parser().alternative_weekdays(true).build().parse(&format!("0 0 * * {field}")).ok()?;
    let plain = Days::of(&plain);
    let quartz = Days::of(&quartz);
    (plain != quartz).then(|| {
        format!(
            "{field} is {} if Sunday is 0, and {} in Quartz; write the names of the days",
            plain.weekdays(),
            quartz.weekdays()
        )
    })
}

/// Chooses between the readings in which either day field matches, and in which both do.
fn combine_days(either: Cron, both: Cron, fields: &[&str], has_seconds: bool) -> Reading {
    let (day, weekday) = (fields[DAY], fields[WEEKDAY]);
    let either_days = Days::of(&either);
    let both_days = Days::of(&both);
    if either_days == both_days {
        return Reading { cron: either, remark: None };
    }

    let has_star = begins_with_star(day, &["1"]) || begins_with_star(weekday, &["0", "SUN"]);
    let reason = if has_star && both_days == Days::NONE {
        format!("no day matches both {day} and {weekday}; for days that match either, set two schedules")
    } else if has_star {
        return Reading { cron: both, remark: Some(Remark::Changed("a day must match both day fields")) };
    } else if either_days == Days::ALL {
        format!(
            "it runs every day if either {day} or {weekday} has to match, and on fewer days if both have to; \
             write * for a field with all days"
        )
    } else if has_seconds {
        let with_plus = format!("{} +{}", fields[..WEEKDAY].join(" "), fields[WEEKDAY..].join(" "));
        format!(
            "Spring needs a day to match both {day} and {weekday}, and Vixie cron only one of them; write \"{with_plus}\" for both, \
             or the five fields \"{}\" for either",
            fields[1..=WEEKDAY].join(" ")
        )
    } else {
        return Reading { cron: either, remark: None };
    };
    Reading { cron: either, remark: Some(Remark::Rejected(reason)) }
}

/// A step from the field's first value, such as `1/2`, is another spelling of `*/2`.
fn begins_with_star(field: &str, first_values: &[&str]) -> bool {
    field.starts_with(['*', '?', '/'])
        || field.split_once('/').is_some_and(|(start, _)| first_values.contains(&start))
}

/// For each weekday from Sunday on, the days of a long month that match if they fall on it, as bits.
#[derive(PartialEq, Eq)]
struct Days([u32; 7]);

impl Days {
    const NONE: Self = Self([0; 7]);
    const ALL: Self = Self([u32::MAX << 1; 7]);

    fn of(cron: &Cron) -> Self {
        let mut days = Self::NONE;
        for (weekday, bits) in (0..).map(Weekday::from_days_from_sunday).zip(&mut days.0) {
            for day in 1..=31 {
                let matches = cron.pattern.day_match(2001, 1, day, weekday).unwrap_or(false);
                *bits |= u32::from(matches) << day;
            }
        }
        days
    }

    fn weekdays(&self) -> String {
        let matching = WEEK.names.iter().zip(self.0).filter(|(_, bits)| *bits != 0);
        matching.map(|(name, _)| *name).collect::<Vec<_>>().join(",")
    }
}
