//! Shows results of checks.

use cluster::query::validation::{Check, Verdict};

use crate::v1;

/// Converts results, worst first.
pub fn checks(mut checks: Vec<Check>) -> Vec<v1::Check> {
    checks.sort_by_key(|check| check.verdict);
    checks.into_iter().map(v1::Check::from).collect()
}

impl From<Check> for v1::Check {
    fn from(check: Check) -> v1::Check {
        let Check { id, subject, verdict, measured, limit, remedy } = check;
        let result = match verdict {
            Verdict::Ok => v1::CheckResult::Ok,
            Verdict::Warn => v1::CheckResult::Warn,
            Verdict::Fail => v1::CheckResult::Fail,
            Verdict::Skipped => v1::CheckResult::Skipped,
        };
        v1::Check { id: id.to_owned(), subject, result: result.into(), measured, limit, remedy }
    }
}
